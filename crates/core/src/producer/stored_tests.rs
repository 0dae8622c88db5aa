//! Compares the states of manifests with a replay of the log, and checks what other clusters make of them.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_protocol::batch::{Batch, BatchOptions, CLIENT_BUFFER_MAX, EndMarker, Record, build_batch};
use norn_protocol::compression::Compression;
use norn_protocol::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use proptest::prelude::*;
use uuid::Uuid;

use super::stored::PRODUCERS_MAX;
use super::{Digests, ProducerTable, Rewind, StoredProducers, Trust, Verdict};
use crate::Millis;
use crate::metadata::{TierOwner, TierStore};
use crate::tier::{FencingToken, OwnerEpoch};

const NOW: Millis = Millis(1_000);
/// The producers from this id on are transactional.
const FIRST_TRANSACTIONAL: i64 = 3;

fn record(timestamp: i64, value: &'static str) -> Record {
    Record { timestamp, value: Some(Bytes::from(value)), ..Record::default() }
}

fn batch(producer: i64, epoch: i16, sequence: i32, records: &[Record]) -> Batch {
    let options = BatchOptions {
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(epoch),
        base_sequence: Sequence(sequence),
        transactional: producer >= FIRST_TRANSACTIONAL,
        ..BatchOptions::default()
    };
    Batch::split_all(build_batch(records, options).unwrap()).unwrap().remove(0)
}

fn end_of(log: &[Batch]) -> Offset {
    log.last().map_or(Offset::ZERO, |last| last.header.next_offset())
}

/// Appends with a log append time, which changes the batch's CRC.
fn append(log: &mut Vec<Batch>, batch: &Batch) {
    let patched = batch.patched(end_of(log), LeaderEpoch(0), Some(NOW.0)).concat();
    log.extend(Batch::split_all(patched.into()).unwrap());
}

/// Logs of five producers, with markers and new epochs.
fn logs() -> impl Strategy<Value = Vec<Batch>> {
    prop::collection::vec((0..5_i64, 0..12_u8, 1..4_usize), 0..100).prop_map(|steps| {
        let mut log = vec![];
        let mut producers = BTreeMap::<i64, (i16, i32)>::new();
        for (id, kind, count) in steps {
            let (epoch, sequence) = producers.entry(id).or_default();
            if kind == 0 || kind == 4 {
                *epoch += 1;
                *sequence = 0;
            }
            if kind < 3 && id >= FIRST_TRANSACTIONAL {
                let marker = EndMarker {
                    producer_id: ProducerId(id),
                    producer_epoch: ProducerEpoch(*epoch),
                    is_commit: kind == 1,
                    coordinator_epoch: LeaderEpoch(0),
                };
                append(&mut log, &marker.batch(0));
            } else {
                append(&mut log, &batch(id, *epoch, *sequence, &vec![Record::default(); count]));
                *sequence += count as i32;
            }
        }
        log
    })
}

fn replay(log: &[Batch]) -> ProducerTable {
    let mut table = ProducerTable::new();
    for batch in log {
        match EndMarker::of_batch(&batch.header, &batch.bytes) {
            Some(marker) => table.record_marker(&batch.header, &marker, NOW),
            None => table.record(&batch.header, NOW),
        }
    }
    table
}

fn states(log: &[Batch]) -> ProducerTable {
    replay(log).before(end_of(log))
}

/// Up to three batches, of which the first contains `offset`.
fn read(log: &[Batch], offset: Offset) -> Bytes {
    let batches = log.iter().skip_while(|batch| batch.header.next_offset() <= offset).take(3);
    batches.flat_map(|batch| batch.bytes.to_vec()).collect()
}

