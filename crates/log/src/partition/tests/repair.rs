//! Corrupt records are replaced by those of another replica, which has its segments elsewhere.

use futures::FutureExt as _;
use proptest::prelude::*;

use super::*;

const BATCHES: i64 = 24;

/// A closed log of equal batches, in three leader epochs. Returns all of them.
async fn closed_log(root: &Path) -> Vec<u8> {
    let (mut log, _) = open(root, &small(), None).await;
    for n in 0..BATCHES {
        append_synced(&mut log, 2, 60, (n / 9) as i32).await;
    }
    log.close().await.unwrap();
    let mut all = vec![];
    for name in files(root, ".log").await {
        all.extend(read_raw(root, &name).await);
    }
    all
}

/// Replaces all corrupt records by those in `whole`, at most `max` bytes at a time. Returns the number of replacements.
async fn repair_all(log: &mut PartitionLog, whole: &Bytes, max: usize) -> usize {
    let batch_len = whole.len() / BATCHES as usize;
    let mut replacements = 0;
    for offset in 0..log.end().0 {
        while let Some(range) = log.view().corrupt_range(Offset(offset)).await.unwrap() {
            assert!(range.first <= Offset(offset) && Offset(offset) < range.next, "{offset}: {range:?}");
            let from = range.first.0 as usize / 2 * batch_len;
            let batches = whole.slice(from..whole.len().min(from + max.max(batch_len)));
            let replacement = log.view().replacement(&range, &batches).unwrap();
            assert!(log.repair(replacement).await.unwrap());
            replacements += 1;
            assert!(replacements <= BATCHES as usize, "{range:?} stays corrupt");
        }
    }
    replacements
}

async fn assert_whole(root: &Path, log: PartitionLog, whole: &[u8]) {
    let end = log.end();
    assert_eq!(offsets_from(&log, 0, 3000).await, (0..2 * BATCHES).collect::<Vec<_>>());
    log.close().await.unwrap();
    let (log, report) = open(root, &small(), Some(end.0)).await;
    assert!(report.corrupt.is_empty() && report.truncated_bytes == 0, "{report:?}");
    assert_eq!(offsets_from(&log, 0, 3000).await, (0..2 * BATCHES).collect::<Vec<_>>());
    let mut all = vec![];
    for name in files(root, ".log").await {
        all.extend(read_raw(root, &name).await);
    }
    assert_eq!(all, whole);
}

proptest! {
    #![proptest_config(norn_test_size::config(40))]

    #[test]
    fn corrupt_batches_are_replaced_in_place(
        flips in prop::collection::vec((any::<prop::sample::Index>(), 0u8..8), 1..12),
        max in 0usize..2000,
        recovers: bool,
    ) {
        run(move |root| async move {
            let whole = Bytes::from(closed_log(&root).await);
            let names = files(&root, ".log").await;
            for (at, bit) in flips {
                let mut at = at.index(whole.len());
                for name in &names {
                    let mut bytes = read_raw(&root, name).await;
                    if let Some(byte) = bytes.get_mut(at) {
                        *byte ^= 1 << bit;
                        write_raw(&root, name, bytes).await;
                        break;
                    }
                    at -= bytes.len();
                }
            }

            let (mut log, _) = open(&root, &small(), recovers.then_some(2 * BATCHES)).await;
            repair_all(&mut log, &whole, max).await;
            assert_whole(&root, log, &whole).await;
        });
    }

    #[test]
    fn lost_ends_of_segments_are_written_again(segment in 0usize..3, kept in prop_oneof![Just(0), 0usize..1800], garbage in 0..3, max in 0usize..2000) {
        run(move |root| async move {
            let whole = Bytes::from(closed_log(&root).await);
            let name = &files(&root, ".log").await[segment];
            let mut bytes = read_raw(&root, name).await;
            let len = bytes.len();
            bytes.truncate(kept);
            match garbage {
                0 => {}
                1 => bytes.extend([0x5a; 777]),
                _ => bytes.resize(len, 0x5a),
            }
            write_raw(&root, name, bytes).await;

            let (mut log, _) = open(&root, &small(), Some(2 * BATCHES)).await;
            let replacements = repair_all(&mut log, &whole, max).await;
            assert!(replacements > 0 || kept >= len);
            assert_whole(&root, log, &whole).await;
        });
    }
}

