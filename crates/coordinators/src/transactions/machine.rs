//! Connects `norn_core::txn` to a coordinator's task.

use std::{collections::BTreeSet, sync::Arc};

use futures::FutureExt;
use norn_core::{
    Millis,
    group::{AffectedTopics, AppendToken},
    metadata::Image,
    state_limit::Growth,
    txn::{
        Action, Coordinator, Event, Loader, Marker, Note, Record, Response, State, TRANSACTION_STATE_TOPIC,
        TopicPartition, TxnConfig,
    },
};
use norn_env::clock::{self, Duration, Instant};
use norn_node::{
    controller::Controller,
    metrics::{GaugeShare, Metrics},
};
use norn_protocol::{
    ErrorCode,
    batch::{self, BatchHeader, BatchOptions},
    types::{Offset, PartitionIndex},
};
use tracing::{debug, error, info};

use super::{markers::write_markers, producer_ids::ProducerIds};
use crate::coordinator::{Effect, Machine, Milestone, Seat, batch_of};

/// How long a coordinator waits for a producer id. It asks again if it still needs one.
const PRODUCER_ID_TIMEOUT: Duration = Duration::from_secs(5);

/// What all transaction coordinators of a broker share.
pub struct TxnContext {
    pub config: TxnConfig,
    pub controller: Controller,
    pub producer_ids: Arc<ProducerIds>,
    pub metrics: Arc<Metrics>,
}

/// A loaded transaction coordinator, with its part of the metrics.
pub struct TxnMachine {
    pub core: Coordinator,
    ids: GaugeShare,
    open: GaugeShare,
}

pub struct TxnLoader {
    core: Loader,
    index: PartitionIndex,
    metrics: Arc<Metrics>,
    /// Set while the next records cannot be read.
    blocked: Option<GaugeShare>,
}

impl Machine for TxnMachine {
    const TOPIC: &'static str = TRANSACTION_STATE_TOPIC;
    const KIND: &'static str = "transaction";

    type Context = Arc<TxnContext>;
    type Loader = TxnLoader;
    type Event = Event;
    type Action = Action;
    type Response = Response;

    fn loader(context: &Arc<TxnContext>, seat: &Seat) -> TxnLoader {
        let core = Loader::new(context.config, seat.epoch);
        TxnLoader { core, index: seat.index, metrics: context.metrics.clone(), blocked: None }
    }

    fn apply(loader: &mut TxnLoader, header: &BatchHeader, record: &batch::Record) -> Result<(), String> {
        loader.core.replay(header, record).map_err(|cause| cause.to_string())?;
        loader.blocked = None;
        Ok(())
    }

    /// Never skips a record: a lost PrepareCommit would abort a transaction that some partitions have already committed.
    fn may_skip(loader: &mut TxnLoader, cause: &dyn std::fmt::Display) -> bool {
        if loader.blocked.is_none() {
            error!(
                code = "transaction-state-unreadable",
                topic = TRANSACTION_STATE_TOPIC,
                partition = loader.index.0,
                "the transactional ids of this partition of {TRANSACTION_STATE_TOPIC} have no coordinator, since a record cannot be \
                 read: {cause}. Start a replica that has it. If there is none, delete the topic with \
                 change.internal.topics.enable=true: all open transactions are then aborted"
            );
            loader.blocked = Some(GaugeShare::new(&loader.metrics.txn_coordinators.blocked_loads, 1));
        }
        false
    }

    fn finish_loading(loader: TxnLoader) -> Self {
        let TxnLoader { core, metrics, .. } = loader;
        let core = core.finish_loading(clock::now(), Millis(clock::wall_ms()));
        let ids = GaugeShare::new(&metrics.txn_coordinators.ids, core.id_count());
        let open = GaugeShare::new(&metrics.txn_coordinators.open, core.open_count());
        TxnMachine { core, ids, open }
    }

    fn handle(&mut self, event: Event, seat: &Seat, _: &Image, actions: &mut Vec<Action>) {
        debug!(partition = seat.index.0, ?event, "transaction coordinator handles event");
        self.core.step(event, clock::now(), Millis(clock::wall_ms()), actions);
        self.ids.set(self.core.id_count());
        self.open.set(self.core.open_count());
    }

