//! The rules for uploads, merges, proofs and repairs.

use std::time::{Duration, Instant};

use bytes::Bytes;
use norn_protocol::{
    batch::{BatchIter, empty_batch},
    types::{LeaderEpoch, Offset},
};
use proptest::{prelude::*, sample::Index};

use super::{
    revision_tests::{entry, id, prefix},
    *,
};
use crate::{metadata::Tier, producer::Aborted};

const DAY_MS: i64 = 86_400_000;
const OBJECT_BYTES: u64 = 32 << 20;
const BATCHES: i64 = 6;

#[allow(clippy::disallowed_methods, reason = "some instant to count from")]
fn origin() -> Instant {
    Instant::now()
}

fn append(manifest: &mut Manifest, bytes: u64, max_timestamp: i64) {
    let first = manifest.end.0;
    manifest.add(ObjectEntry { bytes, max_timestamp, ..entry(id(first as u64), first..first + 1) }, &[]);
}

/// Merges until nothing is due. Returns the bytes that this has written.
fn merge_all(manifest: &mut Manifest, retention: Retention, now_ms: i64) -> u64 {
    let limits = MergeLimits::new(OBJECT_BYTES, retention);
    let mut written = 0;
    loop {
        let Some(sources) = limits.plan(manifest, &Tier::of(manifest), |_| false, now_ms).pop() else {
            return written;
        };
        let merged = ObjectEntry {
            first: sources[0].first,
            bytes: sources.iter().map(|object| object.bytes).sum(),
            ..sources[sources.len() - 1]
        };
        manifest.objects.retain(|object| object.next <= merged.first || merged.next <= object.first);
        manifest.objects.push(merged);
        manifest.objects.sort_by_key(|object| object.first);
        written += merged.bytes;
    }
}

fn batch_at(offset: i64, epoch: i32) -> Bytes {
    empty_batch(Offset(offset), Offset(offset + 1), LeaderEpoch(epoch)).bytes
}

/// An object with two batches in each chunk, and its manifest.
fn stored() -> (Vec<u8>, Manifest) {
    let mut builder = ObjectBuilder::new(Offset::ZERO, 2 * batch_at(0, 0).len() as u64);
    for offset in 0..BATCHES {
        builder.push(batch_at(offset, 0)).unwrap();
    }
    let object = builder.finish(id(1), &Aborted::default());
    let mut manifest = Manifest::new(prefix(), Offset::ZERO);
    manifest.add(object.entry, &object.epochs);
    (object.parts.concat(), manifest)
}

/// Checks that a salvage invents nothing, and returns its lost offsets.
fn salvaged(bytes: Vec<u8>, manifest: &Manifest) -> u64 {
    assert!(verify_chunks(&bytes, &manifest.objects[0]).is_err());
    let salvage = Salvage::of(&bytes.into(), &manifest.objects[0], manifest);
    let (object, lost) = salvage.object(Offset::ZERO..manifest.end, id(2), 1000);
    assert_eq!(object.entry.next, manifest.end);
    let bytes = object.parts.concat();
    verify_object(&bytes, &object.entry).unwrap();

    let mut saved = 0;
    for (header, batch) in BatchIter::new(&bytes[..object.entry.bytes as usize]).map(Result::unwrap) {
        assert_eq!(batch, &batch_at(header.base_offset.0, 0)[..]);
        saved += 1;
    }
    assert_eq!(lost + saved, BATCHES as u64);
    lost
}

proptest! {
    #![proptest_config(norn_test_size::config(100))]

    #[test]
    fn a_merged_object_has_at_most_a_tenth_of_the_retention(uploads in prop::collection::vec((1..100_u64, 0..20_i64), 0..60)) {
        let retention = Retention { ms: Some(2000), bytes: Some(8000) };
        let mut manifest = Manifest::new(prefix(), Offset::ZERO);
        let mut times = vec![];
        let mut now_ms = 0;
        for (bytes, pause_ms) in uploads {
            now_ms += pause_ms;
            times.push(now_ms);
            append(&mut manifest, bytes, now_ms);
            merge_all(&mut manifest, retention, now_ms);
        }
        for object in &manifest.objects {
            prop_assert!(object.bytes <= 800 && object.max_timestamp - times[object.first.0 as usize] < 200);
        }
    }

    #[test]
    fn any_flipped_bit_fails_the_proof_and_costs_at_most_its_chunk(at in any::<Index>(), bit in 0..8_u8) {
        let (mut bytes, manifest) = stored();
        prop_assert!(verify_chunks(&bytes, &manifest.objects[0]).is_ok());
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << bit;
        prop_assert!(salvaged(bytes, &manifest) <= 2);
    }

    #[test]
    fn a_shortened_object_fails_the_proof_and_keeps_its_whole_batches(len in any::<Index>()) {
        let (mut bytes, manifest) = stored();
        bytes.truncate(len.index(bytes.len()));
        let whole = (bytes.len() / batch_at(0, 0).len()) as u64;
        prop_assert_eq!(salvaged(bytes, &manifest), (BATCHES as u64).saturating_sub(whole));
    }

    #[test]
    fn a_bisection_finds_all_epochs_in_few_objects(changes in prop::collection::btree_set(1..1000_i64, 0..4)) {
        let mut search = EpochSearch::new(1000);
        let mut reads = 0;
        while let Some(index) = search.take_next() {
            let offset = index as i64;
            let epoch = changes.range(..=offset).count() as i32;
            search.add(index, &entry(id(0), offset..offset + 1), &batch_at(offset, epoch));
            reads += 1;
        }
        prop_assert!(reads <= 2 + 10 * changes.len());
        let starts: Vec<_> = search.finish().iter().map(|epoch| epoch.start.0).collect();
        prop_assert_eq!(starts, [0].into_iter().chain(changes).collect::<Vec<_>>());
    }
}

