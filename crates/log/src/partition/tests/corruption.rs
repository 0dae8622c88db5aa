//! Flipped bits on disk: every other offset stays readable, the corrupt ones are rejected, and no wrong record is
//! returned.

use super::*;
use proptest::prelude::*;

const BATCHES: i64 = 24;

async fn closed_log(root: &Path, config: &LogConfig) -> i64 {
    let (mut log, _) = open(root, config, None).await;
    for n in 0..BATCHES {
        append_synced(&mut log, 2, 60, (n / 9) as i32).await;
    }
    log.close().await.unwrap().0
}

/// The base offset and position of each batch in a segment's file.
fn places(bytes: &[u8]) -> Vec<(i64, std::ops::Range<usize>)> {
    let mut at = 0;
    Batch::split_all(Bytes::copy_from_slice(bytes))
        .unwrap()
        .into_iter()
        .map(|batch| {
            let range = at..at + batch.bytes.len();
            at = range.end;
            (batch.header.base_offset.0, range)
        })
        .collect()
}

/// Flips a bit in batch number `batch` of the first segment, then reads every offset.
async fn flip_and_read(root: PathBuf, batch: usize, byte: usize, bit: u8, config: LogConfig) {
    let end = closed_log(&root, &config).await;
    let mut bytes = read_raw(&root, &segment_name(0)).await;
    let places = places(&bytes);
    let (base, range) = places[batch % places.len()].clone();
    bytes[range.start + byte % range.len()] ^= 1 << bit;
    write_raw(&root, &segment_name(0), bytes).await;
    let original = |offset: i64| crate::testing::batch_at(offset & !1, 2, ((offset / 2) / 9) as i32, 60);

    for recovery_point in [None, Some(end), Some(end)] {
        let (log, report) = open(&root, &config, recovery_point).await;
        assert_eq!((log.start(), log.end()), (Offset(0), Offset(end)));
        assert_eq!(report.truncated_bytes, 0);
        for max in [1, 100_000] {
            for offset in 0..end {
                let read = fetch(&log.view(), offset, max, limit(&log)).await;
                if offset & !1 == base {
                    let named = matches!(&read, Err(ReadError::Corrupt { first, next, .. })
                        if *first == Offset(base) && *next == Offset(base + 2));
                    assert!(named, "{offset}: {read:?}");
                } else {
                    let batches = read.unwrap_or_else(|e| panic!("{offset}, hit {base}: {e}"));
                    assert_eq!(batches[0].bytes, original(offset), "{offset}");
                    assert!(batches.iter().all(|b| b.header.base_offset.0 != base));
                }
            }
        }
        log.close().await.unwrap();
    }
}

#[test]
fn a_flipped_length_corrupts_only_its_batch() {
    for byte in 8..12 {
        for bit in [0, 3, 7] {
            run(move |root| flip_and_read(root, 3, byte, bit, small()));
        }
    }
}

#[test]
fn records_that_a_crash_has_taken_are_not_corrupt_because_those_before_them_are() {
    run(|root| async move {
        let config = LogConfig::default();
        closed_log(&root, &config).await;
        let mut bytes = read_raw(&root, &segment_name(0)).await;
        let places = places(&bytes);
        // The batch at offset 20 was durable, and those from 22 on were not: the first of them never reached the disk.
        bytes[places[10].1.start + 45] ^= 1;
        bytes[places[11].1.clone()].fill(0);
        write_raw(&root, &segment_name(0), bytes).await;
        for end in [22, 23] {
            let (mut log, report) = open(&root, &config, Some(end)).await;
            // Each start finds the loss, until it is repaired.
            assert!(report.corrupt.iter().all(|range| (range.first.0, range.next.0) == (20, 22)));
            assert_eq!((log.end().0, report.corrupt.len()), (end, 1));
            let read = fetch(&log.view(), 20, 100, limit(&log)).await;
            assert!(matches!(read, Err(ReadError::Corrupt { next: Offset(22), .. })), "{read:?}");
            append_synced(&mut log, 1, 60, 9).await;
            assert_eq!(offsets_from(&log, 22, 500).await, (22..=end).collect::<Vec<_>>());
        }
    });
}

