//! The state that a partition publishes for its readers. Reads never send a message to the partition.
//!
//! The [`View`] is one value that the task replaces as a whole. So its offsets, its segments and the file position of the high
//! watermark always belong together; if they were read one by one, they would race (KAFKA-9835).

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use norn_core::{
    cleaner::Rules,
    metadata::Tier,
    producer::{Aborted, ForeignBatches, Unread},
    record_rules::RecordRules,
    replica::{Cleaned, Following, ReadReplica, Service},
};
use norn_env::sync::{Mutex, RwLock};
use norn_log::{FilePosition, LogId, LogView, PartitionLog, ReadError};
use norn_node::observation::PublishedPositions;
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, NodeId, Offset},
};

use super::ready_set::ReadySet;
use crate::partition::traffic::TrafficCounter;

/// The state of follower reads that a replica publishes.
#[derive(Clone, Debug, Default)]
pub struct FollowerReads {
    /// Set if this replica is a follower that serves consumers.
    pub following: Option<Following>,
    /// The followers to which this leader sends the consumers of their racks.
    pub replicas: Arc<[ReadReplica]>,
}

/// A consistent snapshot of a partition.
#[derive(Clone, Debug)]
pub struct View {
    /// The epoch in which this replica leads; `NONE` if it does not lead.
    pub epoch: LeaderEpoch,
    /// The start offset of that epoch.
    pub epoch_start: Offset,
    /// The error for reads and writes, if the partition serves none now.
    pub unavailable: Option<ErrorCode>,
    /// Whether the disk hangs, and another replica leads or is about to. Producers must not wait in this partition's queue then.
    pub is_abandoned: bool,
    /// The state of reads from followers. A follower may serve consumers although it is `unavailable` for all other requests.
    pub reads: FollowerReads,
    /// Which requests the leader still serves if this node cannot reach a controller.
    pub service: Service,
    /// The first offset that clients can read. The object store serves those below `log.start`.
    pub log_start: Offset,
    /// The first offset on the disk. It is below `log.start` only while the tier has [adopted records](Tier::adopted_end).
    pub stored_start: Offset,
    /// `None` unless the topic is tiered.
    pub tier: Option<Tier>,
    /// The last stable offset: all transactions that begin below it have a committed marker.
    pub last_stable: Offset,
    /// Whether a repair has lowered the last stable offset. Clients must then not mistake it for the end of the partition.
    pub is_stable_lowered: bool,
    pub aborted: Aborted,
    /// The records whose transactions have an unknown outcome, since their markers may be among corrupt batches.
    pub in_doubt: Vec<Unread>,
    /// The first offset of the oldest transaction without a marker.
    pub oldest_open: Option<Offset>,
    /// Whether this leader blocks a producer because the marker of its open transaction may be lost.
    pub has_suspects: bool,
    /// Whether the replica is waiting for the producer state of batches that only the object store has.
    pub lacks_producers: bool,
    /// The batches of another cluster that producers may still retry.
    pub foreign: ForeignBatches,
    /// The number of producer ids whose state the replica keeps.
    pub producer_count: usize,
    pub high_watermark: Offset,
    /// The position of the high watermark in the segment files, or an earlier one. Readers use [`View::committed_limit`].
    pub(in crate::partition) high_watermark_at: FilePosition,
    pub(in crate::partition) is_position_exact: bool,
    pub log_end: Offset,
    /// The topic's rules for new records.
    pub record_rules: RecordRules,
    /// The corrupt offsets of which no other replica has a valid copy, or `None` if there is no other replica.
    pub missing: Option<Arc<BTreeSet<Offset>>>,
    /// Whether the log has lost records, which it gets from other replicas.
    pub is_restoring: bool,
    pub compaction: CompactionView,
    pub log: LogView,
}

/// The compaction state that a partition publishes.
#[derive(Clone, Debug, PartialEq)]
pub struct CompactionView {
    /// `None` unless the topic is compacted.
    pub rules: Option<Rules>,
    /// Whether the log has corrupt records, or has lost some. It is not cleaned until they are repaired.
    pub is_paused: bool,
    /// How often corrupt records were replaced since the log was opened.
    pub repairs: u64,
    pub cleaned: Cleaned,
    /// The offset up to which other replicas need this log cleaned.
    pub wanted: Offset,
    /// The followers that have not cleaned as far as this leader.
    pub awaited: Vec<NodeId>,
}

impl Default for CompactionView {
    fn default() -> Self {
        CompactionView {
            rules: None,
            is_paused: false,
            repairs: 0,
            cleaned: Cleaned::NONE,
            wanted: Offset::ZERO,
            awaited: vec![],
        }
    }
}

impl View {
    /// The view of an open log before its task has read the partition's assignment.
    pub fn before_start(log: &PartitionLog, record_rules: RecordRules) -> Self {
        View {
            epoch: LeaderEpoch::NONE,
            epoch_start: log.start(),
            unavailable: Some(ErrorCode::NotLeaderOrFollower),
            is_abandoned: false,
            reads: FollowerReads::default(),
            service: Service::Full,
            log_start: log.start(),
            stored_start: log.start(),
            tier: None,
            last_stable: log.start(),
            is_stable_lowered: false,
            aborted: Aborted::default(),
            in_doubt: vec![],
            oldest_open: None,
            has_suspects: false,
            lacks_producers: false,
            foreign: ForeignBatches::default(),
            producer_count: 0,
            high_watermark: log.start(),
            high_watermark_at: log.position_of(log.start()),
            is_position_exact: false,
            log_end: log.end(),
            record_rules,
            missing: None,
            is_restoring: false,
            compaction: CompactionView::default(),
            log: log.view(),
        }
    }

