//! The messages between the leader and a follower of a partition.
//!
//! The leader opens a replication session, called an *exchange*, once per follower and leader epoch, and again whenever positions
//! no longer match. The follower states its last epoch and log end. While that position is not in the leader's log, the leader
//! answers with the end of the largest common epoch, and the follower truncates (KIP-101, KIP-279). After that, Appends go one
//! way and Acks the other.

use std::time::{Duration, Instant};

use norn_protocol::types::{LeaderEpoch, Offset};

use super::cleaned::LeaderCleaned;
use super::disk_space::Headroom;
use super::epochs::{EpochEnd, EpochStart};
use crate::metadata::PartitionEpoch;

/// Identifies one replication session between a leader and a follower. Both ignore messages of any other session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct OpenId {
    pub leader_epoch: LeaderEpoch,
    /// Rises with each Open of this epoch to this follower.
    pub attempt: u32,
}

/// A message between two replicas of a partition. Connections keep the order of messages but may lose some.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    pub id: OpenId,
    pub body: Body,
}

/// The content of a message, by its kind.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Body {
    /// Leader: this node leads in this epoch. The follower answers once it has seen this state of the partition.
    Open { partition_epoch: PartitionEpoch },
    /// Follower: the partition is in this leader epoch now.
    Stale { leader_epoch: LeaderEpoch },
    /// Follower: it is not a replica in this partition epoch.
    NotReplica { partition_epoch: PartitionEpoch },
    /// Follower: its image is older than the Open. It sends [`Body::Ready`] by itself once the image is new enough.
    NotYet,
    /// Follower: its log is offline.
    Offline,
    /// Follower: its disk does not respond. The leader need not wait until it lags.
    Stalled,
    /// Follower: its log ends at this position, and no write is in progress.
    Ready { last: EpochEnd },
    /// Leader: the follower's position is not in the leader's log. `common` is the end of the largest epoch up to the
    /// follower's in it; with [`LeaderEpoch::NONE`] there is none, and the follower resets its log to that offset.
    Diverged { common: EpochEnd },
    /// Leader: records, or only a new high watermark, log start or cleaned offset.
    Append(Append),
    /// Follower: an Append did not begin at its log end. It ignores all Appends until the next Open.
    Mismatch,
    /// Follower: its log is durable up to `flushed`, starts at `log_start`, and has this cleaned offset.
    Ack { flushed: Offset, log_start: Offset, cleaned: Offset, disk: DiskReport },
}

/// A follower's report on its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskReport {
    /// How long its latest records took to be flushed.
    pub time: Option<Duration>,
    pub status: DiskStatus,
}

/// Whether a follower's disk is fit for the ISR. A lack of space takes precedence over slowness.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DiskStatus {
    #[default]
    Healthy,
    /// The disk counts as slow for the `remaining` time.
    Slow { remaining: Duration },
    /// The disk has [`Headroom::Low`].
    LowOnSpace,
    /// The disk has [`Headroom::Exhausted`].
    Full,
}

impl DiskStatus {
    pub(super) fn headroom(self) -> Headroom {
        match self {
            DiskStatus::Healthy | DiskStatus::Slow { .. } => Headroom::Enough,
            DiskStatus::LowOnSpace => Headroom::Low,
            DiskStatus::Full => Headroom::Exhausted,
        }
    }

    /// Returns the time at which the disk stops counting as slow, if it is slow at `now`.
    pub(super) fn slow_until(self, now: Instant) -> Option<Instant> {
        let DiskStatus::Slow { remaining } = self else { return None };
        Some(now + remaining)
    }
}

/// A range of the leader's log, from `prev.end` to `end`. The connection reads the records from the log when it sends them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Append {
    /// The position before the first record.
    pub prev: EpochEnd,
    pub end: Offset,
    /// The epochs that begin within the records; those before the first are of `prev.epoch`.
    pub epochs: Vec<EpochStart>,
    pub high_watermark: Offset,
    pub log_start: Offset,
    pub cleaned: LeaderCleaned,
    /// The longest [`DiskReport::time`] of the other replicas in sync, with which the follower compares its own.
    pub others_disk_time: Option<Duration>,
}

impl Append {
    /// Merges the next Append into this one, if it is adjacent and adds only records of the same epoch and a high watermark.
    /// Returns whether it was merged.
    pub fn extend(&mut self, next: &Append) -> bool {
        let epoch = self.epochs.last().map_or(self.prev.epoch, |last| last.epoch);
        let continues = next.prev == EpochEnd { epoch, end: self.end }
            && next.epochs.is_empty()
            && (next.log_start, next.cleaned) == (self.log_start, self.cleaned);
        if continues {
            self.end = next.end;
            self.others_disk_time = next.others_disk_time;
            self.high_watermark = self.high_watermark.max(next.high_watermark);
        }
        continues
    }

    /// Whether the epochs of its records rise, and end at most with the leader's. No CRC covers them, and a wrong one would make the
    /// follower's log contradict every later leader.
    pub fn has_valid_epochs(&self, leader_epoch: LeaderEpoch) -> bool {
        let epochs = self.epochs.iter().map(|start| start.epoch);
        self.epochs.is_empty()
            || [self.prev.epoch].into_iter().chain(epochs).chain([leader_epoch]).is_sorted()
    }
}
