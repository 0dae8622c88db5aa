//! Swaps of cleaned segments, crashes within them, and what else happens to a cleaned log. The records to keep are chosen by offset.

use std::collections::{BTreeMap, BTreeSet};

use norn_env::seeded::Stream;
use norn_protocol::batch::empty_batch;

use super::*;
use crate::cleaning::checkpoint::CleanerCheckpoint;
use crate::cleaning::{Applied, CleanedSegment, CleaningStep, ReplicaNotes, RewriteError, SegmentReader};
use crate::dir::{DirConfig, JournalConfig, LogDir};
use crate::segment::SegmentName;

/// The content of a log's directory.
type Image = BTreeMap<String, Vec<u8>>;

async fn image(root: &Path) -> Image {
    let mut image = Image::new();
    for name in files(root, "").await {
        let bytes = read_raw(root, &name).await;
        image.insert(name, bytes);
    }
    image
}

async fn restore(root: &Path, image: Image) {
    for name in files(root, "").await {
        remove(root, &name).await;
    }
    for (name, bytes) in image {
        write_raw(root, &name, bytes).await;
    }
}

async fn remove(root: &Path, name: &str) {
    Disk::open(root).unwrap().remove(&format!("t-0/{name}")).await.unwrap();
}

/// A log with the offsets up to 60 in closed segments of 15, and three more in the active one.
async fn filled(root: &Path) -> PartitionLog {
    let (mut log, _) = open(root, &small(), None).await;
    for _ in 0..21 {
        append_synced(&mut log, 3, 100, 0).await;
    }
    assert_eq!(bases(&log), [0, 15, 30, 45, 60]);
    log
}

fn bases(log: &PartitionLog) -> Vec<i64> {
    log.segments.iter().map(|segment| segment.base().0).collect()
}

async fn apply(log: &mut PartitionLog, step: CleaningStep) -> Result<(), RewriteError> {
    log.apply_cleaning(step).await.unwrap().completed().await
}

/// Begins a pass over all closed segments.
async fn begin(log: &mut PartitionLog) -> LogView {
    let view = log.view();
    apply(log, CleaningStep::flush(&view)).await.unwrap();
    apply(log, CleaningStep::begin(&view, view.segments.last().unwrap().base())).await.unwrap();
    view
}

/// Rewrites the closed segment with this number, and as many after it as it merges with. Returns the number of the next one.
async fn rewrite(
    view: &LogView,
    mut at: usize,
    keeps: &impl Fn(i64) -> bool,
) -> Result<(CleaningStep, usize), RewriteError> {
    let mut cleaned = CleanedSegment::create(&view.segments[at], &small(), 0).await?;
    loop {
        let mut reader = SegmentReader::new(view, &view.segments[at], 300);
        while let Some(batches) = reader.next_batches().await? {
            let clean = |batch: &Batch| {
                let kept = batch.retain(0, |record| keeps(record.offset.0)).unwrap();
                kept.unwrap_or_else(|| batch.emptied())
            };
            cleaned.write(&batches.iter().map(clean).collect::<Vec<_>>()).await?;
        }
        at += 1;
        if at + 1 == view.segments.len() || !cleaned.merge(&view.segments[at], &small()) {
            return Ok((cleaned.finish(view).await?, at));
        }
    }
}

async fn clean(log: &mut PartitionLog, keeps: impl Fn(i64) -> bool) {
    let view = begin(log).await;
    let mut at = 0;
    while at + 1 < view.segments.len() {
        let (step, next) = rewrite(&view, at, &keeps).await.unwrap();
        apply(log, step).await.unwrap();
        at = next;
    }
    apply(log, CleaningStep::finish(&view, view.segments[at].base(), None)).await.unwrap();
}

#[test]
fn cleaned_segments_merge_and_old_views_keep_their_records() {
    run(|root| async move {
        let mut log = filled(&root).await;
        let old = log.view();
        let old_limit = limit(&log);
        clean(&mut log, |offset| offset % 20 == 19).await;
        clean(&mut log, |_| true).await;
        assert_eq!(fetch(&old, 4, 1, old_limit).await.unwrap()[0].header.record_count, 3);
        for _ in 0..2 {
            assert_eq!(offsets_from(&log, 0, 500).await, [19, 39, 59, 60, 61, 62]);
            assert_eq!((log.start(), log.cleaning().cleaned), (Offset(0), Offset(60)));
            assert_eq!([0, 60].map(|at| log.view().has_empty_batches(Offset(at))), [true, false]);
            let found = log.view().offset_for_timestamp(1020, &Decoding::default()).await.unwrap();
            assert_eq!(found.map(|found| found.offset), Some(Offset(39)));
            assert!(bases(&log).len() < 5);
            assert_eq!(files(&root, ".log").await.len(), bases(&log).len());
            log.close().await.unwrap();
            let recovered;
            (log, recovered) = open(&root, &small(), None).await;
            assert_eq!((recovered.scanned_bytes, log.high_watermark()), (0, Offset(60)));
        }
    });
}

