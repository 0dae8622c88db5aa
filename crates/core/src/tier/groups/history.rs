//! Decides when a group coordinator uploads a snapshot of its offsets, and which of its snapshots no restore needs any more.
//!
//! A topic needs the snapshots from its newest back to one that the tiered records have reached. The two snapshots at the ends
//! are its *anchors*.

mod invariants;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_protocol::types::TopicId;

use super::snapshot::{Ends, OffsetSnapshot, SnapshotName, has_reached};

/// The maximum number of snapshots between the anchors. If uploads lag further, the history gets coarser.
pub(super) const BETWEEN_MAX: usize = 24;
/// The maximum number of snapshots per coordinator. Only hundreds of deletions of topics, at different times within the delay,
/// need more.
const SNAPSHOTS_MAX: usize = 512;

#[derive(Debug)]
struct Summary {
    digest: u32,
    is_partial: bool,
    ends: Arc<Ends>,
    /// The topics in which it has offsets.
    used: BTreeSet<TopicId>,
    /// The topics whose tiers are not known to have reached it.
    awaited: BTreeSet<TopicId>,
}

/// A coordinator's record of its snapshots in the store.
#[derive(Debug, Default)]
pub struct History {
    snapshots: BTreeMap<SnapshotName, Summary>,
    /// The highest sequence so far, also of puts that have failed.
    sequence: u64,
}

impl History {
    pub fn is_empty(&self) -> bool {
        self.snapshots.is_empty()
    }

    pub fn contains(&self, name: SnapshotName) -> bool {
        self.snapshots.contains_key(&name)
    }

    /// Records a snapshot that was put or found.
    pub fn add(&mut self, name: SnapshotName, snapshot: &OffsetSnapshot) {
        let summary = Summary {
            digest: snapshot.digest(),
            is_partial: snapshot.is_partial,
            ends: snapshot.ends.clone(),
            used: snapshot.offsets.iter().map(|stored| stored.topic).collect(),
            awaited: snapshot.ends.keys().copied().collect(),
        };
        self.sequence = self.sequence.max(name.sequence);
        self.snapshots.insert(name, summary);
    }

    /// Forgets the snapshots that the store no longer has.
    pub fn retain(&mut self, is_stored: impl Fn(&SnapshotName) -> bool) {
        self.snapshots.retain(|name, _| is_stored(name));
    }

    /// The name for the next put. `nonce` is random.
    pub fn next_name(&mut self, owner_epoch: u64, nonce: u64) -> SnapshotName {
        self.sequence = self.sequence.saturating_add(1);
        SnapshotName { sequence: self.sequence, owner_epoch, nonce }
    }

    /// The topics in which any snapshot has offsets.
    pub fn topics(&self) -> BTreeSet<TopicId> {
        self.snapshots.values().flat_map(|summary| summary.used.iter().copied()).collect()
    }

    /// Returns whether these offsets need to be uploaded. `tiers` has the remote log end offsets of all tiered topics.
    pub fn lacks(&self, snapshot: &OffsetSnapshot, tiers: &Ends) -> bool {
        if !snapshot.offsets.is_empty() {
            return self
                .snapshots
                .values()
                .next_back()
                .is_none_or(|newest| newest.digest != snapshot.digest());
        }
        // An empty snapshot only keeps deleted offsets from coming back.
        let has_offsets = |topic: &TopicId| {
            let newest = self.snapshots.values().rfind(|summary| summary.ends.contains_key(topic));
            newest.is_some_and(|newest| newest.is_partial || newest.used.contains(topic))
        };
        !snapshot.is_partial
            && self.topics().iter().any(|topic| tiers.contains_key(topic) && has_offsets(topic))
    }

    /// The snapshots to delete. `restorable` has the topics that are not tiered, but whose records the store still has.
    ///
    /// The last snapshot of each owner epoch below `spares_below` stays, since a cluster from a backup has older offsets.
    pub fn obsolete(
        &mut self,
        tiers: &Ends,
        restorable: &BTreeSet<TopicId>,
        spares_below: u64,
    ) -> Vec<SnapshotName> {
        let ahead = self.follow(tiers);
        let mut topics = self.topics();
        topics.retain(|topic| tiers.contains_key(topic) || restorable.contains(topic));

        let mut anchors: BTreeSet<SnapshotName> = BTreeSet::new();
        let mut between: BTreeSet<SnapshotName> = BTreeSet::new();
        for topic in &topics {
            let needed = self.needed_by(*topic, &ahead);
            anchors.extend(needed.first().copied());
            anchors.extend(needed.last().copied());
            between.extend(needed);
        }
        let mut spared = BTreeMap::new();
        for (name, summary) in &self.snapshots {
            if name.owner_epoch < spares_below && !summary.used.is_disjoint(&topics) {
                spared.insert(name.owner_epoch, *name);
            }
        }
        anchors.extend(spared.into_values());

        let mut kept = self.thin(between.difference(&anchors).copied().collect());
        kept.extend(anchors);
        kept.sort_unstable();
        let kept = &kept[kept.len().saturating_sub(SNAPSHOTS_MAX)..];
        if cfg!(debug_assertions) {
            invariants::check_kept(self, kept, tiers, restorable, spares_below);
        }
        self.snapshots.keys().copied().filter(|name| kept.binary_search(name).is_err()).collect()
    }

    /// Records the remote log end offsets, and returns the snapshots that are still ahead of one of them.
    fn follow(&mut self, tiers: &Ends) -> BTreeSet<SnapshotName> {
        let mut ahead = BTreeSet::new();
        for (name, Summary { ends, awaited, .. }) in &mut self.snapshots {
            awaited.retain(|topic| tiers.get(topic).is_none_or(|tiered| !has_reached(tiered, &ends[topic])));
            if awaited.iter().any(|topic| tiers.contains_key(topic)) {
                ahead.insert(*name);
            }
        }
        ahead
    }

    /// The snapshots that a restore of this topic may read, from the newest on.
    fn needed_by(&self, topic: TopicId, ahead: &BTreeSet<SnapshotName>) -> Vec<SnapshotName> {
        let mut needed = vec![];
        for (name, summary) in self.snapshots.iter().rev() {
            if !summary.ends.contains_key(&topic) {
                continue;
            }
            let has_no_groups = needed.is_empty() && !summary.used.contains(&topic);
            let is_reached = !ahead.contains(name) && !summary.awaited.contains(&topic);
            needed.push(*name);
            if !summary.is_partial && (has_no_groups || is_reached) {
                break;
            }
        }
        needed
    }

    /// Drops the snapshots that leave the smallest gaps for their age.
    fn thin(&self, mut sorted: Vec<SnapshotName>) -> Vec<SnapshotName> {
        while sorted.len() > BETWEEN_MAX {
            let loss = |index: &usize| {
                let gap = sorted[index + 1].sequence - sorted[index - 1].sequence;
                let age = self.sequence - sorted[*index].sequence;
                (u128::from(gap) << 32) / (u128::from(age) + 1)
            };
            let least = (1..sorted.len() - 1).min_by_key(loss).expect("more than two snapshots are left");
            sorted.remove(least);
        }
        sorted
    }
}
