//! A partition's snapshot of its log, for use while an operation owns the log, and the work that waits for the log.

use std::{
    collections::VecDeque,
    task::{Context, Poll, ready},
};

use futures::FutureExt;
use norn_core::replica::{EpochStart, OpenedLog};
use norn_log::{LogConfig, LogSnapshot, PartitionLog, ReplicaNotes, SyncError, SyncFuture};
use norn_protocol::types::{LeaderEpoch, Offset};

use crate::partition::repair::search::{Repair, Rewrite};

/// The maximum number of this log's submissions that are not durable yet. The next group commit takes all that are waiting, so
/// one fsync can serve all five requests that a producer has in flight.
const SYNCS_MAX: usize = 8;

/// Changes that the task applies to the log after the operation in progress. Only the newest of each kind counts.
#[derive(Default)]
pub(in crate::partition) struct LogUpdates {
    /// The leader epoch that starts at this offset.
    pub epoch: Option<(LeaderEpoch, Offset)>,
    pub high_watermark: Option<Offset>,
    pub flushed: Option<Offset>,
    pub config: Option<Box<LogConfig>>,
}

/// A change of the log that the replica core has ordered. The task executes it between two other operations.
#[derive(Debug)]
pub(in crate::partition) enum LogOrder {
    Truncate {
        end: Offset,
        high_watermark: Offset,
        lost: i64,
    },
    Restart {
        start: Offset,
        lost: i64,
    },
    Pad {
        end: Offset,
        epoch: LeaderEpoch,
    },
    DeleteRecords {
        start: Offset,
    },
    /// Replaces corrupt records by valid ones. This order does not come from the core.
    Repair(Box<Repair>),
    /// Replaces corrupt records by writing a new generation of their segment.
    Rewrite(Box<Rewrite>),
    /// Rebuilds the producer state after repairs.
    Replay,
    /// Closes the active segment, so that it can be rewritten.
    Roll,
    /// Writes the deferred appends, before the replica changes to `flush.mode=async`.
    WriteTails,
    /// Stores what the replica has learnt about compaction.
    SaveNotes(ReplicaNotes),
    /// Fails the write of an accepted Append for lack of space. This order follows a deletion, which the failure would cancel.
    RefuseAppend,
}

/// The latest snapshot of a partition's log, and the work that waits for the log.
pub(in crate::partition) struct LogState {
    /// The log after the latest operation.
    snapshot: LogSnapshot,
    updates: LogUpdates,
    orders: VecDeque<LogOrder>,
    syncs: VecDeque<SyncFuture>,
    /// The log end offset at the last submitted fsync.
    sync_submitted: Offset,
    /// Whether retention must be checked before its next periodic round.
    is_retention_requested: bool,
}

impl LogState {
    /// Creates the state for a log that was just opened. Opening has made all recovered records durable.
    pub fn new(log: &PartitionLog) -> Self {
        LogState {
            snapshot: log.snapshot(log.start()),
            updates: LogUpdates::default(),
            orders: VecDeque::new(),
            syncs: VecDeque::with_capacity(1),
            sync_submitted: log.flushed_offset(),
            is_retention_requested: false,
        }
    }

    pub fn snapshot(&self) -> &LogSnapshot {
        &self.snapshot
    }

    pub fn renew_snapshot(&mut self, log: &PartitionLog, high_watermark: Offset) {
        self.snapshot = log.snapshot(high_watermark);
    }

    pub fn start_epoch(&mut self, epoch: LeaderEpoch, start: Offset) {
        self.updates.epoch = Some((epoch, start));
    }

    pub fn advance_high_watermark(&mut self, to: Offset) {
        self.updates.high_watermark = Some(to);
    }

    pub fn flushed(&mut self, end: Offset) {
        self.updates.flushed = Some(end);
    }

    pub fn configure(&mut self, config: LogConfig) {
        self.updates.config = Some(Box::new(config));
    }

    pub fn request_retention(&mut self) {
        self.is_retention_requested = true;
    }

    pub fn take_retention_request(&mut self) -> bool {
        std::mem::take(&mut self.is_retention_requested)
    }

    pub fn updates(&self) -> &LogUpdates {
        &self.updates
    }

    pub fn take_updates(&mut self) -> LogUpdates {
        std::mem::take(&mut self.updates)
    }

    pub fn order(&mut self, order: LogOrder) {
        self.orders.push_back(order);
    }

    pub fn next_order(&mut self) -> Option<LogOrder> {
        let order = self.orders.pop_front()?;
        if self.orders.is_empty() {
            self.orders.shrink_to_fit();
        }
        Some(order)
    }

    pub fn order_count(&self) -> usize {
        self.orders.len()
    }

    pub fn clear_orders(&mut self) {
        self.orders.clear();
    }

    /// Records that the log was truncated to `end`.
    pub fn truncated(&mut self, end: Offset) {
        self.sync_submitted = self.sync_submitted.min(end);
        // Updates that arrived during the truncation refer to the log as it was before.
        let updates = &mut self.updates;
        updates.flushed = updates.flushed.map(|flushed| flushed.min(end));
        updates.high_watermark = updates.high_watermark.map(|to| to.min(end));
    }

    /// Submits the written records to a group commit, unless there are none or too many are in progress. Returns whether it did.
    pub fn submit_sync(&mut self, log: &mut PartitionLog) -> bool {
        let is_due = log.end() > self.sync_submitted && self.syncs.len() < SYNCS_MAX;
        if is_due {
            let flush = self.submit_all(log);
            self.syncs.push_back(flush);
        }
        is_due
    }

    /// Submits the written records to a group commit for which the caller waits.
    pub fn submit_all(&mut self, log: &mut PartitionLog) -> SyncFuture {
        self.sync_submitted = log.end();
        log.sync()
    }

    /// The number of this log's submissions that are not durable yet.
    pub fn sync_count(&self) -> usize {
        self.syncs.len()
    }

    /// Polls the oldest submission. Pending if there is none.
    pub fn poll_synced(&mut self, cx: &mut Context<'_>) -> Poll<Result<Offset, SyncError>> {
        let Some(oldest) = self.syncs.front_mut() else { return Poll::Pending };
        let synced = ready!(oldest.poll_unpin(cx));
        self.syncs.pop_front();
        Poll::Ready(synced)
    }
}

/// Describes a log that was just opened in the form that the replica core expects.
pub(in crate::partition) fn opened_log(log: &PartitionLog) -> OpenedLog {
    let epochs = log.epochs().iter().map(|known| EpochStart { epoch: known.epoch, start: known.start });
    OpenedLog {
        start: log.start(),
        end: log.end(),
        high_watermark: log.high_watermark(),
        epochs: epochs.collect(),
    }
}