#[test]
fn a_file_that_is_gone_is_written_again() {
    run(|root| async move {
        let whole = Bytes::from(closed_log(&root).await);
        let names = files(&root, ".log").await;
        Disk::open(&root).unwrap().remove(&format!("t-0/{}", names[1])).await.unwrap();
        let (mut log, _) = open(&root, &small(), Some(2 * BATCHES)).await;
        assert!(repair_all(&mut log, &whole, 300).await > 1);
        assert_whole(&root, log, &whole).await;
    });
}

#[test]
fn records_that_are_appended_meanwhile_stay() {
    for rolls in [false, true] {
        run(move |root| async move {
            let (mut log, _) = open(&root, &LogConfig::default(), None).await;
            for _ in 0..5 {
                append_synced(&mut log, 2, 60, 0).await;
            }

            let whole = read_raw(&root, &segment_name(0)).await;
            let len = whole.len() / 5;
            let mut bytes = whole.clone();
            // The last batch of the segment that is written.
            bytes[4 * len + 70] ^= 1;
            write_raw(&root, &segment_name(0), bytes).await;

            let view = log.view();
            let range = view.corrupt_range(Offset(8)).await.unwrap().unwrap();
            let replacement = view.replacement(&range, &Bytes::copy_from_slice(&whole[4 * len..])).unwrap();
            append_synced(&mut log, 2, 60, 0).await;
            if rolls {
                log.roll().await.unwrap();
            }
            append_synced(&mut log, 2, 60, 0).await;
            assert!(log.repair(replacement).await.unwrap());
            append_synced(&mut log, 2, 60, 0).await;
            assert_eq!(offsets_from(&log, 0, 3000).await, (0..16).collect::<Vec<_>>());

            let end = log.close().await.unwrap();
            let (log, report) = open(&root, &LogConfig::default(), Some(end.0)).await;
            assert!(report.corrupt.is_empty(), "{report:?}");
            assert_eq!(offsets_from(&log, 0, 3000).await, (0..16).collect::<Vec<_>>());
        });
    }
}

#[test]
fn a_corrupt_first_header_is_replaced_without_an_index() {
    run(|root| async move {
        let (mut log, _) = open(&root, &LogConfig::default(), None).await;
        for _ in 0..BATCHES {
            append_synced(&mut log, 2, 60, 0).await;
        }
        drop(log);
        let whole = Bytes::from(read_raw(&root, &segment_name(0)).await);
        let mut bytes = whole.to_vec();
        bytes[..61].fill(0);
        write_raw(&root, &segment_name(0), bytes).await;
        assert!(files(&root, ".index").await.is_empty());

        let (mut log, report) = open(&root, &LogConfig::default(), Some(2 * BATCHES)).await;
        assert_eq!(report.corrupt.len(), 1);
        assert_eq!(log.view().corrupt_range(Offset(2)).await.unwrap(), None);
        assert_eq!(repair_all(&mut log, &whole, 0).await, 1);
        assert_whole(&root, log, &whole).await;
    });
}

#[test]
fn a_first_segment_that_is_lost_after_its_repair_is_a_loss_and_no_deletion() {
    run(|root| async move {
        let whole = Bytes::from(closed_log(&root).await);
        let mut bytes = read_raw(&root, &segment_name(0)).await;
        bytes[70] ^= 1;
        write_raw(&root, &segment_name(0), bytes).await;
        let (mut log, _) = open(&root, &small(), None).await;
        assert_eq!(repair_all(&mut log, &whole, 0).await, 1);
        log.close().await.unwrap();

        // The segment that takes the place of a lost one can be lost too, before or after its own repair.
        for repairs in [false, true, false] {
            Disk::open(&root).unwrap().remove(&format!("t-0/{}", segment_name(0))).await.unwrap();
            let options = OpenLog { is_replicated: true, ..options(&root, &small(), None) };
            let (mut log, report) = PartitionLog::open(options, &mut |_| {}).await.unwrap();
            assert_eq!((log.start(), report.corrupt.len()), (Offset(0), 1));
            if repairs {
                repair_all(&mut log, &whole, whole.len()).await;
            }
            log.close().await.unwrap();
        }
    });
}

/// Makes a closed log, in whose second segment these batches are corrupt. Returns the base offset of that segment, and the log's
/// original bytes from the first corrupt batch on.
async fn corrupt_second_segment(root: &Path, batches: std::ops::Range<usize>) -> (i64, Bytes) {
    let whole = Bytes::from(closed_log(root).await);
    let name = &files(root, ".log").await[1];
    let base = parse_base(name);
    let mut bytes = read_raw(root, name).await;
    let len = whole.len() / BATCHES as usize;
    for batch in batches.clone() {
        bytes[batch * len + 70] ^= 1;
    }
    write_raw(root, name, bytes).await;
    (base, whole.slice((base as usize / 2 + batches.start) * len..))
}