    /// The position of the high watermark, for a read from this offset.
    ///
    /// The partition never waits for the disk to find that position, so the reader does. It cannot rely on a later view,
    /// because below `min.insync.replicas` none may come.
    pub async fn committed_limit(&self, from: Offset) -> Result<FilePosition, ReadError> {
        if self.is_position_exact || from >= self.high_watermark {
            return Ok(self.high_watermark_at);
        }
        match self.log.position_of(self.high_watermark).await {
            Ok(found) => Ok(found.max(self.high_watermark_at)),
            // With an earlier position, the committed records would seem to end there.
            Err(cause @ ReadError::Io { .. }) => Err(cause),
            // The log was truncated or reset, which the read itself reports.
            Err(_) => Ok(self.high_watermark_at),
        }
    }

    /// Returns the positions of this view that are reported to the simulator.
    pub(in crate::partition) fn positions(&self, log: &LogId) -> PublishedPositions {
        let redirects_to = match self.service {
            Service::Redirect(node) => Some(node),
            _ => None,
        };
        PublishedPositions {
            log: log.clone(),
            leads_in: self.unavailable.is_none().then_some(self.epoch),
            follows_in: self.reads.following.map(|following| following.epoch),
            redirects_to,
            log_start: self.log_start,
            local_start: self.log.start,
            last_stable: self.last_stable,
            high_watermark: self.high_watermark,
            log_end: self.log_end,
            tier: self.tier,
            epochs: self.log.epochs.clone(),
        }
    }

    /// The fields whose changes wake readers. A new log end above the high watermark wakes nobody.
    fn wake_key(&self) -> impl PartialEq + use<> {
        (
            self.epoch,
            self.unavailable,
            self.reads.following,
            self.log_start,
            self.tier.as_ref().and_then(|tier| tier.manifest),
            self.last_stable,
            self.high_watermark,
        )
    }

    /// Returns the error for a reader of the corrupt records that begin at `first`. While another replica may have them, it is
    /// KAFKA_STORAGE_ERROR, which clients retry.
    pub fn corrupt_code(&self, first: Offset) -> ErrorCode {
        match &self.missing {
            Some(missing) if !missing.contains(&first) => ErrorCode::KafkaStorageError,
            _ => ErrorCode::CorruptMessage,
        }
    }

    /// Whether no other replica has the corrupt records that begin at `first`.
    pub fn is_lost(&self, first: Offset) -> bool {
        self.corrupt_code(first) == ErrorCode::CorruptMessage
    }

    /// Returns the local log from the log start offset onward. In a tiered partition, that offset advances in the metadata
    /// first, and in the log a moment later.
    pub fn visible_log(&self) -> LogView {
        let mut log = self.log.clone();
        log.start = log.start.max(self.log_start);
        log
    }

    /// Whether the disk has records or padding below `log.start`.
    pub fn is_padded(&self) -> bool {
        self.stored_start < self.log.start
    }

    /// Returns the local log from [`Self::stored_start`] onward. It has empty batches in place of adopted records.
    pub fn stored_log(&self) -> LogView {
        let mut log = self.log.clone();
        log.start = self.stored_start;
        log
    }

    /// Whether the log failed. It serves nothing until it is opened again.
    pub fn is_offline(&self) -> bool {
        self.unavailable == Some(ErrorCode::KafkaStorageError)
    }
}

/// The cell that contains a partition's latest [`View`]. Only the partition writes it.
#[derive(Debug)]
pub(crate) struct PublishedView {
    // Locked only to clone the `Arc` or to replace the view, never across an await.
    view: RwLock<Arc<View>>,
    /// Whether the task has published a view, which replaces [`View::before_start`].
    has_started: AtomicBool,
    /// The ready sets to notify of changes, each with this partition's slot in it.
    watchers: Mutex<Vec<(Weak<ReadySet>, u32)>>,
    /// The traffic counters. The partition adds the produced records, and readers add the records that they send.
    pub traffic: TrafficCounter,
}

impl PublishedView {
    pub fn new(view: View) -> Self {
        PublishedView {
            view: RwLock::new(Arc::new(view)),
            has_started: AtomicBool::new(false),
            watchers: Mutex::new(Vec::with_capacity(1)),
            traffic: TrafficCounter::default(),
        }
    }

    pub fn view(&self) -> Arc<View> {
        self.view.read().clone()
    }

    /// Whether the partition has become leader or follower.
    pub fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Acquire)
    }

    /// Replaces the view. Adds the partition to the ready sets of its watchers if something changed for readers.
    pub fn publish(&self, view: View) {
        let has_changed = {
            let mut current = self.view.write();
            let has_changed = view.wake_key() != current.wake_key();
            match Arc::get_mut(&mut current) {
                Some(unshared) => *unshared = view,
                None => *current = Arc::new(view),
            }
            // The manager waits for the first view, even if that equals the initial placeholder view.
            !self.has_started.swap(true, Ordering::AcqRel) || has_changed
        };
        if !has_changed {
            return;
        }
        let mut watchers = self.watchers.lock();
        watchers.retain(|(set, slot)| match set.upgrade() {
            Some(set) => {
                set.add(*slot);
                true
            }
            None => false,
        });
    }

    /// Adds `slot` to `set` on each change from now on, until the set is dropped.
    pub fn watch(&self, set: &Arc<ReadySet>, slot: u32) {
        let mut watchers = self.watchers.lock();
        watchers.retain(|(set, _)| set.strong_count() > 0);
        watchers.push((Arc::downgrade(set), slot));
    }

    /// Reverses [`Self::watch`].
    pub fn unwatch(&self, set: &Arc<ReadySet>, slot: u32) {
        let mut watchers = self.watchers.lock();
        watchers.retain(|(other, s)| !(*s == slot && std::ptr::eq(other.as_ptr(), Arc::as_ptr(set))));
    }
}
