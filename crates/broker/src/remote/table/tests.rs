//! The order of evictions, with readers that are quick, slow or gone.

use norn_env::clock;
use proptest::prelude::*;

use super::*;

const SOURCE: Source = Source { topic_id: TopicId::NONE, partition: 0, epoch: LeaderEpoch(0), generation: 0 };

fn begin(table: &mut Table<()>, first: i64, next: i64) -> Key {
    let key = Key { source: SOURCE, kind: Kind::Chunk, first: Offset(first), next: Offset(next) };
    table.begin(key, key.first, 1);
    key
}

#[test]
fn spent_chunks_are_evicted_first_and_a_new_one_only_once_it_is_abandoned() {
    let mut table = Table::new();
    let now = clock::now();
    let ready = Arc::new(ReadySet::default());
    let [awaited, ahead, spent, loading] = [0, 1, 2, 3].map(|first| begin(&mut table, first, first + 1));
    table.watch(awaited, &ready, 7, now);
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
    let mut table = Table::new();
    let now = clock::now();
    let ready = Arc::new(ReadySet::default());
    let [awaited, left] = [0, 1].map(|first| begin(&mut table, first, first + 1));
    table.watch(awaited, &ready, 0, now);
    table.watch(left, &Arc::default(), 0, now);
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
    table.watch(key, &Arc::default(), 0, now);
    table.loaded(key, (), 1, now)
}

#[test]
fn a_chunk_is_protected_for_long_only_once_it_is_asked_for_again() {
    let mut table = Table::new();
    let now = clock::now();
    let soon = now + Duration::from_millis(200);
    assert!(!load_unread(&mut table, 0, now).was_evicted_unread);
    assert!(table.evict(soon));
    let failing = begin(&mut table, 0, 1);
    table.watch(failing, &Arc::default(), 0, soon);
    table.failed(failing, None, soon);
    assert!(load_unread(&mut table, 0, soon).was_evicted_unread);
    assert!(!table.evict(now + PROTECTED_FOR) && table.evict(soon + PROTECTED_FOR));
}

#[test]
fn a_manifest_or_a_footer_is_protected_for_long_at_once() {
    let mut table = Table::new();
    let now = clock::now();
    for kind in [Kind::Manifest, Kind::Footer] {
        let key = Key { source: SOURCE, kind, first: Offset(0), next: Offset(1) };
        table.begin(key, key.first, 1);
        table.watch(key, &Arc::default(), 0, now);
        table.loaded(key, (), 1, now);
    }
    assert!(!table.evict(now + PROTECTED_FOR / 2));
}

#[test]
fn a_new_epoch_or_generation_drops_only_the_loaded_entries_of_its_own_partition() {
    for source in [Source { epoch: LeaderEpoch(1), ..SOURCE }, Source { generation: 1, ..SOURCE }] {
        let mut table = Table::new();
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

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    /// No request waits for its load, as when other partitions have records. A tick is a tenth of a second.
    #[test]
    fn slow_readers_get_each_chunk_with_two_loads_however_long_the_queue_is(
        capacity in 1..6usize,
        pauses in prop::collection::vec(1..100u32, 1..40),
        ticks_per_load in 1..40u32,
    ) {
        const CHUNKS: i64 = 3;
        let mut table = Table::new();
        let began = clock::now();
        let mut queue = std::collections::VecDeque::new();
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
                    Lookup::Loading(key) => table.watch(key, &Arc::default(), 0, now),
                    _ => {
                        let key = begin(&mut table, left.start, left.start + 1);
                        table.watch(key, &Arc::default(), 0, now);
                        queue.push_back(key);
                    }
                }
            }
            let is_due = tick % ticks_per_load == 0 && !queue.is_empty();
            if is_due && (table.entries.len() - queue.len() < capacity || table.evict(now)) {
                let key = queue.pop_front().unwrap();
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
    let mut table = Table::new();
    let now = clock::now();
    let is_corrupt = [Some(1), Some(2), Some(2), None, Some(2), Some(2), Some(2)].map(|checksum| {
        let key = begin(&mut table, 0, 5);
        table.failed(key, checksum, now);
        assert_eq!(table.get(SOURCE, Kind::Chunk, Offset(4), now + RETRY_PAUSE_MAX), Lookup::Missing);
        table.get(SOURCE, Kind::Chunk, Offset(4), now) == Lookup::Failed(ErrorCode::CorruptMessage)
    });
    assert_eq!(is_corrupt, [false, false, false, false, false, false, true]);
}

#[test]
fn a_chunk_of_an_earlier_object_does_not_hide_a_new_one() {
    let mut table = Table::new();
    let now = clock::now();
    let earlier = begin(&mut table, 3, 5);
    let new = begin(&mut table, 0, 9);
    table.loaded(earlier, (), 1, now);
    assert_eq!(table.get(SOURCE, Kind::Chunk, Offset(1), now), Lookup::Loading(new));
    assert_eq!(table.get(SOURCE, Kind::Chunk, Offset(9), now), Lookup::Missing);
}