/// A crash within a swap leaves the temporary file, or the new segment with any of the replaced files. Indexes are never synced.
#[test]
fn a_crash_within_a_swap_leaves_the_old_records_or_the_new_ones() {
    run(|root| async move {
        let random = Stream::detached(1, "crashes");
        let (mut log, _) = open(&root, &small(), None).await;
        let mut model: BTreeSet<i64> = BTreeSet::new();
        for round in 0..25 {
            for _ in 0..3 + random.below(6) {
                let first = log.end().0;
                append(&mut log, 1 + random.below(4) as i64, 100, round / 4).await;
                model.extend(first..log.end().0);
            }
            log.roll().await.unwrap();

            let view = begin(&mut log).await;
            let end = log.end();
            let mut removed = BTreeSet::new();
            for offset in &model {
                if random.chance(0.6) {
                    removed.insert(*offset);
                }
            }
            let first = random.below(view.segments.len() as u64 - 1) as usize;
            let (step, next) = rewrite(&view, first, &|offset| !removed.contains(&offset)).await.unwrap();
            let mut left = image(&root).await;
            if random.chance(0.8) {
                apply(&mut log, step).await.unwrap();
                let swapped = view.segments[first].base().0..view.segments[next].base().0;
                model.retain(|offset| !(swapped.contains(offset) && removed.contains(offset)));
                left.retain(|_, _| random.chance(0.6));
                left.extend(image(&root).await);
            }
            left.retain(|name, _| !name.ends_with(".index") || random.chance(0.7));
            drop(log);
            restore(&root, left).await;

            let recovered;
            (log, recovered) = open(&root, &small(), Some(0)).await;
            assert_eq!(
                (recovered.corrupt, log.end(), log.high_watermark()),
                (vec![], end, end),
                "round {round}"
            );
            assert_eq!(
                offsets_from(&log, 0, 700).await,
                model.iter().copied().collect::<Vec<_>>(),
                "round {round}"
            );
            assert_eq!(files(&root, ".log").await.len(), log.segments.len());
            assert_eq!(files(&root, ".tmp").await, [""; 0]);
        }
    });
}

#[test]
fn a_full_disk_or_a_changed_log_ends_a_pass_and_leaves_no_file() {
    run(|root| async move {
        let mut log = filled(&root).await;
        let view = begin(&mut log).await;
        let mut cleaned = CleanedSegment::create(&view.segments[0], &small(), u64::MAX).await.unwrap();
        let written = cleaned.write(&[empty_batch(Offset(0), Offset(15), LeaderEpoch(0))]).await;
        assert!(matches!(written, Err(RewriteError::Full)));
        assert_eq!(files(&root, ".tmp").await, [""; 0]);

        let (step, _) = rewrite(&view, 0, &|_| false).await.unwrap();
        log.delete_before(Offset(15)).await.unwrap();
        assert!(matches!(log.apply_cleaning(step).await, Ok(Applied::Cancelled)));
        let (step, _) = rewrite(&view, 1, &|_| false).await.unwrap();
        assert!(matches!(log.truncate_to(Offset(57)).await, Err(LogError::Cleaned { .. })));
        log.truncate_to(Offset(60)).await.unwrap();
        assert!(matches!(log.apply_cleaning(step).await, Ok(Applied::Cancelled)));
        assert_eq!(files(&root, ".tmp").await, [""; 0]);
        assert_eq!(offsets_from(&log, 15, 500).await, (15..60).collect::<Vec<_>>());
    });
}

#[test]
fn a_cleaned_log_begins_anew_even_if_a_crash_interrupts_that() {
    run(|root| async move {
        let mut log = filled(&root).await;
        clean(&mut log, |offset| offset % 2 == 0).await;
        let mut left = image(&root).await;
        let decided = CleanerCheckpoint { restart_at: Some(Offset(15)), ..log.cleaning().clone() };
        log.restart(Offset(15)).await.unwrap();
        for _ in 0..2 {
            assert_eq!((log.start(), log.end(), log.epochs()), (Offset(15), Offset(15), &[][..]));
            assert_eq!(*log.cleaning(), CleanerCheckpoint::default());
            append_synced(&mut log, 2, 10, 7).await;
            drop(log);
            (log, _) = open(&root, &small(), Some(17)).await;
            assert_eq!(
                (offsets_from(&log, 15, 500).await, files(&root, ".log").await.len()),
                (vec![15, 16], 1)
            );

            left.remove(&segment_name(60));
            restore(&root, left.clone()).await;
            let disk = Disk::open(&root).unwrap();
            crate::checkpoint_file::write(&disk, "t-0", "cleaner-checkpoint", &decided.encode())
                .await
                .unwrap();
            (log, _) = open(&root, &small(), Some(63)).await;
        }
    });
}

