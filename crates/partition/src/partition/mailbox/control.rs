//! The control mailbox of a partition: messages from this broker itself. The task handles them before requests for
//! data, and also while a write is in progress.
//!
//! The mailbox keeps only the newest message of each kind, and a bounded number from other replicas. So a sender never waits.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    task::{Context, Poll, Waker},
};

use norn_core::{
    metadata::{self, Tier, TopicConfig},
    repair::CORRUPT_MAX,
    replica::Message as ReplicaMessage,
};
use norn_env::sync::Mutex;
use norn_protocol::{
    ErrorCode,
    types::{BrokerEpoch, LeaderEpoch, NodeId, Offset},
};
use tokio::sync::oneshot;

use super::message::CoordinatorIncarnation;
use crate::partition::leadership::status::StatusMessages;

/// The maximum number of messages from other replicas in the mailbox. There are only a few unless the task hangs.
const RECEIVED_MAX: usize = 256;

/// Why a partition stops, which determines what it does with its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::partition) enum StopReason {
    /// The broker shuts down: the task flushes the log, stores a producer snapshot and closes the log.
    Shutdown,
    /// The topic was deleted, or the replica was moved away: the task drops the log as it is.
    Deleted,
    /// A write failed because the disk was full: the manager opens the log again later. The task decides this itself.
    DiskFull,
}

/// Announces a coordinator that is about to load the log. The reply is the log end offset up to which it loads: after that
/// offset the partition accepts no append of an earlier incarnation.
#[derive(Debug)]
pub(in crate::partition) struct Announcement {
    pub epoch: LeaderEpoch,
    pub incarnation: CoordinatorIncarnation,
    pub reply: oneshot::Sender<Result<Offset, ErrorCode>>,
}

/// The newest message of each kind that the task has not received yet.
#[derive(Debug, Default)]
pub(in crate::partition) struct ControlMessages {
    /// The partition's state in the metadata image.
    pub assignment: Option<Arc<metadata::Partition>>,
    /// The partition's tier in the same image, if it has one. It is valid only together with an assignment.
    pub tier: Option<Box<Tier>>,
    /// The offset below which the leader of this epoch need not keep tiered records.
    pub local_start: Option<(LeaderEpoch, Offset)>,
    pub config: Option<Arc<TopicConfig>>,
    pub announcement: Option<Announcement>,
    pub stop: Option<StopReason>,
    /// Offsets of corrupt records in the log.
    pub corrupt: BTreeSet<Offset>,
    /// The offset up to which another replica needs the log cleaned.
    pub wanted_cleaned: Option<Offset>,
    /// Connections to other replicas that have opened, with the broker epoch at their other end, or closed.
    pub connections: BTreeMap<NodeId, Option<BrokerEpoch>>,
    /// Messages of other replicas, without records.
    pub received: Vec<(NodeId, ReplicaMessage)>,
    pub leader_status: StatusMessages,
    /// Whether the data directory's status or headroom has changed.
    pub has_dir_changed: bool,
    /// Whether the disk has failed to read the log.
    pub has_read_failed: bool,
    /// Whether a read of the log has exceeded its timeout.
    pub has_hanging_read: bool,
    /// A follower whose next records the disk has failed to read. One suffices, since the leader retries for each follower.
    pub blocked_follower: Option<NodeId>,
}

#[derive(Debug, Default)]
pub(crate) struct ControlMailbox {
    // Locked only to add one message or to take all, never across an await.
    content: Mutex<Content>,
}

#[derive(Debug, Default)]
struct Content {
    messages: ControlMessages,
    has_messages: bool,
    /// The waker of the last poll that found no message. It rarely changes, so it is kept after it is used.
    waker: Option<Waker>,
}

impl ControlMailbox {
    fn add(&self, change: impl FnOnce(&mut ControlMessages)) {
        let mut content = self.content.lock();
        change(&mut content.messages);
        if content.has_messages {
            return;
        }
        content.has_messages = true;
        if let Some(waker) = &content.waker {
            waker.wake_by_ref();
        }
    }

