//! The order of evictions, with readers that are quick, slow or gone.

use std::sync::Arc;

use norn_env::clock;
use proptest::prelude::*;

use super::*;
use crate::{
    partition::ReadySet,
    remote::{OpenRequest, queue::ChunkQueue},
};

const SOURCE: Source = Source { topic_id: TopicId::NONE, partition: 0, epoch: LeaderEpoch(0), generation: 0 };
const MANIFEST: ObjectId = ObjectId { sequence: 1, epoch: LeaderEpoch(0), nonce: 0 };

/// A request without a session that has been answered.
fn answered() -> Waiter {
    Waiter::new(&Arc::default(), 0)
}

fn begin(table: &mut Table<()>, first: i64, next: i64) -> Key {
    let key = Key { source: SOURCE, kind: Kind::Chunk, first: Offset(first), next: Offset(next) };
    table.begin(key, key.first, 1);
    key
}

#[test]
fn spent_chunks_are_evicted_first_and_a_new_one_only_once_it_is_abandoned() {
    let mut table = Table::new(4);
    let now = clock::now();
    let ready = Arc::new(ReadySet::default());
    let [awaited, ahead, spent, loading] = [0, 1, 2, 3].map(|first| begin(&mut table, first, first + 1));
    table.watch(awaited, Waiter::new(&ready, 7), now);
    for key in [awaited, ahead, spent] {
        table.loaded(key, (), 1, now);
    }
    table.spend(spent, now);
    assert_eq!((ready.take(), table.needed_bytes()), (BTreeSet::from([7]), 3));
    for key in [spent, ahead] {
        assert!(table.evict(now) && !table.entries.contains_key(&key));
    }
    assert!(!table.evict(now) && table.evict(now + OFFERED_FOR));
    assert_eq!(table.expire(now + IDLE_MAX), None);
    assert_eq!(table.entries.into_keys().collect::<Vec<_>>(), [loading]);
}

#[test]
fn a_chunk_whose_reader_has_left_is_protected_from_its_last_request_on() {
    let mut table = Table::new(4);
    let now = clock::now();
    let ready = Arc::new(ReadySet::default());
    let [awaited, left] = [0, 1].map(|first| begin(&mut table, first, first + 1));
    table.watch(awaited, Waiter::new(&ready, 0), now);
    table.watch(left, answered(), now);
    let loaded_at = now + OFFERED_FOR / 2;
    for key in [awaited, left] {
        table.loaded(key, (), 1, loaded_at);
    }
    assert!(!table.evict(loaded_at));
    while table.evict(now + OFFERED_FOR) {}
    assert_eq!(table.entries.into_keys().collect::<Vec<_>>(), [awaited]);
}

/// Loads a chunk for a request that has been answered by then.
fn load_unread(table: &mut Table<()>, first: i64, now: Instant) -> History {
    let key = begin(table, first, first + 1);
    table.watch(key, answered(), now);
    assert!(table.reserve(key, now));
    table.loaded(key, (), 1, now)
}

#[test]
fn a_chunk_is_protected_for_long_only_once_it_is_requested_again() {
    let mut table = Table::new(4);
    let now = clock::now();
    let soon = now + Duration::from_millis(200);
    assert!(!load_unread(&mut table, 0, now).was_evicted_unread);
    assert!(table.evict(soon));
    let failing = begin(&mut table, 0, 1);
    table.watch(failing, answered(), soon);
    table.failed(failing, None, MANIFEST, soon);
    assert!(load_unread(&mut table, 0, soon).was_evicted_unread);
    assert!(!table.evict(now + PROTECTED_FOR) && table.evict(soon + PROTECTED_FOR));
}

#[test]
fn a_manifest_or_a_footer_is_protected_for_long_at_once() {
    let mut table = Table::new(4);
    let now = clock::now();
    for kind in [Kind::Manifest, Kind::Footer] {
        let key = Key { source: SOURCE, kind, first: Offset(0), next: Offset(1) };
        table.begin(key, key.first, 1);
        table.watch(key, answered(), now);
        table.loaded(key, (), 1, now);
    }
    assert!(!table.evict(now + PROTECTED_FOR / 2));
}