#[test]
fn a_replica_with_an_older_copy_of_a_cleaned_segment_has_lost_records() {
    run(|root| async move {
        let mut log = filled(&root).await;
        let mut older = image(&root).await;
        clean(&mut log, |offset| offset != 3).await;
        log.close().await.unwrap();
        older.insert("cleaner-checkpoint".to_owned(), read_raw(&root, "cleaner-checkpoint").await);
        restore(&root, older).await;
        let replica = OpenLog { is_replicated: true, ..options(&root, &small(), None) };
        let opened = PartitionLog::open(replica, &mut |_| {}).await;
        assert!(matches!(opened, Err(LogError::RecordsLost { .. })));
        let (alone, _) = open(&root, &small(), None).await;
        assert_eq!((alone.cleaning().cleaned, alone.end()), (Offset(0), Offset(63)));
    });
}

#[test]
fn retention_removes_cleaned_segments_and_those_without_records_before_them() {
    run(|root| async move {
        let mut log = filled(&root).await;
        let view = begin(&mut log).await;
        let mut cleaned = CleanedSegment::create(&view.segments[0], &small(), 0).await.unwrap();
        cleaned.write(&[empty_batch(Offset(0), Offset(15), LeaderEpoch(0))]).await.unwrap();
        apply(&mut log, cleaned.finish(&view).await.unwrap()).await.unwrap();
        log.set_config(LogConfig { retention_ms: Some(100), ..small() });
        assert_eq!(log.retain(1129, Offset(63)).await.unwrap().start, Offset(0));
        assert_eq!(log.retain(1130, Offset(63)).await.unwrap().start, Offset(30));
        log.finish_removals().await.unwrap();
        assert_eq!(files(&root, ".log").await, [30, 45, 60].map(segment_name));
        assert_eq!(files(&root, ".index").await.len(), 2);
    });
}

#[test]
fn a_pass_removes_the_snapshots_from_which_a_replay_would_miss_batches() {
    run(|root| async move {
        let mut log = filled(&root).await;
        for _ in 0..2 {
            append(&mut log, 1, 10, 0).await;
            log.roll().await.unwrap();
            log.store_producer_snapshot(Bytes::new()).await.unwrap();
        }
        begin(&mut log).await;
        assert_eq!(files(&root, ".snapshot").await, [format!("{:020}.snapshot", 65)]);
    });
}

#[test]
fn corruption_ends_a_pass_unless_its_records_are_deleted() {
    run(|root| async move {
        let mut log = filled(&root).await;
        open_raw(&root, &segment_name(0)).await.write_at(500, vec![vec![0; 9].into()]).await.unwrap();
        let ended = rewrite(&log.view(), 0, &|_| true).await;
        assert!(matches!(ended, Err(RewriteError::Corrupt { offset: Offset(3) })));
        log.delete_before(Offset(7)).await.unwrap();
        clean(&mut log, |_| true).await;
        assert_eq!(offsets_from(&log, 7, 500).await, (7..63).collect::<Vec<_>>());
        write_raw(&root, &files(&root, ".log").await[0], vec![]).await;
        let ended = rewrite(&log.view(), 0, &|_| true).await;
        assert!(matches!(ended, Err(RewriteError::Corrupt { offset: Offset(7) })));
    });
}

