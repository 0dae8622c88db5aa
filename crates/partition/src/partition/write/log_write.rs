//! An append to a partition's log. It owns the log while it runs, so that it needs no task: the partition polls it with its other events.

use std::sync::Arc;

use futures::{FutureExt, future::BoxFuture};
use norn_core::replica::Event;
use norn_env::{
    budget::Permit,
    clock::{self, Duration},
};
use norn_log::{Appended, LogError, PartitionLog};
use norn_node::observation::DerivedObservation;
use norn_protocol::{
    batch::Batch,
    types::{LeaderEpoch, Offset},
};

use super::appender::Write;
use crate::partition::{operations::follow::FollowerWrite, state::PartitionState};

/// Batches that have their offsets, and that the replica expects in the log.
pub(in crate::partition) enum LogWrite {
    Leader(LeaderWrite),
    Follower(FollowerWrite),
}

/// A write that has ended.
pub(in crate::partition) struct Written {
    log: Box<PartitionLog>,
    write: LogWrite,
    result: Result<(), LogError>,
}

impl LogWrite {
    pub fn begin(
        mut self,
        mut log: Box<PartitionLog>,
        state: &mut PartitionState,
    ) -> BoxFuture<'static, Written> {
        state.write_began();
        async move {
            let result = match &mut self {
                LogWrite::Leader(write) => write.run(&mut log).await,
                LogWrite::Follower(write) => write.run(&mut log).await,
            };
            Written { log, write: self, result }
        }
        .boxed()
    }
}

impl Written {
    /// Informs the components of the result, and gives the log back.
    pub fn finish(self, state: &mut PartitionState) -> Box<PartitionLog> {
        let Written { log, write, result } = self;
        state.write_ended();
        match (result, write) {
            (Err(cause), _) => state.log_failed(&cause),
            (Ok(()), LogWrite::Leader(write)) => write.finish(&log, state),
            (Ok(()), LogWrite::Follower(write)) => write.finish(&log, state),
        }
        log
    }
}

/// A write of batches that have their offsets. Their requests then wait for acknowledgement.
pub(in crate::partition) struct LeaderWrite {
    epoch: LeaderEpoch,
    write: Write,
    /// The written batches, if a follower waits for them.
    for_followers: Option<Vec<Appended>>,
    /// Covers the memory of a mirror's records.
    _permit: Option<Arc<Permit>>,
}

impl LeaderWrite {
    /// Returns `None` if there is nothing to write. Duplicates then wait for the acknowledgement of their originals.
    pub fn prepare(
        state: &mut PartitionState,
        epoch: LeaderEpoch,
        write: Write,
        permit: Option<Arc<Permit>>,
    ) -> Option<Self> {
        if write.batches.is_empty() {
            state.await_acks();
            return None;
        }
        state.context.observe_derived(|| {
            let after = state.replica.state().last;
            let batches = write.batches.clone();
            DerivedObservation::Appends { epoch, after, batches, log_append_time: write.log_append_time }
        });
        let for_followers = state.replica.unsent().map(|_| Vec::with_capacity(1));
        state.step(Event::WriteStarted);
        Some(LeaderWrite { epoch, write, for_followers, _permit: permit })
    }

    async fn run(&mut self, log: &mut PartitionLog) -> Result<(), LogError> {
        let Write { batches, log_append_time, .. } = &self.write;
        let written =
            log.append_showing(batches, self.epoch, *log_append_time, self.for_followers.as_mut()).await;
        if norn_env::buggify!("a write is slow to be told of") {
            clock::idle_for(Duration::from_millis(20)).await;
        }
        written
    }

    /// Must be called once the log has the batches.
    fn finish(self, log: &PartitionLog, state: &mut PartitionState) {
        state.replication.keep(&state.context, self.for_followers.unwrap_or_default());
        appended(log, state, &self.write.batches);
        state.await_acks();
    }
}

/// Updates metrics and state after a successful write.
fn appended(log: &PartitionLog, state: &mut PartitionState, batches: &[(Batch, Offset)]) {
    let records = batches.iter().map(|(batch, _)| batch.header.record_count.max(0) as u64).sum();
    let bytes = batches.iter().map(|(batch, _)| batch.bytes.len() as u64).sum();
    let first = batches.first().map(|(_, first)| first.0);
    let end = log.end();
    let context = &state.context;
    tracing::debug!(log = %context.id, first, %end, records, bytes, "records appended");
    context.metrics.produced(records, bytes);
    state.publisher.count_produced(records, bytes);
    context.free_space.appended(bytes);
    state.replication.paces().credit_moves(context, bytes);
    state.log_changed(log);
    if state.availability.is_offline() {
        norn_env::sometimes!("rare: write ends after its log has failed");
    }
    state.step(Event::Appended { end });
}
