//! Connects `norn_core::share_state` to a coordinator's task.

use std::sync::Arc;

use futures::FutureExt;
use norn_core::{
    Millis,
    group::{AffectedTopics, AppendToken},
    metadata::Image,
    share_state::{Action, Coordinator, Event, Loader, Record, Response, SHARE_STATE_TOPIC},
    state_limit::Growth,
};
use norn_env::clock::{self, Duration, Instant};
use norn_node::{
    controller::Controller,
    metrics::{GaugeShare, Metrics},
};
use norn_protocol::{
    ErrorCode,
    batch::{self, BatchHeader, BatchOptions},
    types::{Offset, PartitionIndex, TopicId},
};
use tracing::error;

use crate::coordinator::{Effect, Machine, Milestone, Seat, batch_of};

/// How long a coordinator waits for the newest metadata. It asks again if it still needs it.
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);

/// What all share coordinators of a broker have in common.
#[derive(Clone)]
pub struct ShareContext {
    pub controller: Controller,
    pub metrics: Arc<Metrics>,
}

/// A loaded share coordinator, with its part of the metrics.
pub struct ShareMachine {
    core: Coordinator,
    partitions: GaugeShare,
    _corrupt: GaugeShare,
}

pub struct ShareLoader {
    core: Loader,
    index: PartitionIndex,
    metrics: Arc<Metrics>,
    has_lost_records: bool,
}

impl ShareLoader {
    fn skip_lost_records(&mut self) {
        self.core.skip_lost_records();
        self.has_lost_records = true;
    }
}

impl Machine for ShareMachine {
    const TOPIC: &'static str = SHARE_STATE_TOPIC;
    const KIND: &'static str = "share-partition";

    type Context = ShareContext;
    type Loader = ShareLoader;
    type Event = Event;
    type Action = Action;
    type Response = Response;

    fn loader(context: &ShareContext, seat: &Seat) -> ShareLoader {
        let metrics = context.metrics.clone();
        ShareLoader { core: Loader::default(), index: seat.index, metrics, has_lost_records: false }
    }

    fn apply(loader: &mut ShareLoader, header: &BatchHeader, record: &batch::Record) -> Result<(), String> {
        let applied = loader.core.replay(header, record);
        applied.inspect_err(|_| loader.skip_lost_records()).map_err(|cause| cause.to_string())
    }

    fn skip_lost_records(loader: &mut ShareLoader, cause: &dyn std::fmt::Display) {
        error!(
            code = "share-state-lost",
            topic = SHARE_STATE_TOPIC,
            partition = loader.index.0,
            "skipped corrupt records of {SHARE_STATE_TOPIC} that no replica has: {cause}. Share groups \
             continue from an older state or from the start of their logs, so accepted records may be \
             delivered again. Check their offsets with `norn group describe`, and repeat recent resets"
        );
        loader.skip_lost_records();
    }

    fn finish_loading(loader: ShareLoader) -> Self {
        let ShareLoader { core, metrics, has_lost_records, .. } = loader;
        let core = core.finish_loading(clock::now());
        let partitions = GaugeShare::new(&metrics.share_coordinators.partitions, core.partition_count());
        let _corrupt = GaugeShare::new(&metrics.share_coordinators.corrupt, has_lost_records.into());
        ShareMachine { core, partitions, _corrupt }
    }

    fn handle(&mut self, event: Event, _: &Seat, image: &Image, actions: &mut Vec<Action>) {
        let exists = |topic_id: TopicId| image.topic(topic_id).is_some();
        self.core.step(event, (clock::now(), Millis(clock::wall_ms())), &exists, actions);
        self.partitions.set(self.core.partition_count());
    }

    fn state_bytes(&self) -> usize {
        self.core.memory_bytes()
    }

    fn state_growth(&self, event: &Event) -> Growth {
        self.core.growth(event)
    }

    fn handle_without_memory(&mut self, event: Event, _: &Image, actions: &mut Vec<Action>) {
        self.core.refuse(event, Millis(clock::wall_ms()), actions);
    }

    fn deadline(&self) -> Option<Instant> {
        self.core.next_deadline()
    }

    fn pending_changes(&self) -> usize {
        self.core.uncommitted()
    }

    fn end(self, actions: &mut Vec<Action>) {
        self.core.unload(actions);
    }

    fn while_loading(_: Event) -> Option<Response> {
        Some(Err(ErrorCode::CoordinatorLoadInProgress))
    }

    fn appended(token: AppendToken, result: Result<Offset, ErrorCode>) -> Event {
        Event::Appended { token, result: result.map(drop) }
    }

    fn deadline_reached() -> Event {
        Event::DeadlineReached
    }

    fn topics_deleted(_: &AffectedTopics) -> Option<Event> {
        Some(Event::TopicsDeleted)
    }

    fn effect(action: Action, context: &ShareContext, _: &Seat) -> Effect<Self> {
        let metrics = &context.metrics.share_coordinators;
        match action {
            Action::Reply { slot, response } => {
                if let Err(error) = &response {
                    metrics.note_failure(*error);
                }
                Effect::Reply { slot, response }
            }
            Action::Append { token, records } => {
                metrics.writes.inc_by(records.len() as u64);
                let batch = batch_of(records.iter().map(Record::encode), BatchOptions::default());
                Effect::Append { token, records: records.len(), batch }
            }
            Action::CheckTopics { topics } => {
                Effect::Call(check_topics(context.controller.clone(), topics).boxed())
            }
        }
    }

    fn observe_core(&self) {
        norn_env::observe!(self.core);
    }

    fn probe(milestone: Milestone) {
        match milestone {
            Milestone::Loaded => norn_env::sometimes!("share coordinator loaded"),
            Milestone::RequestWhileLoading => {}
            Milestone::Appended => norn_env::sometimes!("share state appended"),
            Milestone::Committed => norn_env::sometimes!("share state committed, before its response"),
        }
    }
}

async fn check_topics(controller: Controller, mut topics: Vec<TopicId>) -> Event {
    match controller.current_image(clock::now() + METADATA_TIMEOUT).await {
        Ok(image) => topics.retain(|topic_id| image.topic(*topic_id).is_none()),
        Err(_) => topics.clear(),
    }
    Event::TopicsChecked { deleted: topics }
}