#[test]
fn a_new_epoch_or_generation_drops_only_the_loaded_entries_of_its_own_partition() {
    for source in [Source { epoch: LeaderEpoch(1), ..SOURCE }, Source { generation: 1, ..SOURCE }] {
        let mut table = Table::new(4);
        load_unread(&mut table, 0, clock::now());
        let loading = begin(&mut table, 1, 2);
        let [other, new] =
            [Source { partition: 1, ..source }, source].map(|source| Key { source, ..loading });
        table.begin(other, other.first, 1);
        assert_eq!(table.needed_bytes(), 3);
        table.begin(new, new.first, 1);
        assert_eq!(table.entries.into_keys().collect::<Vec<_>>(), [loading, new, other]);
    }
}

/// Evicts a chunk unread, and queues it for the next request of its reader.
fn ask_again(table: &mut Table<()>, queue: &mut ChunkQueue<Key>, first: i64, now: Instant) -> Key {
    assert!(table.evict(now) && table.key_at(SOURCE, Kind::Chunk, Offset(first)).is_none());
    let key = begin(table, first, first + 1);
    table.watch(key, answered(), now);
    queue.push(Some(key), key);
    key
}

/// Completes all loads that may start. Returns their offsets.
fn drain(table: &mut Table<()>, queue: &mut ChunkQueue<Key>, now: Instant) -> Vec<i64> {
    let mut offsets = vec![];
    while queue.select(table, now).is_some() {
        let key = queue.pop().unwrap();
        table.loaded(key, (), 1, now);
        offsets.push(key.first.0);
    }
    offsets
}

/// Slow readers have reserved half of the cache for the chunks 0 and 1. Returns the key of chunk 2, which waits.
fn reserve_half(table: &mut Table<()>, queue: &mut ChunkQueue<Key>, began: Instant) -> Key {
    let [.., last] = [0, 1, 2].map(|first| {
        load_unread(table, first, began);
        ask_again(table, queue, first, began + OFFERED_FOR)
    });
    assert_eq!(drain(table, queue, began + OFFERED_FOR), [0, 1]);
    last
}

#[test]
fn a_first_load_passes_the_slow_readers_that_wait_for_a_reservation() {
    let mut table = Table::new(4);
    let mut queue = ChunkQueue::new();
    let began = clock::now();
    reserve_half(&mut table, &mut queue, began);
    let fast = begin(&mut table, 9, 10);
    queue.push(Some(fast), fast);
    assert_eq!(drain(&mut table, &mut queue, began + OFFERED_FOR), [9]);
    assert_eq!(drain(&mut table, &mut queue, began + OFFERED_FOR + PROTECTED_FOR), [2]);
}

#[test]
fn a_waiting_request_gets_the_chunk_of_a_slow_reader_without_a_reservation_but_only_once() {
    let mut table = Table::new(4);
    let mut queue = ChunkQueue::new();
    let began = clock::now();
    let second = |count| began + Duration::from_secs(count);
    let key = reserve_half(&mut table, &mut queue, began);
    let session = Arc::new(ReadySet::default());
    table.watch(key, Waiter::new(&session, 0).during(&OpenRequest::default()), second(1));
    assert!(drain(&mut table, &mut queue, second(2)).is_empty());

    let request = OpenRequest::default();
    table.watch(key, Waiter::new(&session, 0).during(&request), second(2));
    assert_eq!(drain(&mut table, &mut queue, second(3)), [2]);

    ask_again(&mut table, &mut queue, 2, second(4));
    table.watch(key, Waiter::new(&session, 0).during(&request), second(4));
    assert!(drain(&mut table, &mut queue, second(5)).is_empty());
    assert_eq!(table.get(SOURCE, Kind::Chunk, Offset(0), second(6)), Lookup::Loaded(()));
    assert_eq!(drain(&mut table, &mut queue, second(6)), [2]);
}

#[test]
fn a_reader_that_never_waits_but_asks_often_needs_no_reservation() {
    let mut table = Table::new(4);
    let mut queue = ChunkQueue::new();
    let mut now = clock::now();
    let key = reserve_half(&mut table, &mut queue, now);
    now += Duration::from_secs(1);
    for _ in 0..5 {
        now += OFFERED_FOR / 2;
        table.watch(key, answered(), now);
    }
    assert_eq!(drain(&mut table, &mut queue, now), [2]);
}