    fn state_bytes(&self) -> usize {
        self.core.memory_bytes()
    }

    fn state_growth(&self, event: &Event) -> Growth {
        self.core.growth(event)
    }

    fn handle_without_memory(&mut self, event: Event, _: &Image, actions: &mut Vec<Action>) {
        self.core.refuse(&event, actions);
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
        Event::Appended { token, result }
    }

    fn deadline_reached() -> Event {
        Event::DeadlineReached
    }

    fn topics_deleted(_: &AffectedTopics) -> Option<Event> {
        None
    }

    fn admits_state(action: &Action) -> bool {
        let Action::Append { records, .. } = action else { return false };
        let mut states = records.iter().filter_map(|record| record.value.as_ref());
        states.any(|txn| matches!(txn.state, State::Empty | State::Ongoing))
    }

    fn effect(action: Action, context: &Arc<TxnContext>, _: &Seat) -> Effect<Self> {
        match action {
            Action::Reply { slot, response } => Effect::Reply { slot, response },
            Action::Append { token, records } => {
                let batch = batch_of(records.iter().map(Record::encode), BatchOptions::default());
                Effect::Append { token, records: records.len(), batch }
            }
            Action::AllocateProducerId { id } => Effect::Call(context.clone().allocate(id).boxed()),
            Action::WriteMarkers { id, marker, partitions } => {
                norn_env::sometimes!("transaction prepared, before its markers");
                Effect::Call(
                    context.clone().write_markers(id, marker, Arc::unwrap_or_clone(partitions)).boxed(),
                )
            }
            Action::Note { id, note } => {
                context.note(&id, note);
                Effect::Done
            }
        }
    }

    fn observe_core(&self) {
        norn_env::observe!(self.core);
    }

    fn probe(milestone: Milestone) {
        match milestone {
            Milestone::Loaded => norn_env::sometimes!("transaction coordinator loaded"),
            Milestone::RequestWhileLoading => {
                norn_env::sometimes!("transaction request while the coordinator loads")
            }
            Milestone::Appended => norn_env::sometimes!("transaction records appended"),
            Milestone::Committed => {
                norn_env::sometimes!("transaction records committed, before their response")
            }
        }
    }
}

impl TxnContext {
    async fn allocate(self: Arc<Self>, id: Arc<str>) -> Event {
        let producer_id = self.producer_ids.next(clock::now() + PRODUCER_ID_TIMEOUT).await.ok();
        Event::ProducerIdAllocated { id, producer_id }
    }

    async fn write_markers(
        self: Arc<Self>,
        id: Arc<str>,
        marker: Marker,
        partitions: BTreeSet<TopicPartition>,
    ) -> Event {
        write_markers(&self.controller, &self.metrics.txn_coordinators, &id, marker, partitions).await;
        Event::MarkersWritten { id }
    }

    fn note(&self, id: &str, note: Note) {
        let metrics = &self.metrics.txn_coordinators;
        match note {
            Note::PartitionsAdded => norn_env::sometimes!("partition added to a transaction"),
            Note::TimedOut => {
                norn_env::sometimes!("transaction timed out");
                info!(transactional_id = ?id, "aborting a transaction that has lasted longer than its transaction.timeout.ms");
                metrics.timed_out.inc();
            }
            Note::Fenced => {
                norn_env::sometimes!("open transaction aborted for a new producer");
                info!(transactional_id = ?id, "aborting an open transaction for a new producer epoch");
            }
            Note::ProducerIdReplaced => norn_env::sometimes!("producer id replaced at its last epoch"),
            Note::Completed { is_commit } => {
                norn_env::sometimes!("all markers of a transaction committed");
                let completed = if is_commit { &metrics.committed } else { &metrics.aborted };
                completed.inc();
            }
            Note::Expired => norn_env::sometimes!("transactional id expired"),
            Note::RequestWaits => norn_env::sometimes!("request waits for the previous transaction"),
        }
    }
}
