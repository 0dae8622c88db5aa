//! A transactional producer in either protocol (KIP-98, 360, 890). It records what the checkers need.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::ProduceRequest;
use norn_env::clock;

use super::calls::{ALWAYS, Caller, To, version};
use super::requests::{ADD_PARTITIONS_VERSIONS, Identity};
use crate::check::{Lookup, TopicPartition, TxnEvent, TxnRecord};
use crate::client::{Compression, ProduceResult, Sequenced, TxnBatch};
use crate::workload::actor::Actor;
use crate::workload::commits::Committer;
use crate::workload::errors::OUT_OF_ORDER_SEQUENCE;
use crate::workload::txn_plan::{ProducerPlan, Protocol};

/// The first version of InitProducerId with which a producer asks for its next epoch (KIP-360).
const WITH_EPOCH: i16 = 3;
/// The fraction of the transaction timeout that has certainly not expired on any broker's clock.
const IN_TIME: f64 = 0.8;
/// The probability that a version 1 transaction is exposed to duplicates from its own epoch, which exempts it from most checks.
const EXPOSED: f64 = 0.1;

/// An open transaction.
pub struct Txn {
    number: u64,
    began: Duration,
    records: u32,
    /// The partitions that the producer has added.
    added: BTreeSet<TopicPartition>,
    is_exposed: bool,
}

/// One instance of a transactional producer. A restarted producer is a new `Producer`.
pub struct Producer {
    plan: ProducerPlan,
    protocol: Protocol,
    caller: Caller,
    me: Identity,
    needs_epoch: bool,
    /// Whether a request of this epoch that has no sequence number may still arrive late.
    has_strays: bool,
    sequences: BTreeMap<TopicPartition, i32>,
    /// When the producer last asked successfully for an epoch, or for the end of a transaction.
    succeeded: Duration,
    /// When the producer got its epoch, with which its sequences began.
    renewed: Duration,
}

/// Whether a transaction may be exposed to its producer's late requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exposure {
    Never,
    Possible,
}

impl Producer {
    pub fn new(actor: &Actor, plan: &ProducerPlan, id: Arc<str>) -> Self {
        Self {
            plan: plan.clone(),
            protocol: *actor.cluster.rng().pick(&plan.protocols),
            caller: Caller::default(),
            me: Identity::unknown(id),
            needs_epoch: true,
            has_strays: false,
            sequences: BTreeMap::new(),
            succeeded: Duration::ZERO,
            renewed: Duration::ZERO,
        }
    }

