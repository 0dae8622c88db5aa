//! Connects `norn_core::group` to a coordinator's task.

use std::{collections::BTreeSet, sync::Arc};

use futures::FutureExt;
use norn_core::{
    Millis,
    group::{
        Action, AffectedTopics, AppendToken, Coordinator, Event, GroupType, Loader, Note, Record,
        RemovalCause, Response, TopicChanges, TransactionWrite, share::ShareEvent,
    },
    metadata::Image,
    state_limit::Growth,
};
use norn_env::{
    clock::{self, Instant},
    task,
};
use norn_node::observation::{GroupObservation, Observation};
use norn_protocol::{
    ErrorCode,
    batch::{self, Batch, BatchHeader, BatchOptions},
    types::{Offset, Sequence},
};
use tracing::{debug, error, info, warn};

use super::context::GroupContext;
use crate::coordinator::{Effect, Machine, Milestone, Seat, batch_of};

/// The internal topic that holds offsets and group metadata.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The number of names in a request that the core processes in about a millisecond.
const NAMES_AT_ONCE: usize = 2048;

/// The names in a request that cannot be split into several steps.
fn names_in(event: &Event) -> usize {
    match event {
        Event::Join { request, .. } => request.protocols.len(),
        Event::Sync { request, .. } => request.assignments.len(),
        Event::Leave { request, .. } => request.members.len(),
        Event::ConsumerHeartbeat { request, .. } => request.topic_names.as_ref().map_or(0, BTreeSet::len),
        Event::Share(ShareEvent::Heartbeat { request, .. }) => {
            request.topic_names.as_ref().map_or(0, BTreeSet::len)
        }
        _ => 0,
    }
}

/// Reports a group event to the log and the metrics.
fn report(context: &GroupContext, group: &str, note: Note) {
    context.metrics.groups.count(&note);
    match note {
        Note::RolledBack { cause } => {
            warn!(?group, "changes of a consumer group were not written, its members will retry: {cause}");
        }
        Note::Assigned { epoch } => {
            norn_env::sometimes!("target assignment of a consumer group computed");
            debug!(?group, epoch, "computed a target assignment");
        }
        Note::Removed { member, cause } => match cause {
            RemovalCause::SessionTimeout => {
                info!(?group, ?member, "removing a member whose session has expired")
            }
            RemovalCause::RebalanceTimeout => {
                info!(?group, ?member, "removing a member that has missed its rebalance timeout");
            }
            RemovalCause::Left | RemovalCause::Replaced => {}
        },
        Note::PatternOverflows { left_out } => {
            warn!(
                ?group,
                left_out,
                "some topics of a consumer group's pattern are not assigned, since they do not fit into \
                 the group's metadata record: narrow the pattern, or raise max.message.bytes of \
                 __consumer_offsets"
            );
        }
        Note::ShareAssigned => debug!(?group, "computed a target assignment"),
        Note::ShareMemberExpired { member } => {
            info!(?group, ?member, "removing a member whose session has expired");
        }
        Note::Migrated { to } => {
            match to {
                GroupType::Classic => norn_env::sometimes!("consumer group became a classic one"),
                _ => norn_env::sometimes!("classic group became a consumer group"),
            }
            info!(?group, "the group is a {} group now", to.name());
        }
    }
}

impl Machine for Coordinator {
    const TOPIC: &'static str = OFFSETS_TOPIC;
    const KIND: &'static str = "group";

    type Context = Arc<GroupContext>;
    type Loader = Loader;
    type Event = Event;
    type Action = Action;
    type Response = Response;

    fn loader(context: &Arc<GroupContext>, _: &Seat) -> Loader {
        Loader::new(context.config.clone())
    }

    fn apply(loader: &mut Loader, header: &BatchHeader, record: &batch::Record) -> Result<(), String> {
        loader.replay(header, record).map_err(|cause| cause.to_string())
    }

    fn skip_lost_records(loader: &mut Loader, cause: &dyn std::fmt::Display) {
        error!(
            code = "group-state-lost",
            topic = OFFSETS_TOPIC,
            "skipped a corrupt batch of group metadata, its groups and committed offsets are lost: {cause}"
        );
        loader.skip_lost_records();
    }

    fn finish_loading(loader: Loader) -> Self {
        loader.finish_loading(clock::now(), Millis(clock::wall_ms()))
    }

    fn set_batch_limit(&mut self, bytes_max: usize) {
        self.limit_batches(bytes_max);
    }

    /// The core itself limits the members of consumer and share groups, before it stages them.
    fn admits_state(action: &Action) -> bool {
        let is_sized_by_client = |record: &Record| match record {
            Record::Offset { value, .. } => value.is_some(),
            Record::Group { value, .. } => value.as_ref().is_some_and(|group| !group.members.is_empty()),
            _ => false,
        };
        matches!(action, Action::Append { records, .. } if records.iter().any(is_sized_by_client))
    }

    fn handle(&mut self, event: Event, seat: &Seat, image: &Image, actions: &mut Vec<Action>) {
        let partition = seat.index.0;
        debug!(partition, event = event.name(), group = event.group(), "group coordinator handles event");
        let is_long = names_in(&event) > NAMES_AT_ONCE;
        task::compute(is_long, || self.step(event, clock::now(), Millis(clock::wall_ms()), image, actions));
    }

