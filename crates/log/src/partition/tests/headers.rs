//! Batch headers that change on disk under an open log: no reader gets them, and all other batches stay readable.

use norn_protocol::batch::HEADER_LEN;

use super::*;
use crate::testing::batch_at;

/// The lengths of the values in batches of two records. The first three share an index interval, the fourth has its own, and the
/// last two are in the active segment.
const VALUE_LENS: [usize; 6] = [5, 5, 200, 5000, 5, 5];
const ACTIVE_BASE: i64 = 8;
const EPOCH: i32 = 3;

async fn filled(root: &Path) -> PartitionLog {
    let (mut log, _) = open(root, &LogConfig { segment_bytes: 1 << 20, ..small() }, None).await;
    for len in VALUE_LENS {
        if log.end().0 == ACTIVE_BASE {
            log.roll().await.unwrap();
        }
        append_synced(&mut log, 2, len, EPOCH).await;
    }
    log
}

async fn flip(file: &File, position: u64, bit: usize) {
    let at = position + bit as u64 / 8;
    let byte = file.read_at(at, 1).await.unwrap()[0];
    file.write_at(at, vec![vec![byte ^ (1 << (bit % 8))].into()]).await.unwrap();
}

async fn sent(log: &PartitionLog, offset: i64, max_bytes: u64, located: u64) -> Result<Bytes, ReadError> {
    let range =
        log.view().locate_to_send(Offset(offset), max_bytes, limit(log), true, located).await?.unwrap();
    Ok(range.file.read_at(range.pos, range.len as usize).await.unwrap())
}

/// Flips each bit of each header in turn, and reads that batch, its successor, and its segment from the start.
async fn flip_each_header_bit(root: &Path, log: &PartitionLog) {
    let batches: Vec<Bytes> = (0..).zip(VALUE_LENS).map(|(n, len)| batch_at(2 * n, 2, EPOCH, len)).collect();
    for (hit, batch) in batches.iter().enumerate() {
        let base = 2 * hit as i64;
        let segment = if base < ACTIVE_BASE { 0 } else { ACTIVE_BASE };
        let before = batches[segment as usize / 2..hit].concat();
        let file = open_raw(root, &segment_name(segment)).await;
        for bit in 0..8 * HEADER_LEN {
            assert_eq!(sent(log, base, 1, 0).await.unwrap(), *batch);
            flip(&file, before.len() as u64, bit).await;

            for (offset, max_bytes) in [(base, 1 << 20), (base + 1, 1)] {
                let read = sent(log, offset, max_bytes, 0).await;
                let is_named = matches!(&read, Err(ReadError::Corrupt { first, next, .. }) if first.0 == base && next.0 == base + 2);
                assert!(is_named, "offset {offset}, bit {bit}: {read:?}");
            }
            let verified = log.view().read_verified(Offset(base), 1, limit(log)).await;
            assert!(matches!(verified, Err(ReadError::Corrupt { .. })), "offset {base}, bit {bit}");
            if !before.is_empty() {
                assert_eq!(sent(log, segment, 1 << 20, 0).await.unwrap(), before, "bit {bit}");
            }
            if let Some(next) = batches.get(hit + 1) {
                assert_eq!(sent(log, base + 2, 1, 0).await.unwrap(), *next, "bit {bit}");
            }
            flip(&file, before.len() as u64, bit).await;
        }
    }
}

#[test]
fn no_header_is_sent_that_has_changed_since_it_was_written() {
    run(|root| async move {
        let log = filled(&root).await;
        flip_each_header_bit(&root, &log).await;
    });
}

#[test]
fn no_header_is_sent_that_has_changed_since_it_was_verified() {
    run(|root| async move {
        filled(&root).await.close().await.unwrap();
        let (log, _) = open(&root, &small(), None).await;
        flip_each_header_bit(&root, &log).await;
    });
}

#[test]
fn records_under_unchanged_headers_are_not_verified_again() {
    run(|root| async move {
        let log = filled(&root).await;
        flip(&open_raw(&root, &segment_name(0)).await, HEADER_LEN as u64, 0).await;
        assert_eq!(sent(&log, 0, 1 << 20, 0).await.unwrap(), read_raw(&root, &segment_name(0)).await);
    });
}

