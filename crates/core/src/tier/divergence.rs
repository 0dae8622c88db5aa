//! Tracks which manifests of a folder belong to a different log than the newest manifest does.
//!
//! Clones share offsets, leader epochs and even timestamps. Once a fork is purged or lost, only these entries keep its writer
//! from mistaking the owner's records for its own.
//!
//! Only the owner's manifest records where a clone has diverged. A manifest that is rebuilt from the objects
//! alone loses that entry, and none is written if tiering was disabled in between. The other cluster can then
//! notice the divergence only by leader epochs, timestamps and its local records.

use norn_protocol::types::Offset;

use super::{Comparison, Manifest, ObjectId};
use crate::metadata::Tier;

/// The maximum number of divergences in a manifest. The oldest are dropped first.
const DIVERGENCES_MAX: usize = 1000;

/// The manifests after `after` and up to `last` may have other records from `start` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Divergence {
    pub(super) after: ObjectId,
    pub(super) last: ObjectId,
    pub(super) start: Offset,
}

impl Manifest {
    /// The offset from which this log may differ from the manifest or the object `id`, whose records end at `end`.
    pub fn diverges_at(&self, id: ObjectId, end: Offset) -> Option<Offset> {
        let covering = self.extension.divergences.iter().filter(|known| known.after < id && id <= known.last);
        covering.map(|known| known.start).min().filter(|start| *start < end)
    }

    /// The first offset of the tier at which this log may have another record.
    pub fn diverges_from(&self, tier: &Tier) -> Option<Offset> {
        let start = self.diverges_at(tier.manifest?, tier.end)?;
        tier.has_records().then_some(start.max(tier.start))
    }

    /// Returns the divergences that the next manifest of `tier` must record when it supersedes this manifest.
    ///
    /// `fork_start` is the result of [`Self::fork_start`] for `last` and `has_clones`. Trimmed records need no fork, but a backup of
    /// their writer still expects them.
    pub fn divergences_for(
        &self,
        tier: &Tier,
        fork_start: Option<Offset>,
        last: Comparison,
        has_clones: bool,
    ) -> Vec<Divergence> {
        let id = self.id;
        // A tier that has only a part of this very manifest differs from its predecessors too.
        let after = tier.manifest.filter(|own| *own < id).unwrap_or_default();
        if let Some(start) = tier.manifest.and_then(|own| self.diverges_at(own, tier.end)) {
            return vec![Divergence { after, last: id, start }];
        }

        let differs = last == Comparison::Different || (has_clones && last != Comparison::Same);
        // This may be the uncommitted manifest of a former leader, which had found other divergences.
        let mut divergences = self.extension.divergences.clone();
        if differs || fork_start.is_some() {
            divergences.push(Divergence { after, last: id, start: fork_start.unwrap_or(tier.end) });
        }
        divergences
    }
}

/// Adds the entries that `known` lacks.
pub(super) fn add_divergences(known: &mut Vec<Divergence>, found: &[Divergence]) {
    for divergence in found {
        if !known.contains(divergence) {
            known.push(*divergence);
        }
    }
    let surplus = known.len().saturating_sub(DIVERGENCES_MAX);
    known.drain(..surplus);
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::TopicId;

    use super::*;
    use crate::tier::Prefix;

    fn id(sequence: u64) -> ObjectId {
        ObjectId { sequence, ..ObjectId::default() }
    }

    fn tier(sequence: u64, end: i64) -> Tier {
        Tier { end: Offset(end), manifest: Some(id(sequence)), ..Tier::default() }
    }

    fn manifest(sequence: u64, divergences: Vec<Divergence>) -> Manifest {
        let mut manifest =
            Manifest::empty(&Prefix { cluster: "a".into(), topic_id: TopicId::NONE, partition: 0 });
        manifest.id = id(sequence);
        manifest.extension.divergences = divergences;
        manifest
    }

    /// The manifest 20 of a clone that shares three records with the manifest 10 of its original.
    fn for_clone() -> Manifest {
        manifest(20, manifest(10, vec![]).divergences_for(&tier(10, 3), None, Comparison::Different, true))
    }

    /// The tiers are a shared backup, a later backup of the original, the original, and the clone.
    fn differing(manifest: &Manifest) -> [Option<Offset>; 4] {
        [tier(5, 3), tier(8, 4), tier(10, 6), tier(15, 6)].map(|tier| manifest.diverges_from(&tier))
    }

    #[test]
    fn a_clone_differs_from_its_original_and_from_the_later_backups_of_that() {
        let stored = Manifest::decode(&for_clone().encode()).unwrap();
        assert_eq!(differing(&stored), [None, Some(Offset(3)), Some(Offset(3)), None]);
    }

    #[test]
    fn an_original_that_returns_differs_only_from_its_clone() {
        let found =
            for_clone().divergences_for(&tier(10, 6), Some(Offset::ZERO), Comparison::Different, true);
        assert_eq!(differing(&manifest(30, found)), [None, None, None, Some(Offset(3))]);
    }

    #[test]
    fn a_leader_keeps_what_its_predecessor_has_found_and_not_committed() {
        let found = for_clone().divergences_for(&tier(10, 3), None, Comparison::Same, true);
        assert_eq!(found, for_clone().extension.divergences);
    }
}
