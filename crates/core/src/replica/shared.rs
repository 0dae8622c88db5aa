//! The state that a replica keeps across its roles: its log, its settings, and its view of the partition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::types::{BrokerEpoch, NodeId, Offset};

use super::disk_space::Headroom;
use super::disk_speed::DiskSpeed;
use super::follower::PendingOpen;
use super::log::Log;
use super::message::{Action, Settings};
use super::successors::Handovers;
use crate::metadata::{FlushMode, Partition};

/// The stall timeout is divided by this number in a hung directory.
const HUNG_TIMEOUT_DIVISOR: u32 = 10;
/// The minimum of that shorter timeout. A busy disk that works may need almost this long.
const HUNG_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The state that is independent of the replica's role.
#[derive(Clone, Debug)]
pub(super) struct Shared {
    pub node: NodeId,
    pub settings: Settings,
    pub log: Log,
    /// The partition in the newest image; `None` before the first.
    pub partition: Option<Arc<Partition>>,
    /// Open connections, with the incarnation at their other end.
    pub connections: BTreeMap<NodeId, BrokerEpoch>,
    pub pending_open: Option<PendingOpen>,
    /// The number of the last AlterPartition request.
    pub last_request: u64,
    pub disk: DiskSpeed,
    pub headroom: Headroom,
    /// The start time of the operation that is running on the log. `log` times the writes.
    pub busy_since: Option<Instant>,
    /// Since when the data directory counts as hung.
    pub dir_hung_since: Option<Instant>,
    /// The value of the last [`super::Event::Repairing`].
    pub is_repairing: bool,
    pub handovers: Handovers,
    /// How long a new high watermark may wait for records to be sent with.
    pub high_watermark_delay: Duration,
}

impl Shared {
    /// The flushed offset. Under `flush.mode=async` a record counts as flushed once it is written.
    pub fn flushed_offset(&self) -> Offset {
        if self.needs_syncs() { self.log.flushed } else { self.log.end }
    }

    /// Whether writes have to be flushed.
    ///
    /// A replica that a move adds is fsynced in any mode until it is in the ISR, since the move is about to delete a durable
    /// copy.
    pub fn needs_syncs(&self) -> bool {
        let is_added = |known: &Partition| known.is_new_replica(self.node) && !known.isr.contains(&self.node);
        self.settings.flush_mode == FlushMode::Sync || self.partition.as_deref().is_some_and(is_added)
    }

    /// The committed ISR.
    pub fn isr(&self) -> impl Iterator<Item = &NodeId> {
        self.partition.iter().flat_map(|partition| &partition.isr)
    }

    /// `min.insync.replicas`, bounded by the replication factor.
    pub fn min_isr(&self) -> usize {
        let factor = self.partition.as_deref().map_or(usize::MAX, Partition::replication_factor);
        self.settings.min_insync_replicas.min(factor)
    }

    /// Whether the committed ISR is large enough for `acks=all`, and thus for the high watermark to advance (KAFKA-15583).
    pub fn has_min_isr(&self) -> bool {
        self.partition.as_ref().is_some_and(|partition| partition.isr.len() >= self.min_isr())
    }

    /// The start of the oldest write, flush or other operation in progress.
    pub fn waits_since(&self) -> Option<Instant> {
        self.log.oldest_operation().into_iter().chain(self.busy_since).min()
    }

    /// When the disk begins to count as stalled, unless the oldest operation or flush ends before.
    ///
    /// A client that uses several partitions of a hung directory in turn must not wait the full timeout for each. So writes and
    /// flushes have a shorter one there. Other operations may have much to do on a healthy disk, and keep the full timeout.
    pub fn stalls_at(&self) -> Option<Instant> {
        let timeout = self.settings.write_time_max;
        let deadline = self.waits_since()? + timeout;
        let (Some(hung_since), Some(began)) = (self.dir_hung_since, self.log.oldest_operation()) else {
            return Some(deadline);
        };
        let short_timeout = HUNG_TIMEOUT_MIN.max(timeout / HUNG_TIMEOUT_DIVISOR);
        Some(deadline.min(began.max(hung_since) + short_timeout))
    }

    pub fn raise_high_watermark(&mut self, to: Offset, actions: &mut Vec<Action>) {
        if to > self.log.high_watermark {
            self.log.high_watermark = to;
            actions.push(Action::AdvanceHighWatermark(to));
        }
    }
}
