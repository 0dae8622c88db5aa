//! Invariants that relate a manifest to its successor. Only debug builds check them.

use std::collections::BTreeSet;

use crate::metadata::Tier;
use crate::tier::{DropCause, Manifest, ObjectEntry};

const CHECKED_OBJECTS_MAX: usize = 64;

/// Checks the manifest that follows `base`, and the names that may be its garbage.
pub(super) fn check_succession(base: &Manifest, tier: &Tier, next: &Manifest, garbage: &[String]) {
    let start = next.start;
    assert!(start >= tier.start, "a manifest must not start below the log start offset");
    assert!(
        next.objects.first().is_none_or(|first| first.next > start),
        "a manifest must not list an object below its start offset"
    );
    assert!(
        next.epochs.get(1).is_none_or(|second| second.start > start),
        "a manifest must not list a leader epoch that ends below its start offset"
    );
    assert_eq!(
        next.extension.divergences, base.extension.divergences,
        "a revision must keep all recorded divergences"
    );
    if base.objects.len() + base.extension.dropped.len() > CHECKED_OBJECTS_MAX {
        return;
    }

    let kept: BTreeSet<_> = all_objects(next).map(|object| object.id).collect();
    for object in all_objects(base).filter(|object| next.owns(object) && !kept.contains(&object.id)) {
        let id = object.id.to_string();
        assert!(
            garbage.iter().any(|name| name.contains(&id)),
            "an object must be listed, await deletion, or be garbage: {id}"
        );
    }

    let is_continued = tier.manifest == Some(base.id);
    let mut waiting = BTreeSet::new();
    for dropped in next.extension.dropped.iter().filter(|dropped| dropped.fork().is_none()) {
        let object = &dropped.object;
        assert!(waiting.insert(object.id), "an object must not await deletion twice: {dropped:?}");
        assert!(next.owns(object), "only an owned object awaits its deletion: {dropped:?}");
        assert!(!next.lists(object), "no listed object awaits its deletion: {dropped:?}");
        if base.extension.dropped.iter().all(|earlier| earlier.object.id != object.id) {
            assert_eq!(
                dropped.cause == DropCause::Replaced,
                is_continued && start < object.next,
                "an object counts as replaced exactly if the log keeps its offsets: {dropped:?}"
            );
        }
    }
}

fn all_objects(manifest: &Manifest) -> impl Iterator<Item = &ObjectEntry> {
    manifest.extension.dropped.iter().map(|dropped| &dropped.object).chain(&manifest.objects)
}
