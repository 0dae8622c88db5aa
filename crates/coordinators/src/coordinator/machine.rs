//! The interface between a coordinator's task and the pure state machine that it runs.

use bytes::Bytes;
use futures::future::BoxFuture;
use norn_core::{
    group::{AffectedTopics, AppendToken, Slot, TopicChanges, TransactionWrite},
    metadata::Image,
    state_limit::Growth,
};
use norn_env::clock::{self, Instant};
use norn_node::observation::GroupObservation;
use norn_protocol::{
    ErrorCode,
    batch::{Batch, BatchHeader, BatchOptions, Record, build_batch},
    types::{LeaderEpoch, Offset, PartitionIndex, TopicId},
};

/// The state of one partition of an internal topic, as a pure state machine.
pub trait Machine: Sized + Send + 'static {
    /// The topic whose partitions store the state.
    const TOPIC: &'static str;
    /// What is coordinated, for logs: "group" or "transaction".
    const KIND: &'static str;

    /// The context that all coordinators of this kind share, such as their settings.
    type Context: Clone + Send + Sync + 'static;
    type Loader: Send;
    type Event: Send + 'static;
    type Action: Send;
    type Response: Send + 'static;

    fn loader(context: &Self::Context, seat: &Seat) -> Self::Loader;
    /// Applies the next record of the log. The error says why it cannot be decoded.
    fn apply(loader: &mut Self::Loader, header: &BatchHeader, record: &Record) -> Result<(), String>;
    /// Called when the load skips corrupt records that no replica has. Logs the consequences.
    fn skip_lost_records(_loader: &mut Self::Loader, _cause: &dyn std::fmt::Display) {}
    /// Whether the load continues without a record that cannot be decoded, or that no replica has. Otherwise it waits.
    fn may_skip(_loader: &mut Self::Loader, _cause: &dyn std::fmt::Display) -> bool {
        true
    }
    fn finish_loading(loader: Self::Loader) -> Self;

    /// Sets the size of the largest batch that the partition accepts. Called before each event.
    fn set_batch_limit(&mut self, _bytes_max: usize) {}
    /// Returns whether the action appends data that a client has asked to store. Only such a batch is limited by
    /// `max.message.bytes`, since its client can get the error. Records derived from already accepted state cannot be shortened
    /// by anyone, so they are written at any size.
    fn admits_state(_action: &Self::Action) -> bool {
        false
    }
    fn handle(&mut self, event: Self::Event, seat: &Seat, image: &Image, actions: &mut Vec<Self::Action>);
    /// The estimated memory of the state.
    fn state_bytes(&self) -> usize;
    /// The memory that a request would add to the state.
    fn state_growth(&self, event: &Self::Event) -> Growth;
    /// Handles a request in place of [`Machine::handle`], since the node has no memory for its growth.
    fn handle_without_memory(&mut self, event: Self::Event, image: &Image, actions: &mut Vec<Self::Action>);
    /// Sets the memory that the next event may add beyond its [growth](Machine::state_growth). `None` is no limit.
    fn set_capacity(&mut self, _bytes: Option<usize>) {}
    /// Whether the last event needed more than that capacity.
    fn has_lacked_capacity(&self) -> bool {
        false
    }
    /// The time of the next [`Machine::deadline_reached`].
    fn deadline(&self) -> Option<Instant>;
    /// The number of changes that wait for their commit.
    fn pending_changes(&self) -> usize;
    /// Answers all pending requests.
    fn end(self, actions: &mut Vec<Self::Action>);
    /// The response to a request that arrives during the load.
    fn while_loading(event: Self::Event) -> Option<Self::Response>;

    /// The event for the outcome of an append: the offset of its first record, or why it is not in the log.
    fn appended(token: AppendToken, result: Result<Offset, ErrorCode>) -> Self::Event;
    fn deadline_reached() -> Self::Event;
    /// The event for deleted topics. `None` if the state does not depend on the existing topics.
    fn topics_deleted(topics: &AffectedTopics) -> Option<Self::Event>;
    /// The event for changed topics. `None` if the state does not depend on new topics and partitions.
    fn topics_changed(_changes: TopicChanges) -> Option<Self::Event> {
        None
    }

    fn effect(action: Self::Action, context: &Self::Context, seat: &Seat) -> Effect<Self>;

    /// Fires the simulator's probe for a milestone. Each kind of coordinator has its own probes.
    fn probe(milestone: Milestone);
    /// Exposes the state machine to the simulator, which compares it with its log.
    fn observe_core(&self);
    /// Reports an observation to the simulator's checks.
    fn observe(_seat: &Seat, _observation: GroupObservation) {}
    /// The append that the action orders, if the simulator's checks follow it.
    fn observed_append(_action: &Self::Action) -> Option<AppendToken> {
        None
    }
}

/// The partition that a coordinator serves, and the leader epoch in which it does.
#[derive(Clone, Copy, Debug)]
pub struct Seat {
    pub topic_id: TopicId,
    pub index: PartitionIndex,
    pub epoch: LeaderEpoch,
    /// The base offset of the latest append that this coordinator has committed.
    pub last_commit: Offset,
}

/// The work that the task performs for an action of its state machine.
pub enum Effect<M: Machine> {
    Reply {
        slot: Slot,
        response: M::Response,
    },
    /// Appends the batch, which has this many records. An error counts as a rejected append.
    Append {
        token: AppendToken,
        records: usize,
        batch: Result<Batch, ErrorCode>,
    },
    /// As `Append`, for the offsets of a transaction or for its marker. A repeated marker counts as rejected with
    /// DUPLICATE_SEQUENCE_NUMBER.
    AppendInTransaction {
        token: AppendToken,
        write: TransactionWrite,
        batch: Result<Batch, ErrorCode>,
    },
    /// A future that runs concurrently with requests, until it yields an event or the coordinator ends.
    Call(BoxFuture<'static, M::Event>),
    /// Nothing is left to do.
    Done,
}

/// The steps of the task at which the simulator may inject a fault.
#[derive(Clone, Copy, Debug)]
pub enum Milestone {
    Loaded,
    RequestWhileLoading,
    Appended,
    Committed,
}

/// Encodes keys and values as one batch.
pub(crate) fn batch_of(
    records: impl Iterator<Item = (Bytes, Option<Bytes>)>,
    options: BatchOptions,
) -> Result<Batch, ErrorCode> {
    let timestamp = clock::wall_ms();
    let record = |(key, value)| Record { timestamp, key: Some(key), value, ..Record::default() };
    let records: Vec<Record> = records.map(record).collect();
    let bytes = build_batch(&records, options).map_err(|_| ErrorCode::RecordListTooLarge)?;
    let mut batches = Batch::split_all(bytes).map_err(|error| error.error_code())?;
    batches.pop().ok_or(ErrorCode::InvalidRecord)
}