    fn state_bytes(&self) -> usize {
        self.memory_bytes()
    }

    fn state_growth(&self, event: &Event) -> Growth {
        self.growth(event)
    }

    fn handle_without_memory(&mut self, event: Event, image: &Image, actions: &mut Vec<Action>) {
        self.refuse(event, clock::now(), Millis(clock::wall_ms()), image, actions);
    }

    fn set_capacity(&mut self, bytes: Option<usize>) {
        self.limit_capacity(bytes);
    }

    fn has_lacked_capacity(&self) -> bool {
        self.is_capacity_exceeded()
    }

    fn deadline(&self) -> Option<Instant> {
        self.next_deadline()
    }

    fn pending_changes(&self) -> usize {
        self.uncommitted()
    }

    fn end(self, actions: &mut Vec<Action>) {
        self.unload(actions);
    }

    fn while_loading(event: Event) -> Option<Response> {
        event.rejected(ErrorCode::CoordinatorLoadInProgress).map(|(_, response)| response)
    }

    fn appended(token: AppendToken, result: Result<Offset, ErrorCode>) -> Event {
        Event::Appended { token, result: result.map(drop) }
    }

    fn deadline_reached() -> Event {
        Event::DeadlineReached
    }

    fn topics_deleted(topics: &AffectedTopics) -> Option<Event> {
        Some(Event::TopicsDeleted(topics.clone()))
    }

    fn topics_changed(changes: TopicChanges) -> Option<Event> {
        Some(Event::TopicsChanged(changes))
    }

    fn effect(action: Action, context: &Arc<GroupContext>, seat: &Seat) -> Effect<Self> {
        match action {
            Action::Reply { slot, response } => {
                probe(&response);
                let has_changed = has_changed(&response);
                Self::observe(seat, GroupObservation::Responds { request: slot.0, has_changed });
                Effect::Reply { slot, response }
            }
            Action::Append { token, records, transaction: Some(write) } => {
                Effect::AppendInTransaction { token, write, batch: batch_in_transaction(write, &records) }
            }
            Action::Append { token, records, transaction: None } => {
                let batch = batch_of(records.iter().map(Record::encode), BatchOptions::default());
                Effect::Append { token, records: records.len(), batch }
            }
            Action::Run(job) => Effect::Call(context.clone().run(job).boxed()),
            Action::Note { group, note } => {
                report(context, &group, note);
                Effect::Done
            }
            Action::Share(action) => super::share::effect(action, context, seat),
        }
    }

    fn observe_core(&self) {
        norn_env::observe!(*self);
    }

    fn probe(milestone: Milestone) {
        match milestone {
            Milestone::Loaded => norn_env::sometimes!("group coordinator loaded"),
            Milestone::RequestWhileLoading => {
                norn_env::sometimes!("group request while the coordinator loads")
            }
            Milestone::Appended => norn_env::sometimes!("group records appended"),
            Milestone::Committed => norn_env::sometimes!("group records committed, before their response"),
        }
    }

    fn observe(seat: &Seat, observation: GroupObservation) {
        norn_env::observe!(Observation::Group(seat.topic_id, seat.index.0, observation));
    }

    fn observed_append(action: &Action) -> Option<AppendToken> {
        match action {
            Action::Append { token, .. } => Some(*token),
            _ => None,
        }
    }
}

fn batch_in_transaction(write: TransactionWrite, records: &[Record]) -> Result<Batch, ErrorCode> {
    match write {
        TransactionWrite::Marker(ending) => Ok(ending.marker.batch(clock::wall_ms())),
        TransactionWrite::Offsets(transaction) => {
            norn_env::sometimes!("offsets of a transaction appended");
            let options = BatchOptions {
                producer_id: transaction.producer_id,
                producer_epoch: transaction.producer_epoch,
                // The sequence is 0, as in Kafka. The partition does not check a coordinator's sequence numbers.
                base_sequence: Sequence(0),
                transactional: true,
                ..BatchOptions::default()
            };
            batch_of(records.iter().map(Record::encode), options)
        }
    }
}

/// Fires the simulator's coverage probes for the group situations that a response shows.
fn probe(response: &Response) {
    match response {
        Response::Join(joined) if joined.members.len() > 1 => {
            norn_env::sometimes!("leader of a group asked to assign")
        }
        Response::Heartbeat(Err(ErrorCode::RebalanceInProgress)) => {
            norn_env::sometimes!("member told of a rebalance")
        }
        Response::Heartbeat(Err(ErrorCode::UnknownMemberId)) => {
            norn_env::sometimes!("heartbeat of an unknown member")
        }
        _ => {}
    }
}

/// Whether the response acknowledges a commit or a deletion.
fn has_changed(response: &Response) -> bool {
    match response {
        Response::CommitOffsets(offsets) | Response::DeleteOffsets(Ok(offsets)) => {
            offsets.topics.iter().flat_map(|(_, outcomes)| outcomes).any(|outcome| outcome.error.is_none())
        }
        Response::DeleteGroup(deleted) => deleted.is_ok(),
        _ => false,
    }
}
