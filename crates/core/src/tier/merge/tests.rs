//! Compares what readers see before and after a merge, also if the sources disagree about transactions.

use std::collections::BTreeMap;

use norn_protocol::{
    batch::{BatchOptions, Record, build_batch, empty_batch},
    types::{LeaderEpoch, ProducerEpoch, ProducerId, TopicId},
};
use proptest::{prelude::*, sample::Index};

use super::*;
use crate::tier::{ObjectBuilder, Prefix};

const ID: ObjectId = ObjectId { sequence: 1000, epoch: LeaderEpoch(0), nonce: 0 };

type Stored = (ObjectEntry, Bytes);

/// One offset of a log. The numbers are producer ids.
#[derive(Clone, Copy, Debug)]
enum Step {
    Write(i64),
    Commit(i64),
    Abort(i64),
    Lost,
}

impl Step {
    fn batch(self, offset: Offset) -> Option<Bytes> {
        let timestamp = offset.0 * 7 % 11;
        let batch = match self {
            Step::Lost => return None,
            Step::Write(producer) => {
                let producer_id = ProducerId(producer);
                let options = BatchOptions { producer_id, transactional: true, ..BatchOptions::default() };
                let bytes = build_batch(&[Record { timestamp, ..Record::default() }], options).unwrap();
                Batch::split_all(bytes).unwrap().remove(0)
            }
            Step::Commit(producer) | Step::Abort(producer) => {
                let marker = EndMarker {
                    producer_id: ProducerId(producer),
                    producer_epoch: ProducerEpoch(0),
                    is_commit: matches!(self, Step::Commit(_)),
                    coordinator_epoch: LeaderEpoch(0),
                };
                marker.batch(timestamp)
            }
        };
        Some(batch.patched(offset, epoch_at(offset), None).concat().into())
    }
}

fn epoch_at(offset: Offset) -> LeaderEpoch {
    LeaderEpoch(offset.0 as i32 / 5)
}

/// The aborted transactions of a log. The last record of an unfinished one stands in for its marker, as before corrupt records.
fn aborted_in(log: &[Step]) -> Aborted {
    let mut open = BTreeMap::new();
    let mut ended: Vec<AbortedTransaction> = vec![];
    for (marker, step) in (0..).map(Offset).zip(log) {
        match *step {
            Step::Write(producer) => {
                let producer_id = ProducerId(producer);
                let begun =
                    AbortedTransaction { producer_id, first: marker, marker, last_stable: Offset::ZERO };
                open.entry(producer).or_insert(begun).marker = marker;
            }
            Step::Abort(producer) => {
                ended.extend(open.remove(&producer).map(|txn| AbortedTransaction { marker, ..txn }))
            }
            Step::Commit(producer) => {
                open.remove(&producer);
            }
            Step::Lost => {}
        }
    }
    ended.extend(open.into_values());
    ended.sort_by_key(|txn| txn.marker);
    let mut aborted = Aborted::default();
    for txn in ended {
        aborted.add(txn);
    }
    aborted
}

fn stored(built: BuiltObject) -> Stored {
    (built.entry, built.parts.concat().into())
}

/// The object that a leader with this log uploads.
fn object(log: &[Step], offsets: Range<usize>, chunk_bytes: u64) -> Stored {
    let id = ObjectId { sequence: offsets.start as u64, ..ID };
    let mut builder = ObjectBuilder::new(Offset(offsets.start as i64), chunk_bytes);
    for step in &log[offsets] {
        match step.batch(builder.next()) {
            Some(batch) => builder.push(batch).unwrap(),
            None => builder.skip_lost(builder.next().plus(1)),
        }
    }
    stored(builder.finish(id, &aborted_in(log)))
}

/// A chunk's batches, and its aborted transactions.
type ReadChunk = (Vec<Batch>, Aborted);

fn chunks_of(objects: &[Stored]) -> Vec<ReadChunk> {
    let mut chunks = vec![];
    for (entry, bytes) in objects {
        let footer = verify_object(bytes, entry).unwrap();
        let lists = Footer::aborted_by_chunk(&bytes[entry.bytes as usize..], entry).unwrap();
        for (chunk, aborted) in footer.chunks.iter().zip(lists) {
            let batches = bytes.slice(chunk.position as usize..chunk.range().end as usize);
            chunks.push((Batch::split_all(batches).unwrap(), aborted));
        }
    }
    chunks
}