/// The states after `count` batches, from those after `base_count` and at most `reads_max` reads.
fn rewind(log: &[Batch], base_count: usize, count: usize, reads_max: usize) -> ProducerTable {
    let mut rewind =
        Rewind::new(states(log), states(&log[..base_count]), Offset::ZERO, end_of(&log[..count]));
    for _ in 0..reads_max {
        let Some(offset) = rewind.next_offset() else { break };
        assert!(offset >= end_of(&log[..base_count]), "the base covers {offset}");
        rewind.push(&read(log, offset));
    }
    rewind.finish()
}

fn digests(batch: &Batch) -> Digests {
    Digests::of(batch, CLIENT_BUFFER_MAX).unwrap()
}

/// Checks a batch as a partition does after the Produce handler.
fn check(table: &ProducerTable, batch: &Batch, log: &[Batch]) -> Verdict {
    let needed = table.foreign().may_contain(&batch.header).then(|| digests(batch));
    table.check_batch(&batch.header, needed, end_of(log))
}

fn stored(log: &[Batch]) -> StoredProducers {
    stored_with(log, |batch| digests(batch).plain)
}

fn stored_with(log: &[Batch], digest_of: fn(&Batch) -> u32) -> StoredProducers {
    let mut stored = StoredProducers::default().followed_by(states(log), OwnerEpoch::new(1, 1));
    for offset in stored.without_digest(Offset::ZERO) {
        let batch = Batch::split_all(read(log, offset)).unwrap().remove(0);
        stored.add_digest(&batch.header, digest_of(&batch));
    }
    assert_eq!(StoredProducers::decode(&stored.encode()), Ok(stored.clone()));
    stored
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn rewound_states_equal_a_replay_up_to_their_end(log in logs(), end: usize, base: usize) {
        let count = end % (log.len() + 1);
        prop_assert_eq!(rewind(&log, base % (count + 1), count, log.len() + 1), states(&log[..count]));
    }

    #[test]
    fn an_incomplete_search_keeps_all_possible_retries_and_invents_no_sequence(log in logs(), end: usize, reads in 0..8_usize) {
        let count = end % (log.len() + 1);
        let rewound = rewind(&log, count / 3, count, reads);
        let exact = states(&log[..count]);
        for (id, entry) in rewound.producers.iter().filter(|(_, entry)| !entry.has_no_sequence()) {
            prop_assert_eq!(entry.epoch, exact.producers[id].epoch);
            prop_assert_eq!(entry.next_sequence(), exact.producers[id].next_sequence());
        }
        for (id, entry) in states(&log).before(exact.end()).producers {
            prop_assert!(entry.batches.iter().all(|span| rewound.producers[&id].batches.contains(span)));
        }
    }

    #[test]
    fn a_log_that_inherits_late_gets_the_states_of_the_whole_log(log in logs(), start: usize) {
        let (tiered, local) = log.split_at(start % (log.len() + 1));
        let mut table = replay(local);
        table.set_unknown_below(Some(end_of(tiered)));
        let mut restarted = ProducerTable::decode(&table.encode()).unwrap();
        prop_assert_eq!(restarted.before(end_of(&log)).unknown_below(), Some(end_of(tiered)));

        restarted.inherit(&stored(tiered).table(Trust::All));
        prop_assert_eq!(restarted.before(end_of(&log)), states(&log));
        prop_assert_eq!(restarted.transactions(), table.transactions());
    }
}

#[test]
fn a_busy_producer_costs_a_few_reads_and_an_idle_one_none() {
    let mut log = vec![];
    append(&mut log, &batch(0, 0, 0, &[Record::default()]));
    for sequence in 0..300 {
        append(&mut log, &batch(1, 0, sequence, &[Record::default()]));
    }
    assert_eq!(rewind(&log, 0, 200, 6), states(&log[..200]));
    assert_eq!(
        Rewind::new(states(&log), ProducerTable::new(), Offset::ZERO, end_of(&log)).next_offset(),
        None
    );
}

