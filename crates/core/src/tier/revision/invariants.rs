//! Invariants that relate a ledger to its successor. Only debug builds check them.

use std::collections::BTreeSet;

use crate::metadata::Tier;
use crate::tier::{DropCause, Ledger, ObjectEntry};

const CHECKED_OBJECTS_MAX: usize = 64;

/// Checks the ledger that follows `base`, and the names that may be its garbage.
pub(super) fn check_succession(base: &Ledger, tier: &Tier, next: &Ledger, garbage: &[String]) {
    let manifest = &next.manifest;
    let start = manifest.start;
    assert!(start >= tier.start, "a manifest must not start below the log start offset");
    assert!(
        manifest.objects.first().is_none_or(|first| first.next > start),
        "a manifest must not list an object below its start offset"
    );
    assert!(
        manifest.epochs.get(1).is_none_or(|second| second.start > start),
        "a manifest must not list a leader epoch that ends below its start offset"
    );
    assert_eq!(
        next.annex.divergences, base.annex.divergences,
        "a revision must keep all recorded divergences"
    );
    if base.manifest.objects.len() + base.annex.dropped.len() > CHECKED_OBJECTS_MAX {
        return;
    }

    let kept: BTreeSet<_> = all_objects(next).map(|object| object.id).collect();
    for object in all_objects(base).filter(|object| manifest.owns(object) && !kept.contains(&object.id)) {
        let id = object.id.to_string();
        assert!(
            garbage.iter().any(|name| name.contains(&id)),
            "an object must be listed, await deletion, or be garbage: {id}"
        );
    }

    let is_continued = tier.manifest == Some(base.manifest.id);
    let mut waiting = BTreeSet::new();
    for dropped in next.annex.dropped.iter().filter(|dropped| dropped.fork().is_none()) {
        let object = &dropped.object;
        assert!(waiting.insert(object.id), "an object must not await deletion twice: {dropped:?}");
        assert!(manifest.owns(object), "only an owned object awaits its deletion: {dropped:?}");
        assert!(!manifest.lists(object), "no listed object awaits its deletion: {dropped:?}");
        if base.annex.dropped.iter().all(|earlier| earlier.object.id != object.id) {
            assert_eq!(
                dropped.cause == DropCause::Replaced,
                is_continued && start < object.next,
                "an object counts as replaced exactly if the log keeps its offsets: {dropped:?}"
            );
        }
    }
}

fn all_objects(ledger: &Ledger) -> impl Iterator<Item = &ObjectEntry> {
    ledger.annex.dropped.iter().map(|dropped| &dropped.object).chain(&ledger.manifest.objects)
}