#[test]
fn a_flipped_epoch_corrupts_only_its_batch_and_starts_no_epoch() {
    for byte in [12, 15] {
        for batch in [0, 8, 9, 20] {
            let config = LogConfig { segment_bytes: 20_000, ..small() };
            run(move |root| flip_and_read(root, batch, byte, 1, config));
        }
    }
}

#[test]
fn a_large_batch_with_a_flipped_epoch_does_not_replace_the_recorded_epochs() {
    run(|root| async move {
        let (mut log, _) = open(&root, &small(), None).await;
        append_synced(&mut log, 3, 60, 2).await;
        append_synced(&mut log, 1, 60, 2).await;
        log.epochs.save(&log.files).await.unwrap();
        log.close().await.unwrap();
        let mut bytes = read_raw(&root, &segment_name(0)).await;
        bytes[12] ^= 0x10;
        write_raw(&root, &segment_name(0), bytes).await;

        let options = OpenLog { is_journal_corrupt: true, ..options(&root, &small(), None) };
        let (log, recovered) = PartitionLog::open(options, &mut |_| {}).await.unwrap();
        assert!(!recovered.epochs_from_records);
        assert_eq!(log.epochs.cache().latest(), Some(LeaderEpoch(2)));
    });
}

#[test]
fn an_offset_beyond_the_limit_of_a_segment_is_corruption() {
    run(|root| async move {
        // A single segment, which is scanned from its start: no later one bounds its offsets.
        let config = LogConfig { segment_bytes: 20_000, index_interval_bytes: 20_000, ..small() };
        let end = closed_log(&root, &config).await;
        let mut bytes = read_raw(&root, &segment_name(0)).await;
        let places = places(&bytes);
        // Corrupts the content of one batch, and the offset of the next, which its CRC does not cover.
        bytes[places[3].1.end - 1] ^= 1;
        bytes[places[4].1.start + 1] ^= 1;
        write_raw(&root, &segment_name(0), bytes).await;

        // Records from here on may be readable or not.
        let (log, _) = open(&root, &config, Some(end / 2)).await;
        assert_eq!(log.end(), Offset(end));
        for offset in 0..end {
            let read = fetch(&log.view(), offset, 1, limit(&log)).await;
            assert_eq!(read.is_err(), (places[3].0..places[5].0).contains(&offset), "{offset}: {read:?}");
        }
    });
}

/// Flips a bit in the header of one batch that the open log has written itself, and thus trusts. Then reads the last
/// record, and the first of each other batch.
async fn flip_under_and_read(root: PathBuf, byte: usize, bit: u8) {
    let config = LogConfig { index_interval_bytes: 1 << 20, segment_bytes: 1 << 20, ..small() };
    let (mut log, _) = open(&root, &config, None).await;
    for _ in 0..BATCHES {
        append_synced(&mut log, 2, 60, 0).await;
    }

    let mut bytes = read_raw(&root, &segment_name(0)).await;
    let (base, range) = places(&bytes)[5].clone();
    bytes[range.start + byte] ^= 1 << bit;
    write_raw(&root, &segment_name(0), bytes).await;
    for offset in (0..2 * BATCHES).filter(|offset| offset & !1 != base) {
        let batches = fetch(&log.view(), offset, 1, limit(&log)).await;
        let batches = batches.unwrap_or_else(|e| panic!("{offset}, hit {base}: {e}"));
        assert_eq!(batches[0].bytes, crate::testing::batch_at(offset & !1, 2, 0, 60), "{offset}");
    }
    log.close().await.unwrap();
}

#[test]
fn a_flipped_offset_count_in_an_open_log_hides_no_other_batch() {
    for byte in 23..27 {
        for bit in [0, 1, 4] {
            run(move |root| flip_under_and_read(root, byte, bit));
        }
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(25))]

    #[test]
    fn a_flipped_bit_corrupts_only_its_batch(batch in 0usize..30, byte in 0usize..300, bit in 0u8..8, interval in 1u32..2000, segment in 500u64..9000) {
        let config = LogConfig { index_interval_bytes: interval, segment_bytes: segment, ..small() };
        run(move |root| flip_and_read(root, batch, byte, bit, config));
    }

    #[test]
    fn a_flipped_header_corrupts_only_its_batch(batch in 0usize..30, byte in 0usize..61, bit in 0u8..8, interval in 1u32..2000, segment in 500u64..9000) {
        let config = LogConfig { index_interval_bytes: interval, segment_bytes: segment, ..small() };
        run(move |root| flip_and_read(root, batch, byte, bit, config));
    }
}