/// Corrupts a byte of one of six batches, and changes the next base offset by one. Reads each offset, also after a crash.
async fn corrupt_two_batches(root: PathBuf, hit: i64, byte: usize) {
    let config = LogConfig::default();
    let (mut log, _) = open(&root, &config, None).await;
    for _ in 0..6 {
        append_synced(&mut log, 3, 5, EPOCH).await;
    }
    let start_of = |batch: i64| (0..batch).map(|n| batch_at(3 * n, 3, EPOCH, 5).len() as u64).sum::<u64>();
    let file = open_raw(&root, &segment_name(0)).await;
    flip(&file, start_of(hit), 8 * byte).await;
    flip(&file, start_of(hit + 1), 8 * 7).await;

    for has_crashed in [false, true] {
        if has_crashed {
            drop(log);
            log = open(&root, &config, Some(18)).await.0;
        }
        for offset in 0..18 {
            let batch = offset / 3;
            let read = sent(&log, offset, 1, 0).await;
            if batch == hit || batch == hit + 1 {
                assert!(
                    matches!(read, Err(ReadError::Corrupt { .. })),
                    "offset {offset}, byte {byte}: {read:?}"
                );
            } else {
                assert_eq!(read.unwrap(), batch_at(3 * batch, 3, EPOCH, 5), "offset {offset}, byte {byte}");
            }
        }
    }
}

#[test]
fn a_changed_base_offset_after_a_corrupt_batch_is_not_sent() {
    for hit in [1, 2, 4] {
        // The base offset, the length, the magic, the last offset delta, and a record.
        for byte in [7, 11, 16, 26, HEADER_LEN] {
            run(move |root| corrupt_two_batches(root, hit, byte));
        }
    }
}

#[test]
fn a_growing_range_ends_before_a_changed_header() {
    run(|root| async move {
        let log = filled(&root).await;
        let located = sent(&log, 0, 1000, 0).await.unwrap();
        flip(&open_raw(&root, &segment_name(0)).await, located.len() as u64, 50).await;
        assert_eq!(sent(&log, 0, 1 << 20, located.len() as u64).await.unwrap(), located);
    });
}

#[test]
fn a_range_notices_a_change_of_its_own_batches_only() {
    run(|root| async move {
        let log = filled(&root).await;
        let range = log.view().locate_to_send(Offset(2), 1, limit(&log), true, 0).await.unwrap().unwrap();
        let file = open_raw(&root, &segment_name(0)).await;
        for (position, is_inside) in [(0, false), (range.pos, true), (range.pos + range.len, false)] {
            // The bit is in the attributes.
            flip(&file, position, 8 * 22).await;
            let verified = range.file.verify(range.pos, range.len).await.map_err(ReadError::io("segment"));
            match verified {
                Ok(()) => assert!(!is_inside),
                Err(error) => {
                    assert!(is_inside && matches!(error, ReadError::Truncated), "{position}: {error}")
                }
            }
            flip(&file, position, 8 * 22).await;
        }
    });
}

#[test]
fn a_search_by_timestamp_skips_only_lost_batches() {
    run(|root| async move {
        let log = filled(&root).await;
        flip(&open_raw(&root, &segment_name(0)).await, 0, 50).await;
        let mut view = log.view();
        let decoding = Decoding::default();

        let found = view.search_timestamp(1000, &decoding, &|_| false).await;
        assert!(
            matches!(found, Err(ReadError::Corrupt { first: Offset(0), next: Offset(2), .. })),
            "{found:?}"
        );
        let found = view.search_timestamp(1000, &decoding, &|first| first == Offset(0)).await;
        assert_eq!(found.unwrap().unwrap().offset, Offset(2));

        // No repair brings deleted records back.
        view.start = Offset(2);
        let found = view.search_timestamp(1000, &decoding, &|_| false).await;
        assert_eq!(found.unwrap().unwrap().offset, Offset(2));
    });
}