#[derive(Debug, PartialEq)]
struct Seen {
    offset: Offset,
    timestamp: i64,
    batch: Bytes,
    is_skipped_by_consumer: bool,
    is_skipped_by_share_group: bool,
}

/// Reads these offsets with a response for each chunk. The consumer follows Kafka's `CompletedFetch`.
fn read(chunks: &[ReadChunk], offsets: Range<Offset>) -> Vec<Seen> {
    let mut seen = vec![];
    for (batches, aborted) in chunks {
        let mut announced: Vec<_> = aborted.overlapping(offsets.start, offsets.end).collect();
        let mut skipped: BTreeSet<ProducerId> = BTreeSet::new();
        let by_producer = aborted.by_producer();
        for Batch { header, bytes } in
            batches.iter().filter(|batch| offsets.contains(&batch.header.base_offset))
        {
            let offset = header.base_offset;
            skipped.extend(announced.extract_if(.., |txn| txn.first <= offset).map(|txn| txn.producer_id));
            if EndMarker::of_batch(header, bytes).is_some_and(|marker| !marker.is_commit) {
                skipped.remove(&header.producer_id);
            }
            seen.push(Seen {
                offset,
                timestamp: header.max_timestamp,
                batch: bytes.clone(),
                is_skipped_by_consumer: skipped.contains(&header.producer_id),
                is_skipped_by_share_group: by_producer.contains(header.producer_id, offset),
            });
        }
    }
    seen
}

fn footer_version(object: &Stored) -> u8 {
    let (entry, bytes) = object;
    bytes[entry.bytes as usize + 5]
}

fn steps(count: Range<usize>) -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (0..3_i64).prop_map(Step::Write),
        3 => (0..3_i64).prop_map(Step::Commit),
        3 => (0..3_i64).prop_map(Step::Abort),
        1 => Just(Step::Lost),
    ];
    prop::collection::vec(step, count)
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    /// The writer of a source may have had another future, which was lost, and may not have known the past.
    #[test]
    fn readers_see_the_same_from_each_offset_after_two_merges(
        plans in prop::collection::vec((steps(1..5), prop::option::weighted(0.3, steps(0..4)), prop::bool::weighted(0.2)), 2..8),
        source_chunk_bytes in 1..400_u64,
        chunk_bytes in 1..2000_u64,
        split in any::<Index>(),
        trimmed in 0..3_i64,
        truncated in 0..3_i64,
    ) {
        let log: Vec<_> = plans.iter().flat_map(|(own, ..)| own.clone()).collect();
        let mut sources = vec![];
        let mut first = 0;
        for (own, other_future, lacks_past) in &plans {
            let next = first + own.len();
            let mut known = [&log[..next], other_future.as_deref().unwrap_or(&log[next..])].concat();
            if *lacks_past {
                known[..first].fill(Step::Lost);
            }
            sources.push(object(&known, first..next, source_chunk_bytes));
            first = next;
        }

        let (older, newer) = sources.split_at(1 + split.index(sources.len()));
        let older_end = older.last().unwrap().0.next;
        let mut again = vec![stored(merge_objects(older, Offset::ZERO..older_end, ID, chunk_bytes).unwrap())];
        again.extend_from_slice(newer);
        let end = Offset((log.len() as i64 - truncated).max(1));
        let start = Offset(trimmed.min(end.0 - 1));
        let built = merge_objects(&again, start..end, ID, chunk_bytes).unwrap();

        let before = chunks_of(&sources);
        let after = chunks_of(&[stored(built.clone())]);
        for offset in (start.0..end.0).map(Offset) {
            prop_assert_eq!(read(&after, offset..end), read(&before, offset..end));
        }

        let all = read(&after, Offset::ZERO..Offset(i64::MAX));
        prop_assert!(all.iter().all(|seen| (start..end).contains(&seen.offset)));
        prop_assert_eq!(built.entry.first..built.entry.next, start..end);
        prop_assert_eq!(built.entry.max_timestamp, all.iter().map(|seen| seen.timestamp).max().unwrap_or(-1));
        let mut epochs: Vec<_> = all.iter().map(|seen| EpochStart { epoch: epoch_at(seen.offset), start: seen.offset }).collect();
        epochs.dedup_by_key(|begun| begun.epoch);
        prop_assert_eq!(built.epochs, epochs);
    }
}

