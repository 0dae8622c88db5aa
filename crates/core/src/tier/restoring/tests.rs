//! The settings and the manifests of restored topics.

use std::{collections::BTreeSet, ops::Range};

use norn_protocol::types::{Offset, TopicId};
use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::{
    metadata::{ConfigLayers, ConfigMap, TIERED_SETTING},
    tier::{
        DropCause, Dropped, Manifest, ObjectEntry, ObjectId, Prefix,
        api::{Restore, Source},
        revision_tests::entry,
    },
};

fn prefix(cluster: &str) -> Prefix {
    Prefix { cluster: cluster.into(), topic_id: TopicId::NONE, partition: 0 }
}

fn object(offsets: Range<i64>) -> ObjectEntry {
    let id = ObjectId { sequence: offsets.end as u64, nonce: offsets.start as u64, ..ObjectId::default() };
    ObjectEntry { bytes: 1, max_timestamp: 1, ..entry(id, offsets) }
}

/// The manifest of the old cluster, with an object between each two of these offsets.
fn old(bounds: &[i64]) -> Manifest {
    let mut manifest = Manifest::new(prefix("old"), Offset(bounds[0]));
    for &[first, next] in bounds.array_windows() {
        manifest.add(object(first..next), &[]);
    }
    manifest
}

fn names(manifest: &Manifest) -> BTreeSet<String> {
    let dropped = manifest.extension.dropped.iter().map(|dropped| &dropped.object);
    manifest.objects.iter().chain(dropped).map(|object| manifest.name_of(object)).collect()
}

fn is_gapless(manifest: &Manifest) -> bool {
    (manifest.start.0..manifest.end.0).all(|offset| manifest.object_at(Offset(offset)).is_some())
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn deleted_objects_come_back_without_a_gap_or_an_overlap(
        deleted in prop::collection::vec((0..30_i64, 1..10_i64), 0..6),
    ) {
        let mut source = old(&[25, 40]);
        source.extension.deleted_ms = Some(1);
        for (first, len) in &deleted {
            source.extension.dropped.push(Dropped::new(object(*first..first + len), 0, DropCause::Deleted));
        }
        let mut manifest = source.restored(prefix("new"), true);
        prop_assert_eq!(manifest.extension.deleted_ms, None);

        let mut objects = vec![];
        for Revival { offsets, object: found } in manifest.revivals() {
            let whole = found.filter(|found| found.next == offsets.end);
            let is_stored = deleted.iter().any(|(first, len)| *first < offsets.end.0 && offsets.start.0 < first + len);
            prop_assert_eq!(found.is_some(), is_stored);
            objects.push(whole.unwrap_or_else(|| object(offsets.start.0..offsets.end.0)));
        }
        manifest.revive(objects);

        let lowest = deleted.iter().fold(25, |lowest: i64, (first, _)| lowest.min(*first));
        prop_assert_eq!(manifest.start, Offset(lowest));
        prop_assert!(is_gapless(&manifest) && names(&manifest).is_superset(&names(&source)));
        prop_assert!(manifest.extension.dropped.iter().all(|dropped| !manifest.objects.contains(&dropped.object)));
        prop_assert_eq!(Manifest::decode(&manifest.encode()), Ok(manifest));
    }

    #[test]
    fn a_later_take_over_lists_all_objects_of_its_source_or_takes_none(
        kept in prop::sample::subsequence(vec![0_i64, 10, 20], 1..=3),
        end in prop::sample::select(vec![30_i64, 35]),
        start in 0..50_i64,
    ) {
        let mut drill = old(&[0, 10, 20, 30]).restored(prefix("new"), false);
        drill.add(object(30..50), &[]);
        drill.trim(Offset(start));
        // The source has trimmed, merged, and perhaps appended since.
        let source = old(&[kept, vec![end]].concat());

        match drill.taking_over(&source, 0) {
            LateTakeOver::Owns(next) => {
                prop_assert_eq!(end, 30);
                prop_assert!(is_gapless(&next) && next.origins[0].is_owned);
                prop_assert!(names(&next).is_superset(&names(&source)));
                for entry in source.objects_from(Offset(start)) {
                    prop_assert_eq!(next.object_at(entry.first).map(|found| found.id), Some(entry.id));
                }
                prop_assert_eq!(Manifest::decode(&next.encode()), Ok(*next));
            }
            LateTakeOver::Leaves => prop_assert!(start >= end),
            LateTakeOver::Diverged => prop_assert_eq!(end, 35),
        }
    }
}

fn map(pairs: &[(&str, &str)]) -> ConfigMap {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// The settings of a topic with one replica, which had these defaults and is restored by a broker with this file.
fn fitted(defaults: &[(&str, &str)], file: &[(&str, &str)], is_home: bool) -> ConfigMap {
    let mut manifest = old(&[0, 1]);
    manifest.replication_factor = 1;
    manifest.extension.defaults = map(defaults);
    manifest.extension.store = (!defaults.is_empty()).then_some(Uuid::from_u128(1));
    let mut scan = TopicScan::default();
    scan.add(&manifest);

    let source = Source { cluster: "old".to_owned(), topic_id: TopicId::NONE };
    let requested = Restore::new(source, "t".to_owned());
    let none = &ConfigMap::new();
    let here = ConfigLayers { topic: none, broker: none, cluster: none, file: &map(file) };
    scan.fit(&requested, &here, is_home, 0);
    assert_eq!(scan.check(&here, 0), Ok(false));
    assert!(scan.topic.configs.remove(TIERED_SETTING).is_some());
    scan.topic.configs
}

#[test]
fn former_defaults_become_settings_and_the_new_retention_limits_only_the_disks() {
    let defaults =
        [("retention.ms", "900"), ("retention.bytes", "-1"), ("min.insync.replicas", "2"), ("x", "1")];
    let file = [("log.retention.ms", "5"), ("log.message.timestamp.after.max.ms", "7")];
    let expected = [
        ("retention.ms", "900"),
        ("retention.bytes", "-1"),
        ("local.retention.ms", "5"),
        ("min.insync.replicas", "1"),
        ("message.timestamp.after.max.ms", "3600000"),
    ];
    assert_eq!(fitted(&defaults, &file, false), map(&expected));
}

#[test]
fn unknown_defaults_lift_the_retention() {
    let expected = [("retention.ms", "-1"), ("retention.bytes", "-1"), ("local.retention.ms", "5")];
    assert_eq!(fitted(&[], &[("log.retention.ms", "5")], false), map(&expected));
}

#[test]
fn in_its_own_cluster_a_topic_inherits_the_defaults_that_have_not_changed() {
    let defaults = [("retention.ms", "900"), ("retention.bytes", "77")];
    assert_eq!(fitted(&defaults, &[("log.retention.ms", "900")], true), map(&[("retention.bytes", "77")]));
}