#[test]
fn a_restored_state_matches_only_the_very_same_batch() {
    let original = batch(0, 2, 0, &[record(5, "old")]);
    let transactional = batch(FIRST_TRANSACTIONAL, 0, 0, &[record(5, "aborted")]);
    let mut log = vec![];
    append(&mut log, &original);
    append(&mut log, &transactional);
    let recovered = stored(&log).table(Trust::NonTransactional);
    assert_eq!(recovered.ids().collect::<Vec<_>>(), [ProducerId(0)]);

    let twice = stored(&log).restored(NOW, 10).restored(NOW, 10);
    let mut table = StoredProducers::decode(&twice.encode()).unwrap().table(Trust::All);
    let duplicate = Verdict::Duplicate { first: Offset(0), last: Offset(0), timestamp: NOW };
    assert_eq!(check(&table, &original, &log), duplicate);
    for new in [
        batch(0, 2, 0, &[record(5, "new")]),
        batch(0, 2, 0, &[record(6, "old")]),
        batch(0, 0, 0, &[record(5, "old")]),
        batch(0, 2, 9, &[record(5, "old")]),
        transactional,
    ] {
        assert_eq!(check(&table, &new, &log), Verdict::New);
    }

    table.expire(Millis(NOW.0 + 10), 10);
    assert_eq!(check(&table, &original, &log), Verdict::New);
}

#[test]
fn a_retry_is_recognised_in_every_codec_and_by_the_digest_of_the_previous_release() {
    let compressed = |compression, value| {
        let options = BatchOptions {
            compression,
            producer_id: ProducerId(0),
            producer_epoch: ProducerEpoch(0),
            base_sequence: Sequence(0),
            ..BatchOptions::default()
        };
        Batch::split_all(build_batch(&[record(5, value)], options).unwrap()).unwrap().remove(0)
    };
    let duplicate = Verdict::Duplicate { first: Offset(0), last: Offset(0), timestamp: NOW };
    for stored_as in Compression::ALL {
        let original = compressed(stored_as, "old");
        let mut log = vec![];
        append(&mut log, &original);
        let table = stored(&log).table(Trust::Nobody);
        for sent_as in Compression::ALL {
            assert_eq!(check(&table, &compressed(sent_as, "old"), &log), duplicate);
            assert_eq!(check(&table, &compressed(sent_as, "new"), &log), Verdict::New);
        }
        assert!(matches!(table.check_batch(&original.header, None, end_of(&log)), Verdict::Rejected(_)));

        let former = stored_with(&log, |batch| digests(batch).compressed).table(Trust::Nobody);
        assert_eq!(check(&former, &original, &log), duplicate);
    }
}

#[test]
fn a_cluster_with_old_metadata_distrusts_the_ids_of_other_writers() {
    let stored = stored(&[]);
    for (is_superseded, is_inherited, has_yielded, nonce, trust) in [
        (false, false, false, 2, Trust::All),
        (true, false, false, 1, Trust::NonTransactional),
        (true, false, false, 2, Trust::Nobody),
        (true, false, true, 1, Trust::Nobody),
        (false, true, true, 2, Trust::Nobody),
        (false, true, true, 1, Trust::All),
    ] {
        let store = TierStore {
            id: Uuid::nil(),
            fencing_token: FencingToken::default(),
            is_superseded,
            is_inherited,
        };
        let owner = TierOwner { epoch: OwnerEpoch::new(1, nonce), has_yielded };
        assert_eq!(stored.trust(&store, &owner), trust, "{store:?} {owner:?}");
    }
}

#[test]
fn a_manifest_keeps_the_producers_that_wrote_last() {
    let mut header = batch(0, 0, 0, &[Record::default()]).header;
    let mut table = ProducerTable::new();
    for id in (0..PRODUCERS_MAX as i64 + 3).rev() {
        header.producer_id = ProducerId(id);
        header.base_offset = table.end();
        table.record(&header, NOW);
    }
    let kept = StoredProducers::default().followed_by(table, OwnerEpoch::default()).table(Trust::All);
    assert!(kept.ids().eq((0..PRODUCERS_MAX as i64).map(ProducerId)));
}
