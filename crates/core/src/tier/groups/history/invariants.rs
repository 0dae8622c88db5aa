//! A coordinator keeps each snapshot that a restore needs, and none that no restore would read. Only debug builds ask.

use std::collections::BTreeSet;

use norn_protocol::types::TopicId;

use super::{has_reached, Ends, History, SnapshotName};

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
        assert!(name.sequence <= history.sequence, "the next snapshot will be the newest: {name:?}");
        for topic in &summary.awaited {
            let ends = tiers.get(topic).zip(summary.ends.get(topic));
            assert!(
                ends.is_none_or(|(tiered, ends)| !has_reached(tiered, ends)),
                "only a tier that lags is awaited: {name:?}"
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
            "no useless snapshot stays: {name:?}"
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
            assert!(kept.contains(name), "a topic's newest snapshot stays: {name:?}");
            can_restore = !summary.used.contains(&topic);
        }
        readable.push(*name);
        can_restore |= kept.contains(name) && !summary.is_partial && !summary.awaited.contains(&topic);
        if !summary.is_partial && summary.awaited.is_empty() {
            assert!(can_restore, "a topic keeps a snapshot that its tier has reached: {name:?}");
            break;
        }
    }
    readable
}
