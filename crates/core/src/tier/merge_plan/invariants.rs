//! Invariants of a merge plan: it has each merge that is clearly due, and no needless one. Only debug builds check them.

use super::{GROWTH, MergeLimits, SOURCES_MAX, SOURCES_MIN, bytes_of};
use crate::metadata::Tier;
use crate::tier::{Manifest, ObjectEntry, ObjectId};

pub(super) fn check_plan(
    limits: &MergeLimits,
    manifest: &Manifest,
    tier: &Tier,
    is_corrupt: impl Fn(ObjectId) -> bool,
    merges: &[&[ObjectEntry]],
) {
    if manifest.objects.len() > SOURCES_MAX {
        return;
    }
    let must_stay = |object: &ObjectEntry| {
        let is_partial = object.first < tier.start || tier.end < object.next;
        let is_large = object.bytes > limits.bytes_max / GROWTH;
        is_partial || is_large || object.bytes == 0 || !manifest.owns(object) || is_corrupt(object.id)
    };
    let may_join = |one: &ObjectEntry, next: &ObjectEntry| {
        let are_near = one.next == next.first && limits.window_of(one) == limits.window_of(next);
        are_near && !must_stay(one) && !must_stay(next)
    };
    let is_worthwhile = |sources: &[ObjectEntry]| {
        let largest = sources.iter().map(|object| object.bytes).max().unwrap_or_default();
        let has_ended = sources.last() != manifest.objects.last();
        has_ended || (sources.len() >= SOURCES_MIN && largest <= bytes_of(sources) / GROWTH)
    };

    for sources in merges.iter().copied() {
        assert!(
            sources.is_sorted_by(may_join),
            "a merge may join only small adjacent objects of the same time window: {sources:?}"
        );
        assert!(
            is_worthwhile(sources),
            "a merge must be large enough to be worth rewriting its objects: {sources:?}"
        );
    }
    for run in manifest.objects.chunk_by(may_join) {
        if run.len() >= SOURCES_MIN && bytes_of(run) <= limits.bytes_max && is_worthwhile(run) {
            assert!(merges.contains(&run), "a long run of small objects must be merged: {run:?}");
        }
    }
}