#[test]
fn a_flipped_bit_in_other_files_corrupts_no_record() {
    for seed in 0..60usize {
        run(move |root| async move {
            let (mut log, _) = open(&root, &small(), None).await;
            for n in 0..BATCHES {
                append_synced(&mut log, 2, 60, (n / 9) as i32).await;
                if n % 10 == 0 {
                    log.store_producer_snapshot(Bytes::from_static(b"known")).await.unwrap();
                }
            }
            log.delete_before(Offset(5)).await.unwrap();

            let end = log.close().await.unwrap().0;
            let mut names = files(&root, "").await;
            names.retain(|name| !name.ends_with(".log"));
            let name = &names[seed % names.len()];
            let mut bytes = read_raw(&root, name).await;
            let at = seed * 7919 % (bytes.len() * 8);
            bytes[at / 8] ^= 1 << (at % 8);
            write_raw(&root, name, bytes).await;
            if name == METADATA_FILE {
                let opened = PartitionLog::open(options(&root, &small(), None), &mut |_: Visit<'_>| {}).await;
                assert!(matches!(opened, Err(LogError::Unidentified { .. })));
                let open = options(&root, &small(), None);
                write_topic_id(&open.disk, &open.dir, open.id.topic_id).await.unwrap();
            }
            for recovery_point in [None, Some(end), Some(end / 2)] {
                let (log, report) = open(&root, &small(), recovery_point).await;
                assert!(report.corrupt.is_empty() && report.truncated_bytes == 0, "{name}: {report:?}");
                assert_eq!(log.end().0, end);
                assert_eq!(log.end_of_epoch(LeaderEpoch(0)), (LeaderEpoch(0), Offset(18)));
                let start = log.start().0;
                assert!(start == 5 || name == START_FILE);
                assert_eq!(offsets_from(&log, start, 3000).await, (start..end).collect::<Vec<_>>(), "{name}");
                drop(log);
            }
        });
    }
}

#[test]
fn own_writes_are_never_verified_and_others_once() {
    run(|root| async move {
        let end = closed_log(&root, &small()).await;
        let (mut log, _) = open(&root, &small(), None).await;
        append_synced(&mut log, 2, 60, 5).await;
        assert_eq!(offsets_from(&log, 0, 100_000).await, (0..end + 2).collect::<Vec<_>>());
        // The process does not notice the change, since it verifies records only once.
        let mut bytes = read_raw(&root, &segment_name(0)).await;
        bytes[70] ^= 1;
        write_raw(&root, &segment_name(0), bytes).await;
        assert!(log.view().locate(Offset(0), 100_000, limit(&log)).await.is_ok());
    });
}

#[test]
fn lookups_by_timestamp_skip_corrupt_batches() {
    run(|root| async move {
        let end = closed_log(&root, &small()).await;
        let mut bytes = read_raw(&root, &segment_name(0)).await;
        let (base, range) = places(&bytes)[2].clone();
        bytes[range.start + 9] ^= 0x10;
        write_raw(&root, &segment_name(0), bytes).await;
        let (log, _) = open(&root, &small(), None).await;
        for offset in 0..end {
            let hit =
                log.view().offset_for_timestamp(1000 + offset, &Decoding::default()).await.unwrap().unwrap();
            let expected = if offset & !1 == base { base + 2 } else { offset };
            assert_eq!(hit.offset.0, expected);
        }
    });
}

/// Opens the log, and returns what the visitor gets of its producers: the offsets of batches, and `None` for corrupt
/// ones.
async fn producer_history(root: &Path, durable: i64) -> Vec<Option<i64>> {
    let mut seen = Vec::new();
    let mut visit = |visit: Visit<'_>| match visit {
        Visit::Batch(header) => seen.push(Some(header.base_offset.0)),
        Visit::Corrupt { .. } => seen.push(None),
        Visit::Snapshot { .. } | Visit::Marker(..) => panic!("none was stored"),
    };
    let opened = PartitionLog::open(options(root, &LogConfig::default(), Some(durable)), &mut visit).await;
    opened.unwrap().0.close().await.unwrap();
    seen
}