#[test]
fn a_truncation_keeps_corrupt_records_before_its_end() {
    run(|root| async move {
        let (base, _) = corrupt_second_segment(&root, 2..3).await;
        let (mut log, _) = open(&root, &small(), None).await;
        // The batch before the new end is corrupt, then the one behind it.
        for end in [base + 6, base + 4] {
            assert_eq!(log.truncate_to(Offset(end)).await.unwrap(), Offset(end));
            assert_eq!(log.view().corrupt_range(Offset(base + 4)).await.unwrap().is_some(), end == base + 6);
        }
    });
}

#[test]
fn a_truncation_within_corrupt_records_keeps_the_offsets_before_it() {
    run(|root| async move {
        let (base, batches) = corrupt_second_segment(&root, 2..4).await;
        let (mut log, _) = open(&root, &small(), None).await;
        assert_eq!(log.truncate_to(Offset(base + 6)).await.unwrap(), Offset(base + 6));
        drop(log);

        let (mut log, _) = open(&root, &small(), None).await;
        assert_eq!(log.end(), Offset(base + 6));
        let range = log.view().corrupt_range(Offset(base + 4)).await.unwrap().unwrap();
        assert!(log.repair(log.view().replacement(&range, &batches).unwrap()).await.unwrap());
        assert_eq!(log.view().corrupt_range(Offset(base + 4)).await.unwrap(), None);
    });
}

#[test]
fn a_truncation_within_missing_records_keeps_the_offsets_before_it() {
    for kept in [0, 2] {
        run(move |root| async move {
            let whole = Bytes::from(closed_log(&root).await);
            let batch_len = whole.len() / BATCHES as usize;
            write_raw(&root, &segment_name(0), whole[..kept * batch_len].to_vec()).await;
            let (mut log, _) = open(&root, &small(), None).await;
            assert_eq!(log.truncate_to(Offset(8)).await.unwrap(), Offset(8));
            log.close().await.unwrap();

            let (mut log, recovered) = open(&root, &small(), None).await;
            assert_eq!((log.end(), recovered.corrupt.len()), (Offset(8), 1), "{kept} batches kept");
            repair_all(&mut log, &whole, whole.len()).await;
            assert_eq!(offsets_from(&log, 0, 3000).await, (0..8).collect::<Vec<_>>());
        });
    }
}

fn parse_base(name: &str) -> i64 {
    name.strip_suffix(".log").unwrap().parse().unwrap()
}

#[test]
fn only_the_lost_records_are_accepted() {
    run(|root| async move {
        let whole = closed_log(&root).await;
        let len = whole.len() / BATCHES as usize;
        let name = segment_name(0);
        let mut bytes = read_raw(&root, &name).await;
        bytes[2 * len + 70] ^= 1;
        write_raw(&root, &name, bytes).await;

        let (mut log, _) = open(&root, &small(), None).await;
        let view = log.view();
        assert_eq!(view.corrupt_range(Offset(3)).await.unwrap(), None);
        let range = view.corrupt_range(Offset(5)).await.unwrap().unwrap();
        let batches = |bytes: &[u8]| view.replacement(&range, &Bytes::copy_from_slice(bytes));
        let mut corrupt = whole[2 * len..3 * len].to_vec();
        corrupt[70] ^= 1;
        for other in [
            vec![],
            corrupt,
            whole[len..2 * len].to_vec(),
            whole[2 * len..3 * len - 1].to_vec(),
            // The same offset in another leader epoch, and a batch of another length.
            crate::testing::batch_at(4, 2, 1, 60).to_vec(),
            crate::testing::batch_at(4, 2, 0, 59).to_vec(),
            crate::testing::batch_at(4, 2, 0, 61).to_vec(),
            crate::testing::batch_at(4, 1, 0, 130).to_vec(),
        ] {
            assert!(batches(&other).is_none(), "{other:?}");
        }

        let replacement = batches(&whole[2 * len..]).unwrap();
        assert_eq!(replacement.next_offset(), Offset(6));
        // After a truncation, other records may be there.
        log.truncate_to(Offset(40)).await.unwrap();
        assert!(!log.repair(replacement).await.unwrap());
        assert!(view.corrupt_range(Offset(5)).await.unwrap().is_some());
    });
}

