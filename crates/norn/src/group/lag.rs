//! Compares a group's offsets with the bounds of the logs. Pure.

use std::collections::BTreeMap;

use norn_core::group::Position;
use norn_protocol::types::Offset;

use super::read::{Group, Member};
use crate::client::Partition;
use crate::client::offsets::{Bounds, LogBounds};
use crate::transaction::open::{OpenTransaction, OpenTransactions};

/// How far a group has read one partition.
pub struct Progress<'a> {
    pub partition: &'a Partition,
    /// The members that read the partition. Only a share group assigns a partition to several.
    pub members: Vec<&'a Member>,
    /// The committed offset, or a share group's start offset.
    pub committed: Option<i64>,
    pub bounds: Option<Bounds>,
    /// Whether the partition exists, but its leader has not reported its bounds.
    pub is_unmeasured: bool,
    /// The offsets between the group's position and the end. As in Kafka, those of a consumer group include the lost ones.
    pub lag: Option<i64>,
    /// The offsets that were deleted before the group read them.
    pub lost: Option<i64>,
    /// The lowest offset that the group has not read and that still exists. It is the end if there is none.
    pub next: Option<i64>,
}

impl Progress<'_> {
    /// Returns whether a transaction is open at or after the group's position. A group that has read beyond the last stable offset
    /// does not use `read_committed`.
    pub fn faces_open_transaction(&self) -> bool {
        let Some((next, bounds)) = self.next.zip(self.bounds) else { return false };
        next <= bounds.stable && bounds.stable < bounds.end
    }
}

/// Returns the progress in each partition in which the group has an offset or a member, in the order of the partitions.
pub fn progress<'a>(group: &'a Group, logs: &LogBounds) -> Vec<Progress<'a>> {
    let mut readers: BTreeMap<&Partition, Vec<&Member>> =
        group.committed.keys().map(|partition| (partition, vec![])).collect();
    for member in &group.members {
        for partition in &member.partitions {
            readers.entry(partition).or_default().push(member);
        }
    }

    let mut all = Vec::new();
    for (partition, members) in readers {
        let log = logs.get(partition);
        let mut progress = Progress {
            partition,
            members,
            committed: group.committed.get(partition).copied(),
            bounds: log.copied().flatten(),
            is_unmeasured: log.is_some_and(Option::is_none),
            lag: None,
            lost: None,
            next: None,
        };
        measure(&mut progress, group);
        all.push(progress);
    }
    all
}

fn measure(progress: &mut Progress<'_>, group: &Group) {
    let Some(Bounds { start, end, .. }) = progress.bounds else { return };
    assert!(start <= end, "a log starts at or before its end");
    let position = match progress.committed.map(Offset) {
        Some(offset) if group.is_share() => Position::ShareStart(offset),
        Some(offset) => Position::Committed(offset),
        // A share group gets its start offset with its first fetch.
        None if group.is_share() || !group.has_offsets => return,
        None => Position::NoCommit,
    };

    let backlog = position.backlog(&(Offset(start)..Offset(end)));
    progress.lag = i64::try_from(backlog.lag).ok();
    progress.next = Some(backlog.from.0.clamp(start, end));
    if progress.committed.is_some() {
        progress.committed = Some(backlog.from.0);
        progress.lost = i64::try_from(backlog.lost).ok();
    }
}

/// The sums over a group's partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Total {
    /// `None` if no partition has a lag.
    pub lag: Option<i64>,
    /// `None` if no partition has both an offset and bounds.
    pub lost: Option<i64>,
    /// Whether the sums may be too low, because a coordinator or a leader has not answered.
    pub is_partial: bool,
}

impl Total {
    pub fn of(group: &Group, all: &[Progress<'_>]) -> Total {
        Total {
            lag: all.iter().filter_map(|progress| progress.lag).reduce(i64::saturating_add),
            lost: all.iter().filter_map(|progress| progress.lost).reduce(i64::saturating_add),
            is_partial: !group.is_complete() || all.iter().any(|progress| progress.is_unmeasured),
        }
    }
}

/// Returns the open transactions at which the group stops or will stop, if it uses `read_committed`.
pub fn blocking_transactions<'a>(
    all: &[Progress<'_>],
    transactions: &'a OpenTransactions,
) -> Vec<&'a OpenTransaction> {
    let blocked = all.iter().filter(|progress| progress.faces_open_transaction());
    blocked.filter_map(|progress| transactions.get(progress.partition)).flatten().collect()
}