    pub(in crate::partition) fn want_local_start(&self, epoch: LeaderEpoch, start: Offset) {
        self.add(|messages| messages.local_start = Some((epoch, start)));
    }

    /// Passes an assignment and its tier. Both arrive together: a replica that is elected must not compare its log with the
    /// tier of a later leader.
    pub(in crate::partition) fn assign(&self, partition: Arc<metadata::Partition>, tier: Option<Tier>) {
        self.add(|messages| {
            messages.assignment = Some(partition);
            messages.tier = tier.map(Box::new);
        });
    }

    pub(in crate::partition) fn configure(&self, config: Arc<TopicConfig>) {
        self.add(|messages| messages.config = Some(config));
    }

    /// Announces a coordinator. If two coordinators wait for a reply, the older one gets none: its channel closes.
    pub(in crate::partition) fn announce(&self, announcement: Announcement) {
        self.add(|messages| {
            let newest = messages.announcement.as_ref().map(|other| other.incarnation);
            if newest <= Some(announcement.incarnation) {
                messages.announcement = Some(announcement);
            }
        });
    }

    pub(in crate::partition) fn stop(&self, reason: StopReason) {
        self.add(|messages| messages.stop = Some(reason));
    }

    pub(in crate::partition) fn dir_changed(&self) {
        self.add(|messages| messages.has_dir_changed = true);
    }

    pub(in crate::partition) fn report_failed_read(&self) {
        self.add(|messages| messages.has_read_failed = true);
    }

    pub(in crate::partition) fn report_hanging_read(&self) {
        self.add(|messages| messages.has_hanging_read = true);
    }

    pub(in crate::partition) fn report_blocked_follower(&self, follower: NodeId) {
        self.add(|messages| messages.blocked_follower = Some(follower));
    }

    pub(in crate::partition) fn change_status(&self, change: impl FnOnce(&mut StatusMessages)) {
        self.add(|messages| change(&mut messages.leader_status));
    }

    /// Reports the offset of corrupt records. If the task is far behind, the report is dropped, and readers repeat it.
    pub(in crate::partition) fn report_corrupt(&self, offset: Offset) {
        self.add(|messages| {
            if messages.corrupt.len() < CORRUPT_MAX {
                messages.corrupt.insert(offset);
            }
        });
    }

    pub(in crate::partition) fn want_cleaned(&self, offset: Offset) {
        self.add(|messages| {
            messages.wanted_cleaned = messages.wanted_cleaned.max(Some(offset));
        });
    }

    /// Reports that a connection to another replica has opened, to the broker with this epoch, or has closed.
    pub fn connection_changed(&self, node: NodeId, broker_epoch: Option<BrokerEpoch>) {
        self.add(|messages| {
            messages.connections.insert(node, broker_epoch);
        });
    }

    /// Reports that a connection from the broker of another replica has opened or closed.
    pub fn accepted_changed(&self) {
        self.change_status(|messages| messages.has_link_changed = true);
    }

    /// Passes a message of another replica. Drops it if the task is far behind: replicas resend lost messages.
    pub fn receive_from(&self, node: NodeId, message: ReplicaMessage) {
        self.add(|messages| {
            if messages.received.len() < RECEIVED_MAX {
                messages.received.push((node, message));
            }
        });
    }

    /// Takes all messages, if there is one.
    pub(in crate::partition) fn poll_receive(&self, cx: &Context<'_>) -> Poll<ControlMessages> {
        let mut content = self.content.lock();
        if std::mem::take(&mut content.has_messages) {
            return Poll::Ready(std::mem::take(&mut content.messages));
        }
        if content.waker.as_ref().is_none_or(|known| !known.will_wake(cx.waker())) {
            content.waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }
}
