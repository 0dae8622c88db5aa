//! Connects `norn_core::group` to a coordinator's task.

use norn_core::{
    group::{Action, AppendToken, Coordinator, Event, GroupConfig, Loader, Record, Response},
    metadata::Image,
    Millis,
};
use norn_env::clock::{self, Instant};
use norn_protocol::{
    batch::{self, BatchHeader, BatchOptions},
    types::Offset,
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

    fn apply(loader: &mut Loader, _: &BatchHeader, record: &batch::Record) -> Result<(), String> {
        let Some(key) = &record.key else { return Ok(()) };
        loader.apply_record(key, record.value.as_deref()).map_err(|cause| cause.to_string())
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
            Action::Append { token, records } => {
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