#[test]
fn a_corrupt_batch_is_found_by_its_first_offset_until_all_of_it_is_deleted() {
    run(|root| async move {
        let batch_len = closed_log(&root).await.len() / BATCHES as usize;
        let name = files(&root, ".log").await.remove(0);
        let mut bytes = read_raw(&root, &name).await;
        bytes[batch_len - 1] ^= 1;
        write_raw(&root, &name, bytes).await;
        let (mut log, _) = open(&root, &small(), Some(2 * BATCHES)).await;
        for (start, is_found) in [(1, true), (2, false)] {
            log.delete_before(Offset(start)).await.unwrap();
            assert_eq!(log.view().corrupt_range(Offset(0)).await.unwrap().is_some(), is_found);
        }
    });
}

#[test]
fn the_empty_batch_of_a_mirror_is_replaced_in_place() {
    run(|root| async move {
        let (mut log, _) = open(&root, &small(), None).await;
        let empty = norn_protocol::batch::empty_batch(Offset(0), Offset(5), LeaderEpoch(0));
        log.append(&[(empty, Offset(0))], LeaderEpoch(0), None).await.unwrap();
        append_synced(&mut log, 2, 60, 0).await;
        let name = files(&root, ".log").await.remove(0);
        let whole = read_raw(&root, &name).await;
        let mut flipped = whole.clone();
        flipped[30] ^= 1;
        write_raw(&root, &name, flipped).await;

        let range = log.view().corrupt_range(Offset(0)).await.unwrap().unwrap();
        let replacement = log.view().replacement(&range, &whole.clone().into()).unwrap();
        assert!(log.repair(replacement).await.unwrap());
        assert_eq!(read_raw(&root, &name).await, whole);
    });
}

/// A log with three batches in its active segment, of which the first is corrupt. Returns its replacement and the valid file too.
async fn corrupt_active_segment(root: &Path) -> (PartitionLog, Replacement, Vec<u8>) {
    let (mut log, _) = open(root, &small(), None).await;
    for _ in 0..3 {
        append_synced(&mut log, 2, 60, 0).await;
    }
    let whole = read_raw(root, &segment_name(0)).await;
    let mut flipped = whole.clone();
    flipped[100] ^= 1;
    write_raw(root, &segment_name(0), flipped).await;

    let range = log.view().corrupt_range(Offset(0)).await.unwrap().unwrap();
    let replacement = log.view().replacement(&range, &whole.clone().into()).unwrap();
    (log, replacement, whole)
}

#[test]
fn an_only_replica_syncs_an_interrupted_repair_before_it_removes_the_sign_of_it() {
    for has_lost_tail in [false, true] {
        norn_env::testing::run_on_hanging_disk(move |disk| async move {
            let dir = tempfile::tempdir().unwrap();
            let root = dir.path();
            let name = segment_name(0);
            let (mut log, replacement, whole) = corrupt_active_segment(root).await;
            let mut repairing = Box::pin(log.repair(replacement));
            while !read_raw(root, &name).await.starts_with(&whole) {
                assert!(repairing.as_mut().now_or_never().is_none());
            }
            drop(repairing);
            drop(log);
            // The operation that was under way completes by itself.
            norn_env::clock::sleep(norn_env::clock::Duration::from_secs(1)).await;
            // The failure below must not discard any bytes.
            open_raw(root, &name).await.sync_data().await.unwrap();

            let flushed = Some(if has_lost_tail { 8 } else { 6 });
            disk.fail_next_sync(&name);
            let opened = PartitionLog::open(options(root, &small(), flushed), &mut |_: Visit<'_>| {}).await;
            assert!(matches!(opened, Err(LogError::Io { operation: "recover", .. })));
            assert_eq!(read_raw(root, &name).await.len(), whole.len() + 1);

            let (_, report) = open(root, &small(), flushed).await;
            assert_eq!(report.has_lost_records, has_lost_tail);
            assert_eq!(report.truncated_bytes, u64::from(!has_lost_tail));
            assert!(read_raw(root, &name).await.starts_with(&whole));
        });
    }
}

#[test]
fn a_completed_repair_needs_no_free_space_and_no_sync_at_the_next_start() {
    norn_env::testing::run_on_hanging_disk(|disk| async move {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let (mut log, replacement, whole) = corrupt_active_segment(root).await;
        disk.fill(root);
        assert!(log.repair(replacement).await.unwrap());
        disk.free_space();
        assert_eq!(read_raw(root, &segment_name(0)).await, whole);
        let end = log.close().await.unwrap();

        let reopening = OpenLog { is_replicated: true, ..options(root, &small(), Some(end.0)) };
        disk.fail_next_sync(&segment_name(0));
        assert!(PartitionLog::open(reopening, &mut |_: Visit<'_>| {}).await.is_ok());
    });
}