#[test]
fn lost_and_corrupt_cleaned_segments_get_the_batches_of_a_replica_that_differs() {
    run(|root| async move {
        let mut source = filled(&root.join("source")).await;
        clean(&mut source, |offset| offset % 7 == 0).await;
        let mut log = filled(&root).await;
        clean(&mut log, |offset| offset % 7 != 1).await;
        log.close().await.unwrap();
        let names = files(&root, ".log").await;
        remove(&root, &names[1]).await;
        open_raw(&root, &names[2]).await.write_at(100, vec![vec![0; 9].into()]).await.unwrap();

        let (mut log, recovered) = open(&root, &small(), None).await;
        assert_eq!(
            recovered.corrupt.iter().map(|range| (range.first.0, range.next.0)).collect::<Vec<_>>(),
            [(15, 30)]
        );
        assert_eq!(log.cleaning().cleaned, Offset(15));
        for offset in [15, 30] {
            let view = log.view();
            let range = view.corrupt_range(Offset(offset)).await.unwrap().unwrap();
            assert_eq!(view.cleaned_for_repair(&range), range.next);
            assert!(view.can_rewrite(&range, Offset(60)) && !view.can_rewrite(&range, Offset(29)));
            let mut repaired = view.repair_by_rewrite(&range).await.unwrap();
            assert!(
                !repaired.add(&crate::testing::batch_at(offset, 3, 9, 10)).await.unwrap(),
                "another epoch"
            );
            while let Some(from) = repaired.wanted() {
                let mut batch = fetch(&source.view(), from.0, 1, limit(&source)).await.unwrap().remove(0);
                assert!(view.replacement(&range, &batch.bytes).is_none());
                if batch.header.is_empty() {
                    batch = empty_batch(from.plus(-3), batch.header.next_offset(), LeaderEpoch(0));
                }
                assert!(repaired.add(&batch.bytes).await.unwrap());
            }
            apply(&mut log, repaired.finish().await.unwrap()).await.unwrap();
        }
        drop(log);
        let (log, recovered) = open(&root, &small(), Some(63)).await;
        let is_kept =
            |offset: &i64| if (15..33).contains(offset) { offset % 7 == 0 } else { offset % 7 != 1 };
        assert_eq!(
            (offsets_from(&log, 0, 500).await, recovered.corrupt),
            ((0..63).filter(is_kept).collect(), vec![])
        );
    });
}

#[test]
fn each_repair_lowers_the_cleaned_offset_and_an_undone_pass_cannot_finish() {
    run(|root| async move {
        let source = filled(&root.join("source")).await;
        let mut log = filled(&root).await;
        clean(&mut log, |offset| offset % 7 != 1).await;
        let names = files(&root, ".log").await;
        let pass = begin(&mut log).await;
        for (name, first) in [(&names[2], Offset(30)), (&names[1], Offset(15))] {
            open_raw(&root, name).await.write_at(100, vec![vec![0; 9].into()]).await.unwrap();
            let view = log.view();
            let range = view.corrupt_range(first).await.unwrap().unwrap();
            let mut repaired = view.repair_by_rewrite(&range).await.unwrap();
            while let Some(from) = repaired.wanted() {
                let batch = fetch(&source.view(), from.0, 1, limit(&source)).await.unwrap().remove(0);
                assert!(repaired.add(&batch.bytes).await.unwrap());
            }
            apply(&mut log, CleaningStep::finish(&view, first, None)).await.unwrap();
            apply(&mut log, repaired.finish().await.unwrap()).await.unwrap();

            for end in [first, Offset(60)] {
                let finished = apply(&mut log, CleaningStep::finish(&pass, end, None)).await;
                assert!(matches!(finished, Err(RewriteError::Cancelled)));
            }
            assert_eq!(log.cleaning().cleaned, first);
        }
    });
}

#[test]
fn the_journal_restores_nothing_into_cleaned_segments_and_the_format_rises_with_the_first_checkpoint() {
    run(|root| async move {
        let config =
            DirConfig { journal: JournalConfig { files: 3, file_bytes: 64 << 10 }, ..DirConfig::default() };
        let id = options(&root, &small(), None).id;
        let notes = ReplicaNotes { copied_in: LeaderEpoch(3), ..ReplicaNotes::default() };
        for round in 0..4 {
            let (mut dir, task) = LogDir::open(Disk::open(&root).unwrap(), config.clone()).await.unwrap();
            assert_eq!(dir.meta().format_version, if round == 0 { 2 } else { 3 });
            let (mut log, recovered) = dir.open_log(id.clone(), small(), false, &mut |_| {}).await.unwrap();
            let kept: Vec<_> = (0..log.end().0).filter(|offset| offset % 5 == 0).collect();
            assert_eq!((log.end().0, recovered.corrupt), (if round == 0 { 0 } else { 36 }, vec![]));
            assert_eq!((offsets_from(&log, 0, 500).await, log.cleaning().notes == notes), (kept, round > 0));
            if round > 0 {
                log.restart(Offset(0)).await.unwrap();
            }
            for _ in 0..12 {
                append_synced(&mut log, 3, 100 - round * 10, round as i32).await;
            }
            log.roll().await.unwrap();
            clean(&mut log, |offset| offset % 5 == 0).await;
            log.save_replica_notes(notes).await.unwrap();
            dir.join_cluster("a handle from before the rise").await.unwrap();
            assert!(SegmentName::parse(&files(&root, ".log").await[0]).unwrap().rewritten.is_some());
            task.abort();
            assert!(task.await.is_err());
        }
    });
}
