//! Connects `norn_core::group` to a coordinator's task.

use norn_core::{
    group::{
        Action, AppendToken, Coordinator, Event, GroupConfig, Loader, Record, Response, TransactionWrite,
    },
    metadata::Image,
    Millis,
};
use norn_env::clock::{self, Instant};
use norn_protocol::{
    batch::{self, Batch, BatchHeader, BatchOptions, EndMarker},
    types::{Offset, Sequence},
    ErrorCode,
};
use tracing::debug;

use super::machine::{batch_of, Effect, Machine, Milestone, Seat};
use crate::{GroupObservation, Observation};

/// The internal topic that holds offsets and group metadata.
pub(crate) const OFFSETS_TOPIC: &str = "__consumer_offsets";

impl Machine for Coordinator {
    const TOPIC: &'static str = OFFSETS_TOPIC;
    const KIND: &'static str = "group";

    type Context = GroupConfig;
    type Loader = Loader;
    type Event = Event;
    type Action = Action;
    type Response = Response;

    fn loader(config: &GroupConfig, _: &Seat) -> Loader {
        Loader::new(config.clone())
    }

    fn apply(loader: &mut Loader, header: &BatchHeader, record: &batch::Record) -> Result<(), String> {
        if let Some(marker) = EndMarker::of_record(header, record) {
            loader.apply_marker(marker.producer_id, marker.is_commit);
        }
        let Some(key) = record.key.as_ref().filter(|_| !header.is_control()) else { return Ok(()) };
        let applied = match header.is_transactional() {
            true => loader.apply_in_transaction(header.producer_id, key, record.value.as_deref()),
            false => loader.apply_record(key, record.value.as_deref()),
        };
        applied.map_err(|cause| cause.to_string())
    }

    fn skip_lost_records(loader: &mut Loader) {
        loader.skip_lost_records();
    }

    fn finish_loading(loader: Loader) -> Self {
        loader.finish_loading(clock::now(), Millis(clock::wall_ms()))
    }

    fn handle(&mut self, event: Event, seat: &Seat, image: &Image, actions: &mut Vec<Action>) {
        let partition = seat.index.0;
        debug!(partition, event = event.name(), group = event.group(), "group coordinator handles event");
        self.step(event, clock::now(), Millis(clock::wall_ms()), image, actions);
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

    fn topics_deleted() -> Option<Event> {
        Some(Event::TopicsDeleted)
    }

    fn effect(action: Action, _: &GroupConfig, seat: &Seat) -> Effect<Self> {
        match action {
            Action::Reply { slot, response } => {
                probe(&response);
                let has_changed = has_changed(&response);
                Self::observe(seat, GroupObservation::Answers { request: slot.0, has_changed });
                Effect::Reply { slot, response }
            }
            Action::Append { token, records, transaction: Some(write) } => {
                Effect::AppendInTransaction { token, write, batch: batch_in_transaction(write, &records) }
            }
            Action::Append { token, records, transaction: None } => {
                let batch = batch_of(records.iter().map(Record::encode), BatchOptions::default());
                Effect::Append { token, records: records.len(), batch }
            }
        }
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
            Action::Reply { .. } => None,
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
                // As in Kafka. The partition checks no sequence of a coordinator.
                base_sequence: Sequence(0),
                transactional: true,
                ..BatchOptions::default()
            };
            batch_of(records.iter().map(Record::encode), options)
        }
    }
}

/// Tells the simulator of the situations of a group that a response shows.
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