    pub fn id(&self) -> &Arc<str> {
        &self.me.id
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Whether the next bump of its epoch must replace the producer id.
    pub fn is_at_last_epoch(&self) -> bool {
        self.me.epoch == i16::MAX - 1
    }

    /// Whether a delayed request could end its next transaction.
    pub fn is_exposed(&self) -> bool {
        self.protocol == Protocol::V1 && self.has_strays
    }

    /// Makes the next transaction start with a new epoch, which aborts any open transaction.
    pub fn renew(&mut self) {
        self.needs_epoch = true;
    }

    fn coordinator(&self) -> To {
        To::Transactions(self.me.id.clone())
    }

    /// Gets an epoch if it needs one, and returns whether it did. After an error, only a new producer can go on.
    pub async fn prepare(&mut self, actor: &mut Actor) -> Result<bool, i16> {
        if !self.needs_epoch {
            return Ok(false);
        }

        let to = self.coordinator();
        let request = self.me.init(self.plan.timeout_ms);
        let sent = actor.history().now();
        let floor = if self.me.is_known() { WITH_EPOCH } else { 0 };
        let requested = self.caller.ask(actor, &to, ALWAYS, floor..=i16::MAX, |_, _| request.clone()).await;
        let response = requested.inspect_err(|error| self.note_refused_epoch(actor, *error))?;
        if !self.me.is_known() {
            actor.record_txn(TxnEvent::Initialized { id: self.me.id.clone(), span: response.span });
        }
        self.take_epoch(actor, response.response.producer_id.0, response.response.producer_epoch);
        self.succeeded = sent;
        Ok(true)
    }

    /// Records an InitProducerId error that would be fatal to a Java producer, unless another client shares the transactional id.
    /// Neither a transaction timeout (KIP-588) nor a lost response (KIP-360) may cost a producer its id.
    fn note_refused_epoch(&self, actor: &Actor, error: i16) {
        let is_fatal = matches!(
            ResponseError::try_from_code(error),
            Some(ProducerFenced | InvalidProducerEpoch | InvalidProducerIdMapping | InvalidTxnState)
        );
        // Only simulated clients drop responses. Other clients may be talking to a broker without KIP-588.
        if is_fatal && !self.plan.is_shared && actor.misbehaviour.loss_percent > 0 {
            let txn = actor.history().next_id();
            let client = actor.cluster.client();
            let span = actor.history().since(self.succeeded);
            actor.record_txn(TxnEvent::Failed { txn, client, error, span });
        }
    }

    fn take_epoch(&mut self, actor: &Actor, producer_id: i64, epoch: i16) {
        let is_next = producer_id != self.me.producer_id || epoch > self.me.epoch;
        if producer_id < 0 || !(0..i16::MAX).contains(&epoch) || !is_next {
            actor.unexpected(format!("{:?} got producer id {producer_id} and epoch {epoch}", self.me));
        }
        self.me.producer_id = producer_id;
        self.me.epoch = epoch;
        self.needs_epoch = false;
        self.has_strays = false;
        self.sequences.clear();
        self.renewed = actor.history().now();
    }

    /// Begins a transaction. With `may_be_exposed`, it is sometimes exposed to late duplicates, which version 1 cannot
    /// distinguish from its own requests.
    pub fn begin(&mut self, actor: &Actor, exposure: Exposure) -> Txn {
        let may_be_exposed = exposure == Exposure::Possible;
        let lacks_fence = self.protocol == Protocol::V1 && actor.misbehaviour.repeat_percent > 0;
        if may_be_exposed && lacks_fence && actor.works() && actor.cluster.rng().chance(EXPOSED) {
            self.has_strays = true;
            actor.cluster.expose(self.me.producer_id, self.me.epoch);
        }

        let is_exposed = self.is_exposed();
        let txn = actor.history().next_id();
        let client = actor.cluster.client();
        let at = actor.history().now();
        actor.record_txn(TxnEvent::Began { txn, client, id: self.me.id.clone(), is_exposed, at });
        Txn { number: txn, began: at, records: 0, added: BTreeSet::new(), is_exposed }
    }

    /// Writes one batch, or two that are in flight together.
    pub async fn write(&mut self, actor: &mut Actor, txn: &mut Txn, tp: &TopicPartition) -> Result<(), i16> {
        self.add_partition(actor, txn, tp).await?;
        let count = if actor.cluster.rng().chance(0.15) { 2 } else { 1 };
        let batches: Vec<_> = (0..count).map(|_| self.next_batch(actor, txn, tp)).collect();
        let to = To::Leader(tp.clone());
        let versions = self.protocol.produce_versions();
        if count > 1 {
            // These responses are ignored. The loop below resends the batches and learns their offsets.
            let (connection, topic_id) = self.caller.connect(actor, &to).await?;
            let version = version::<ProduceRequest>(actor, &connection, &versions, topic_id)?;
            for (_, batch) in &batches {
                let _ = connection.send_at(version, &self.me.produce(version, tp, topic_id, batch)).await;
            }
        }
        for (indexes, batch) in batches {
            let attempts = if actor.works() && actor.cluster.rng().chance(0.2) { 1 } else { ALWAYS };
            let me = &self.me;
            let build = |version, topic_id| me.produce(version, tp, topic_id, &batch);
            let response = self.caller.ask(actor, &to, attempts, versions.clone(), build).await?;
            let offset = ProduceResult::all(&response.response).first().map_or(-1, |part| part.base_offset);
            let first = TxnRecord { offset, txn: txn.number, index: indexes.start };
            actor.record_txn(TxnEvent::Written { tp: tp.clone(), first, count: indexes.end - indexes.start });
        }
        Ok(())
    }

    async fn add_partition(
        &mut self,
        actor: &mut Actor,
        txn: &mut Txn,
        tp: &TopicPartition,
    ) -> Result<(), i16> {
        if self.protocol == Protocol::V2 || !txn.added.insert(tp.clone()) {
            return Ok(());
        }
        // Sometimes adds an extra partition, which then gets a marker without any batch.
        let spare = (tp.partition > 0 && actor.cluster.rng().chance(0.2)).then_some(0);
        let request =
            self.me.add_partitions(&tp.topic, &spare.into_iter().chain([tp.partition]).collect::<Vec<_>>());
        let to = self.coordinator();
        let added =
            self.caller.ask(actor, &to, ALWAYS, ADD_PARTITIONS_VERSIONS, |_, _| request.clone()).await;
        self.has_strays |= self.caller.has_stray;
        added.map(drop)
    }

    fn next_batch(&mut self, actor: &Actor, txn: &mut Txn, tp: &TopicPartition) -> (Range<u32>, Bytes) {
        let rng = actor.cluster.rng();
        let indexes = txn.records..txn.records + rng.range(1..4) as u32;
        txn.records = indexes.end;
        let compression = if rng.chance(0.1) { Compression::Lz4 } else { Compression::None };
        let spec = TxnBatch { txn: txn.number, indexes, has_marker_keys: rng.chance(0.15), compression };
        let next = self.sequences.entry(tp.clone()).or_default();
        let batch = spec.encode(Sequenced { id: self.me.producer_id, epoch: self.me.epoch, base: *next });
        *next += spec.sequence_count();
        (spec.indexes, batch)
    }

    /// Adds the end offsets of the consumed ranges to the transaction. All partitions must belong to one topic.
    pub async fn write_offsets(
        &mut self,
        actor: &mut Actor,
        txn: &Txn,
        by: &Committer,
        lookup: Lookup,
        consumed: &[(TopicPartition, Range<i64>)],
    ) -> Result<(), i16> {
        if self.protocol == Protocol::V1 {
            let to = self.coordinator();
            let request = self.me.add_offsets(&by.group);
            let added = self.caller.ask(actor, &to, ALWAYS, 0..=i16::MAX, |_, _| request.clone()).await;
            self.has_strays |= self.caller.has_stray;
            added?;
        }

        let ends: Vec<_> = consumed.iter().map(|(tp, offsets)| (tp.clone(), offsets.end)).collect();
        let request = self.me.commit_offsets(txn.number, by, &ends);
        let sent = actor.history().now();
        let to = To::Group(by.group.clone());
        let versions = self.protocol.offset_versions(by);
        let written = self.caller.ask(actor, &to, ALWAYS, versions, |_, _| request.clone()).await;
        self.has_strays |= self.caller.has_stray;
        written?;
        for (tp, consumed) in consumed.iter().cloned() {
            let txn = txn.number;
            let group = by.group.clone();
            let span = actor.history().since(sent);
            actor.record_txn(TxnEvent::OffsetWritten { txn, group, tp, consumed, lookup, span });
        }
        Ok(())
    }

    /// Commits or aborts. Before a commit, all batches and offsets must have been acknowledged.
    pub async fn end(&mut self, actor: &mut Actor, txn: &Txn, commits: bool) -> Result<(), i16> {
        let to = self.coordinator();
        let request = self.me.end(commits);
        let sent = actor.history().now();
        if commits {
            actor.record_txn(TxnEvent::CommitSent { txn: txn.number, at: sent });
        }

        let versions = self.protocol.end_versions();
        let ended = self.caller.ask(actor, &to, ALWAYS, versions, |_, _| request.clone()).await;
        if commits && (ended.is_ok() || !self.caller.was_uncertain) {
            let is_committed = ended.is_ok();
            let at = actor.history().now();
            actor.record_txn(TxnEvent::CommitDone { txn: txn.number, is_committed, at });
        }
        self.has_strays |= self.caller.has_stray;

        let response = ended?.response;
        if self.protocol == Protocol::V2 {
            self.take_epoch(actor, response.producer_id.0, response.producer_epoch);
        }
        self.succeeded = sent;
        Ok(())
    }

    /// Aborts while a batch is in flight on another connection, as after the timeout of a Produce (KAFKA-14884).
    pub async fn abort_during_write(
        &mut self,
        actor: &mut Actor,
        txn: &mut Txn,
        tp: &TopicPartition,
    ) -> Result<(), i16> {
        self.add_partition(actor, txn, tp).await?;
        let (_, batch) = self.next_batch(actor, txn, tp);
        let (connection, topic_id) = self.caller.connect(actor, &To::Leader(tp.clone())).await?;
        actor.cluster.detach(&connection);
        let to = self.coordinator();
        self.caller.connect(actor, &to).await?;

        let version =
            version::<ProduceRequest>(actor, &connection, &self.protocol.produce_versions(), topic_id)?;
        let request = self.me.produce(version, tp, topic_id, &batch);
        let pending = connection.send_at(version, &request).await;
        let head_start_us_max = *actor.cluster.rng().pick(&[100, 5_000, 50_000]);
        clock::sleep(Duration::from_micros(actor.cluster.rng().below(head_start_us_max))).await;

        let aborted = self.end(actor, txn, false).await;
        if let Ok(pending) = pending {
            let _ = pending.response(actor.cluster.deadline()).await;
        }
        // The next sequence is unknown.
        self.needs_epoch |= self.protocol == Protocol::V1;
        aborted
    }

    /// Gives a transaction up after an error.
    pub async fn give_up(&mut self, actor: &mut Actor, txn: &Txn, error: i16) {
        if !self.has_caused(actor, txn, error) {
            // A lost batch is detected only by the partition's next batch, which may come many transactions later.
            let since = if error == OUT_OF_ORDER_SEQUENCE {
                self.renewed.min(self.succeeded)
            } else {
                self.succeeded
            };
            let client = actor.cluster.client();
            let span = actor.history().since(since);
            actor.record_txn(TxnEvent::Failed { txn: txn.number, client, error, span });
        }
        let is_aborted = actor.cluster.rng().chance(0.7) && self.end(actor, txn, false).await.is_ok();
        self.needs_epoch |= !is_aborted || self.protocol == Protocol::V1;
    }

    /// Whether the clients or their plan explain the error.
    fn has_caused(&self, actor: &Actor, txn: &Txn, error: i16) -> bool {
        let timeout = Duration::from_millis(self.plan.timeout_ms);
        let is_late = actor.history().now() > txn.began + timeout.mul_f64(IN_TIME);
        let is_planned = match ResponseError::try_from_code(error) {
            Some(RequestTimedOut | UnknownServerError) => true,
            // `undisturbed` checks evictions.
            Some(IllegalGeneration | UnknownMemberId | RebalanceInProgress) => true,
            Some(InvalidProducerIdMapping) => {
                actor.plan.transactions.as_ref().is_some_and(|plan| plan.ids_expire)
            }
            _ => false,
        };
        is_late || is_planned || self.plan.is_shared || txn.is_exposed || self.is_exposed()
    }
}
