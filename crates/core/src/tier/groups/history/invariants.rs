//! Invariants of the snapshot history: a coordinator keeps each snapshot that a restore needs, and no others. Only debug builds
//! check them.

use std::collections::BTreeSet;

use norn_protocol::types::TopicId;

use super::{Ends, History, SnapshotName, has_reached};

const CHECKED_SNAPSHOTS_MAX: usize = 32;

pub(super) fn check_kept(
    history: &History,
    kept: &[SnapshotName],
    tiers: &Ends,
    restorable: &BTreeSet<TopicId>,
    spares_below: u64,
) {
    if history.snapshots.len() > CHECKED_SNAPSHOTS_MAX {
        return;
    }
    for (name, summary) in &history.snapshots {
        assert!(
            name.sequence <= history.sequence,
            "no snapshot may have a sequence number above the history's: {name:?}"
        );
        for topic in &summary.awaited {
            let ends = tiers.get(topic).zip(summary.ends.get(topic));
            assert!(
                ends.is_none_or(|(tiered, ends)| !has_reached(tiered, ends)),
                "a snapshot may wait only for a topic whose remote log is behind it: {name:?}"
            );
        }
    }

    let mut readable = BTreeSet::new();
    for topic in history.topics() {
        if tiers.contains_key(&topic) || restorable.contains(&topic) {
            readable.extend(check_topic(history, kept, topic));
        }
    }
    for name in kept {
        assert!(
            readable.contains(name) || name.owner_epoch < spares_below,
            "a snapshot that cannot be used must be deleted: {name:?}"
        );
    }
}

/// Returns the snapshots that a restore of the topic may read: from the newest back to one that all tiers have reached.
fn check_topic(history: &History, kept: &[SnapshotName], topic: TopicId) -> Vec<SnapshotName> {
    let mut readable = vec![];
    let mut can_restore = false;
    for (name, summary) in
        history.snapshots.iter().rev().filter(|(_, summary)| summary.ends.contains_key(&topic))
    {
        if readable.is_empty() {
            assert!(kept.contains(name), "a topic's newest snapshot must be kept: {name:?}");
            can_restore = !summary.used.contains(&topic);
        }
        readable.push(*name);
        can_restore |= kept.contains(name) && !summary.is_partial && !summary.awaited.contains(&topic);
        if !summary.is_partial && summary.awaited.is_empty() {
            assert!(
                can_restore,
                "a topic must keep a snapshot whose offsets its remote log has reached: {name:?}"
            );
            break;
        }
    }
    readable
}