#[test]
fn a_slow_partition_ends_with_one_object_a_day_and_rewrites_little() {
    for is_backlog in [false, true] {
        let mut manifest = Manifest::new(prefix(), Offset::ZERO);
        let mut written = 0;
        for number in 0..=5 * 96 {
            append(&mut manifest, 100, number * DAY_MS / 96);
            if !is_backlog {
                written += merge_all(&mut manifest, Retention::default(), number * DAY_MS / 96);
            }
        }
        written += merge_all(&mut manifest, Retention::default(), 6 * DAY_MS);
        assert_eq!(manifest.objects.len(), 6);
        assert!(written <= manifest.bytes() * if is_backlog { 1 } else { 4 }, "{written}");
    }
}

#[test]
fn a_merge_needs_eight_intact_and_owned_objects_in_an_open_window() {
    let limits = MergeLimits::new(OBJECT_BYTES, Retention::default());
    let merges = |manifest: &Manifest, corrupt: u64| {
        limits.plan(manifest, &Tier::of(manifest), |other| other == id(corrupt), 0).len()
    };
    let mut manifest = Manifest::new(prefix(), Offset::ZERO);
    for _ in 0..8 {
        assert_eq!(merges(&manifest, 99), 0);
        append(&mut manifest, 100, 0);
    }
    assert_eq!(merges(&manifest, 99), 1);
    assert_eq!(merges(&manifest, 3), 0);
    assert_eq!(merges(&manifest.moved_to(prefix(), false), 99), 0);
}

#[test]
fn a_footer_describes_its_object() {
    let (bytes, manifest) = stored();
    let object = manifest.objects[0];
    assert_eq!(
        ObjectEntry::of_footer(&bytes[object.bytes as usize..], object.id, object.bytes, 0),
        Ok(object)
    );
}

#[test]
fn a_proof_spares_only_large_new_objects_and_ends_before_a_suspect() {
    let now = origin();
    let mut manifest = Manifest::new(prefix(), Offset::ZERO);
    let mut proofs = Proofs::default();
    for (index, bytes) in [100, OBJECT_BYTES, 100].into_iter().enumerate() {
        append(&mut manifest, bytes, 0);
        proofs.put(&manifest.objects[index], now);
    }
    assert!(!proofs.is_footer_enough(id(0), now) && proofs.is_footer_enough(id(1), now));
    assert!(!proofs.is_footer_enough(id(1), now + Duration::from_secs(600)));

    assert_eq!(proofs.plan(&manifest, Offset(1)..Offset(3), now), (&manifest.objects[1..], Offset(3)));
    proofs.suspect(id(2));
    assert_eq!(proofs.plan(&manifest, Offset(1)..Offset(3), now), (&manifest.objects[1..2], Offset(2)));
}

#[test]
fn only_inherited_records_wait_from_their_timestamp_on() {
    let now = origin();
    let due_after =
        |timer: &UploadTimer| (0..=10_u64).find(|seconds| timer.is_due(now + Duration::from_secs(*seconds)));
    let mut timer = UploadTimer::new(Duration::from_secs(10));
    assert!(timer.is_inherited(Offset(0), Offset(5)) && !timer.is_inherited(Offset(5), Offset(9)));
    for (timestamp, seconds) in [(96_000, 6), (0, 0), (-1, 0), (i64::MAX, 0)] {
        timer.resume(timestamp, 100_000, now);
        assert_eq!(due_after(&timer), Some(seconds));
    }
    timer.stop();
    assert_eq!(due_after(&timer), None);
    timer.start(now);
    assert_eq!(due_after(&timer), Some(10));
}

#[test]
fn most_puts_over_a_slow_link_succeed_and_a_fast_one_gets_full_objects_again() {
    let mut size = PutSize::new(OBJECT_BYTES);
    let mut timeouts = 0;
    for link in [1 << 20, u64::MAX] {
        for _ in 0..100 {
            if size.bytes() > link {
                timeouts += 1;
                size.timed_out(size.bytes());
            } else {
                size.succeeded();
            }
        }
    }
    assert!(timeouts < 16, "{timeouts}");
    assert_eq!(size.bytes(), OBJECT_BYTES);
}