#[test]
fn a_day_of_one_log_becomes_one_chunk_although_it_has_aborted_transactions() {
    let log = [Step::Write(0), Step::Write(1), Step::Abort(0), Step::Commit(1)].repeat(24);
    let sources: Vec<_> = (0..96).map(|first| object(&log, first..first + 1, 1000)).collect();
    let merged = stored(merge_objects(&sources, Offset(0)..Offset(96), ID, 1 << 20).unwrap());
    assert_eq!(footer_version(&merged), 1);
    assert_eq!(chunks_of(&[merged]).len(), 1);

    let (entry, bytes) = stored(merge_objects(&sources, Offset(0)..Offset(96), ID, 500).unwrap());
    assert!(verify_object(&bytes, &entry).unwrap().chunks.iter().all(|chunk| chunk.len <= 500));
}

#[test]
fn a_lost_abort_hides_no_later_record_of_its_producer() {
    let lost = [Step::Write(0), Step::Write(0), Step::Abort(0)];
    let restored = [Step::Write(0), Step::Write(0), Step::Commit(0)];
    let sources = [object(&lost, 0..1, 1000), object(&restored, 1..3, 1000)];
    let merged = stored(merge_objects(&sources, Offset(0)..Offset(3), ID, 1000).unwrap());
    assert_eq!(footer_version(&merged), 2);
    let seen = read(&chunks_of(&[merged]), Offset(0)..Offset(2));
    assert!(seen[0].is_skipped_by_consumer && !seen[1].is_skipped_by_consumer);
}

/// An object from `first` on, whose one batch has these offsets.
fn object_of_batch(first: i64, batch: Range<i64>) -> Stored {
    let mut builder = ObjectBuilder::new(Offset(first), 1000);
    builder.push(empty_batch(Offset(batch.start), Offset(batch.end), LeaderEpoch(0)).bytes).unwrap();
    let mut built = builder.finish(ObjectId { sequence: first as u64, ..ID }, &Aborted::default());
    built.entry.copied_ms = 100 + first;
    stored(built)
}

#[test]
fn a_merged_object_and_its_sources_may_begin_within_a_batch() {
    let sources = [object_of_batch(0, 0..5), object_of_batch(5, 3..9), object_of_batch(9, 9..10)];
    let (entry, bytes) = stored(merge_objects(&sources, Offset(2)..Offset(9), ID, 1000).unwrap());
    let chunks = verify_object(&bytes, &entry).unwrap().chunks;
    assert_eq!(chunks.iter().map(|chunk| chunk.first.0..chunk.next.0).collect::<Vec<_>>(), [2..5, 5..9]);
    assert_eq!(entry.copied_ms, 105);
}

#[test]
fn sources_must_be_valid_and_adjacent_and_have_the_offsets() {
    let merges = |sources: &[Stored], first, next| {
        merge_objects(sources, Offset(first)..Offset(next), ID, 1000).is_ok()
    };
    let mut sources = [object_of_batch(1, 1..5), object_of_batch(5, 5..9)];
    assert!(merges(&sources, 1, 9) && merges(&sources, 1, 5));
    for (first, next) in [(0, 9), (1, 10), (1, 7), (5, 5)] {
        assert!(!merges(&sources, first, next), "{first}..{next}");
    }
    assert!(!merges(&[], 1, 9));
    assert!(!merges(&[object_of_batch(1, 1..4), object_of_batch(5, 5..9)], 1, 9));

    let mut flipped = sources[1].1.to_vec();
    flipped[30] ^= 1;
    sources[1].1 = flipped.into();
    assert!(!merges(&sources, 1, 9));
}

#[test]
fn a_replacement_is_each_other_object_with_a_missing_offset() {
    let entry = |first, next| object_of_batch(first, first..next).0;
    let prefix = Prefix { cluster: "a".into(), topic_id: TopicId::NONE, partition: 0 };
    let mut manifest = Manifest::new(prefix, Offset(10));
    for first in [10, 20, 30] {
        manifest.add(entry(first, first + 10), &[]);
    }
    assert_eq!(manifest.replacement_of(&entry(15, 30)), [entry(10, 20), entry(20, 30)]);
    for unreplaced in [entry(0, 10), entry(20, 30), entry(40, 50)] {
        assert!(manifest.replacement_of(&unreplaced).is_empty());
    }
}