#[test]
fn readers_of_a_replaced_object_ask_again_at_once_but_not_for_ever() {
    let mut table = Table::new(4);
    let now = clock::now();
    for _ in 0..2 {
        for _ in 0..REDIRECTS_MAX {
            let key = begin(&mut table, 0, 5);
            assert!(table.redirect(key, now).is_some());
            assert_eq!(table.get(SOURCE, Kind::Chunk, Offset(4), now), Lookup::Missing);
        }
        let key = begin(&mut table, 0, 5);
        assert!(table.redirect(key, now).is_none());
        table.failed(key, None, MANIFEST, now);
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(32))]

    /// No request waits for its load, as when other partitions have records. A tick is a tenth of a second.
    #[test]
    fn slow_readers_get_each_chunk_with_two_loads_however_long_the_queue_is(
        capacity in 1..6usize,
        pauses in prop::collection::vec(1..100u32, 1..40),
        ticks_per_load in 1..40u32,
    ) {
        const CHUNKS: i64 = 3;
        let mut table = Table::new(capacity as u64);
        let began = clock::now();
        let mut queue = ChunkQueue::new();
        let mut loads = BTreeMap::<Key, u32>::new();
        let mut left: Vec<_> = (0..pauses.len() as i64).map(|reader| reader * CHUNKS..(reader + 1) * CHUNKS).collect();
        for tick in 0..40_000 {
            if left.iter().all(|left| left.is_empty()) {
                break;
            }
            let now = began + Duration::from_millis(100) * tick;
            for (left, _) in left.iter_mut().zip(&pauses).filter(|(left, pause)| !left.is_empty() && tick % **pause == 0) {
                match table.get(SOURCE, Kind::Chunk, Offset(left.start), now) {
                    Lookup::Loaded(()) => left.start += 1,
                    Lookup::Loading(key) => table.watch(key, answered(), now),
                    _ => {
                        let key = begin(&mut table, left.start, left.start + 1);
                        table.watch(key, answered(), now);
                        queue.push(Some(key), key);
                    }
                }
            }
            let is_due = tick % ticks_per_load == 0 && queue.select(&mut table, now).is_some();
            prop_assert!(table.reserved_bytes <= (capacity as u64 / 2).max(1));
            if is_due && (table.entries.len() - queue.count() < capacity || table.evict(now)) {
                let key = queue.pop().unwrap();
                table.loaded(key, (), 1, now);
                *loads.entry(key).or_default() += 1;
            }
        }
        prop_assert!(left.iter().all(|left| left.is_empty()), "{left:?}");
        prop_assert!(loads.values().all(|count| *count <= 2), "{loads:?}");
    }
}

#[test]
fn only_the_same_invalid_bytes_again_and_again_are_corrupt() {
    let mut table = Table::new(4);
    let now = clock::now();
    let is_corrupt = [Some(1), Some(2), Some(2), None, Some(2), Some(2), Some(2)].map(|checksum| {
        let key = begin(&mut table, 0, 5);
        table.failed(key, checksum, MANIFEST, now);
        assert_eq!(table.get(SOURCE, Kind::Chunk, Offset(4), now + RETRY_PAUSE_MAX), Lookup::Missing);
        table.get(SOURCE, Kind::Chunk, Offset(4), now) == Lookup::Failed(ErrorCode::CorruptMessage, MANIFEST)
    });
    assert_eq!(is_corrupt, [false, false, false, false, false, false, true]);
}

#[test]
fn a_chunk_of_an_earlier_object_does_not_hide_a_new_one() {
    let mut table = Table::new(4);
    let now = clock::now();
    let earlier = begin(&mut table, 3, 5);
    let new = begin(&mut table, 0, 9);
    table.loaded(earlier, (), 1, now);
    assert_eq!(table.get(SOURCE, Kind::Chunk, Offset(1), now), Lookup::Loading(new));
    assert_eq!(table.get(SOURCE, Kind::Chunk, Offset(9), now), Lookup::Missing);
}