#[test]
fn the_visitor_learns_of_corrupt_batches() {
    run(|root| async move {
        let end = closed_log(&root, &LogConfig::default()).await;
        let mut bytes = read_raw(&root, &segment_name(0)).await;
        let places = places(&bytes);
        let last = BATCHES as usize - 1;
        for batch in [2, last] {
            bytes[places[batch].1.start + 70] ^= 1;
        }
        write_raw(&root, &segment_name(0), bytes).await;
        let expected = (0..BATCHES).map(|n| (n != 2 && n != last as i64).then_some(n * 2));
        assert_eq!(producer_history(&root, end).await, expected.collect::<Vec<_>>());
    });
}

#[test]
fn the_visitor_learns_nothing_of_corrupt_batches_that_its_snapshot_covers() {
    run(|root| async move {
        let config = LogConfig::default();
        let end = closed_log(&root, &LogConfig::default()).await;
        let (mut log, _) = open(&root, &config, None).await;
        log.store_producer_snapshot(Bytes::new()).await.unwrap();
        append_synced(&mut log, 2, 60, 5).await;
        log.close().await.unwrap();

        let mut bytes = read_raw(&root, &segment_name(0)).await;
        let flipped = places(&bytes)[BATCHES as usize - 2].1.start + 70;
        bytes[flipped] ^= 1;
        write_raw(&root, &segment_name(0), bytes).await;
        let mut seen = Vec::new();
        let mut visit = |visit: Visit<'_>| match visit {
            Visit::Batch(header) => seen.push(Some(header.base_offset.0)),
            Visit::Corrupt { .. } => seen.push(None),
            Visit::Snapshot { .. } | Visit::Marker(..) => {}
        };
        PartitionLog::open(options(&root, &config, Some(end + 2)), &mut visit).await.unwrap();
        assert_eq!(seen, [Some(end)]);
    });
}

#[test]
fn the_visitor_learns_of_lost_batches_at_the_end() {
    for kept in [0, 5] {
        run(move |root| async move {
            let end = closed_log(&root, &LogConfig::default()).await;
            let mut bytes = read_raw(&root, &segment_name(0)).await;
            bytes.truncate(places(&bytes)[kept].1.start);
            write_raw(&root, &segment_name(0), bytes).await;
            let expected: Vec<_> = (0..kept as i64).map(|n| Some(n * 2)).chain([None]).collect();
            // The second start finds the segment that the first began behind it.
            for _ in 0..2 {
                assert_eq!(producer_history(&root, end).await, expected);
            }
        });
    }
}

#[test]
fn a_verified_read_returns_no_batch_whose_header_has_changed_since_it_was_written() {
    run(|root| async move {
        let (mut log, _) = open(&root, &LogConfig::default(), None).await;
        for _ in 0..3 {
            append_synced(&mut log, 10, 500, 2).await;
        }

        let original = read_raw(&root, &segment_name(0)).await;
        let file = open_raw(&root, &segment_name(0)).await;
        let middle = places(&original)[1].1.clone();
        // These bytes have the base offset, the length and the leader epoch.
        for (at, bit) in (middle.start..middle.start + 16).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            file.write_at(at as u64, vec![vec![original[at] ^ (1 << bit)].into()]).await.unwrap();
            for offset in [10, 13] {
                let read = log.view().read_verified(Offset(offset), 1 << 20, limit(&log)).await;
                assert!(matches!(read, Err(ReadError::Corrupt { .. })), "{at}, {bit}, {offset}: {read:?}");
            }
            let before = log.view().read_verified(Offset(3), 1 << 20, limit(&log)).await;
            assert_eq!(before.unwrap().unwrap(), original[..middle.start], "{at}, {bit}");
            file.write_at(at as u64, vec![vec![original[at]].into()]).await.unwrap();
        }
        let within = log.view().read_verified(Offset(13), 1 << 20, limit(&log)).await;
        assert_eq!(within.unwrap().unwrap(), original[middle.start..]);
    });
}
