//! Truncation, DeleteRecords, retention.

use norn_env::testing::run_on_hanging_disk;

use super::*;
use crate::config::Cleanup;

pub(super) async fn filled(root: &Path, config: &LogConfig) -> PartitionLog {
    let (mut log, _) = open(root, config, None).await;
    for n in 0..40 {
        append_synced(&mut log, 2, 60, n / 10).await;
    }
    log
}

#[test]
fn a_truncated_log_ends_at_a_batch_boundary_and_continues_there() {
    run(|root| async move {
        for target in [79, 60, 41, 40, 13, 1, 0] {
            let mut log = if target == 79 {
                filled(&root, &small()).await
            } else {
                open(&root, &small(), None).await.0
            };
            let end = log.truncate_to(Offset(target)).await.unwrap().0;
            assert_eq!(end, target & !1);
            assert!(log.flushed_offset().0 <= end);
            assert!(log.epochs().iter().all(|e| e.start.0 < end));
            assert_eq!(offsets_from(&log, 0, 500).await, (0..end).collect::<Vec<_>>());
            append_synced(&mut log, 1, 33, 20).await;
            assert_eq!(read_from(&log, end, 500).await[0].value.as_ref().unwrap().len(), 33);
            assert_eq!(log.truncate_to(Offset(end)).await.unwrap().0, end);

            let point = if target % 2 == 0 {
                Some(end)
            } else {
                log.sync().await.ok();
                None
            };
            if point.is_none() {
                log.close().await.unwrap();
            }

            let (log, _) = open(&root, &small(), point.map(|p: i64| p)).await;
            assert_eq!(offsets_from(&log, 0, 500).await, (0..end).collect::<Vec<_>>());
            log.close().await.unwrap();
        }
    });
}

#[test]
fn other_records_at_the_place_of_truncated_ones_are_not_corrupt() {
    run(|root| async move {
        let mut log = filled(&root, &small()).await;
        let before = log.view();
        let limit = log.position_of(log.end());
        log.truncate_to(Offset(40)).await.unwrap();
        for n in 0..50 {
            append_synced(&mut log, 1, 33 + n, 20).await;
        }

        let mut truncated = 0;
        for offset in 0..80 {
            match before.locate(Offset(offset), 100, limit).await {
                Err(ReadError::Truncated) if offset >= 40 => truncated += 1,
                found => assert!(found.is_ok(), "at {offset}: {found:?}"),
            }
        }
        assert!(truncated > 0);
        assert!(before.is_truncated() && !log.view().is_truncated());
        log.close().await.unwrap();
    });
}

#[test]
fn a_log_that_begins_anew_is_empty_wherever_it_begins() {
    run(|root| async move {
        for (epoch, start) in (1..).step_by(3).zip([300, 0, 50, 50, 7]) {
            let (mut log, _) = open(&root, &small(), None).await;
            let first = log.end();
            append_synced(&mut log, 2, 60, epoch).await;
            append_synced(&mut log, 2, 60, epoch + 1).await;
            log.delete_before(first.plus(1)).await.unwrap();
            log.restart(Offset(start)).await.unwrap();
            assert_eq!((log.start().0, log.end().0, log.epochs()), (start, start, &[][..]));
            append_synced(&mut log, 1, 33, epoch + 2).await;
            assert_eq!(offsets_from(&log, start, 500).await, [start]);

            let log = if start == 7 {
                log.close().await.unwrap();
                open(&root, &small(), Some(start + 1)).await.0
            } else {
                drop(log);
                open(&root, &small(), None).await.0
            };
            assert_eq!((log.start().0, log.end().0), (start, start + 1));
            assert_eq!(offsets_from(&log, start, 500).await, [start]);
            log.close().await.unwrap();
        }
    });
}

#[test]
fn a_restart_that_cannot_save_its_start_loses_no_records() {
    run_on_hanging_disk(|disk| async move {
        let root = tempfile::tempdir().unwrap();
        let (mut log, _) = open(root.path(), &small(), None).await;
        append_synced(&mut log, 2, 60, 0).await;

        disk.fill(root.path());
        assert!(log.restart(Offset(2)).await.unwrap_err().is_full());
        drop(log);

        disk.free_space();
        let (log, _) = open(root.path(), &small(), Some(2)).await;
        assert_eq!(offsets_from(&log, 0, 500).await, [0, 1]);
    });
}

#[test]
fn a_start_that_retention_cannot_save_on_a_full_disk_is_saved_later() {
    run_on_hanging_disk(|disk| async move {
        let root = tempfile::tempdir().unwrap();
        let config = LogConfig { retention_bytes: Some(4500), ..small() };
        let mut log = filled(root.path(), &config).await;
        // The disk was full at the first roll, so there is no checkpoint to overwrite.
        log.files.remove_file(&format!("t-0/{START_FILE}")).await.unwrap();

        disk.fill(root.path());
        let start = log.retain(0, log.end()).await.unwrap().start;
        assert!(start > Offset::ZERO);

        // The periodic check saves the start if the deletion itself has freed no space.
        disk.free_space();
        if log.check_retention(0, log.end()).unwrap() {
            log.retain(0, log.end()).await.unwrap();
        }
        drop(log);

        let options = OpenLog { is_replicated: true, ..options(root.path(), &config, Some(80)) };
        let (log, recovered) = PartitionLog::open(options, &mut |_| {}).await.unwrap();
        assert_eq!((log.start(), recovered.has_lost_records), (start, false));
    });
}

#[test]
fn a_crash_after_retention_on_a_full_disk_is_no_loss() {
    run_on_hanging_disk(|disk| async move {
        let root = tempfile::tempdir().unwrap();
        let config = LogConfig { retention_bytes: Some(4500), ..small() };
        let mut log = filled(root.path(), &config).await;
        log.files.remove_file(&format!("t-0/{START_FILE}")).await.unwrap();

        // Removed segments keep their space while a reader has them open.
        let open_segments = log.segments.clone();
        disk.fill(root.path());
        let start = log.retain(0, log.end()).await.unwrap().start;
        assert!(start > Offset::ZERO);
        drop(log);
        drop(open_segments);

        disk.free_space();
        let options = OpenLog { is_replicated: true, ..options(root.path(), &config, Some(80)) };
        let (mut log, recovered) = PartitionLog::open(options, &mut |_| {}).await.unwrap();
        assert_eq!((log.start(), recovered.has_lost_records), (start, false));

        // The checkpoint replaces the marker.
        log.retain(0, log.end()).await.unwrap();
        let entries = log.files.disk.list("t-0").await.unwrap();
        assert!(entries.iter().any(|entry| entry.name == START_FILE));
        assert!(log_start::markers(&entries).is_empty());
    });
}

#[test]
fn a_deletion_on_a_full_disk_frees_segments_and_is_durable() {
    run_on_hanging_disk(|disk| async move {
        for has_checkpoint in [true, false] {
            let root = tempfile::tempdir().unwrap();
            let mut log = filled(root.path(), &small()).await;
            let count = log.segments.len();
            let start = log.segments[2].base().plus(1);
            if !has_checkpoint {
                log.files.remove_file(&format!("t-0/{START_FILE}")).await.unwrap();
            }

            disk.fill(root.path());
            let deleted = log.delete_before(start).await;
            if deleted.is_ok() {
                log.finish_removals().await.unwrap();
            }
            assert_eq!(files(root.path(), ".log").await.len(), count - 2);
            drop(log);
            disk.free_space();

            let options = OpenLog { is_replicated: true, ..options(root.path(), &small(), Some(80)) };
            let (log, recovered) = PartitionLog::open(options, &mut |_| {}).await.unwrap();
            assert!(!recovered.has_lost_records);
            match deleted {
                Ok(deleted) => assert_eq!((deleted, log.start()), (start, start)),
                // The file cache may not have closed the removed segments yet.
                Err(error) => assert!(error.is_full() && !has_checkpoint, "{error}"),
            }
        }
    });
}

#[test]
fn a_marker_hides_no_loss_after_the_start_has_decreased() {
    run(|root| async move {
        open(&root, &small(), None).await.0.close().await.unwrap();
        open_raw(&root, &format!("{:020}.start", 500)).await;

        let (mut log, _) = open(&root, &small(), None).await;
        log.restart(Offset(7)).await.unwrap();
        for _ in 0..40 {
            append_synced(&mut log, 2, 60, 0).await;
        }
        let first = segment_name(7);
        log.files.remove_file(&format!("t-0/{first}")).await.unwrap();
        drop(log);

        let options = OpenLog { is_replicated: true, ..options(&root, &small(), Some(87)) };
        let (log, recovered) = PartitionLog::open(options, &mut |_| {}).await.unwrap();
        assert_eq!((log.start(), recovered.has_lost_records), (Offset(7), true));
    });
}

/// Runs a restart for `steps` operations on files. Returns whether it has ended.
async fn interrupt_restart(mut log: PartitionLog, start: Offset, mut steps: i32) -> bool {
    let mut restart = Box::pin(log.restart(start));
    // Each wakeup is the end of an operation on a file.
    let has_ended = std::future::poll_fn(move |cx| {
        steps -= 1;
        if steps < 0 {
            return false.into();
        }
        restart.as_mut().poll(cx).map(|restarted| restarted.is_ok())
    });
    let has_ended = has_ended.await;
    // The disk completes a file replacement that has begun, which must not overlap with the next opening.
    norn_env::clock::sleep(norn_env::clock::Duration::from_millis(50)).await;
    has_ended
}

#[test]
fn an_interrupted_restart_never_moves_the_start_back() {
    run(|root| async move {
        for steps in 1.. {
            let (mut log, _) = open(&root, &small(), None).await;
            let start = log.end().plus(2);
            append_synced(&mut log, 2, 60, steps).await;
            append_synced(&mut log, 2, 60, steps).await;
            log.delete_before(start).await.unwrap();
            let has_ended = interrupt_restart(log, start, steps).await;
            let (log, _) = open(&root, &small(), None).await;
            assert_eq!(log.start(), start, "after {steps} steps");
            log.close().await.unwrap();
            if has_ended {
                break;
            }
        }
    });
}

#[test]
fn an_interrupted_restart_never_leaves_the_end_before_the_new_start() {
    run(|root| async move {
        for steps in 1.. {
            let (mut log, _) = open(&root, &small(), None).await;
            append_synced(&mut log, 2, 60, steps).await;
            let start = log.end();
            append_synced(&mut log, 2, 60, steps).await;
            let has_ended = interrupt_restart(log, start, steps).await;
            let (log, _) = open(&root, &small(), None).await;
            assert!(log.end() >= start, "after {steps} steps");
            assert!(log.start() < start || log.end() == start, "former records after {steps} steps");
            log.close().await.unwrap();
            if has_ended {
                break;
            }
        }
    });
}

#[test]
fn a_truncation_without_records_still_removes_later_epochs() {
    run(|root| async move {
        let mut log = filled(&root, &small()).await;
        log.assign_epoch(LeaderEpoch(30), log.end()).await.unwrap();
        log.truncate_to(Offset(500)).await.unwrap();
        assert_eq!((log.epochs.cache().latest(), log.end().0), (Some(LeaderEpoch(3)), 80));
    });
}

#[test]
fn a_flush_from_before_a_truncation_does_not_cover_later_records() {
    run(|root| async move {
        let mut log = filled(&root, &small()).await;
        append(&mut log, 2, 60, 4).await;
        let early = log.sync();
        log.truncate_to(Offset(50)).await.unwrap();
        for _ in 0..20 {
            append(&mut log, 2, 60, 5).await;
        }

        let durable = early.await.unwrap();
        assert_eq!(durable, Offset(50));
        log.synced(durable);
        assert_eq!(log.flushed_offset(), Offset(50));
        let durable = log.sync().await.unwrap();
        log.synced(durable);
        assert_eq!(log.flushed_offset(), Offset(90));
    });
}

#[test]
fn deleted_records_do_not_return_after_a_restart() {
    run(|root| async move {
        let mut log = filled(&root, &small()).await;
        assert_eq!(log.delete_before(Offset(31)).await.unwrap(), Offset(31));
        assert_eq!(log.delete_before(Offset(20)).await.unwrap(), Offset(31));
        assert!(log.segments[0].base().0 <= 31 && log.segments[1].base().0 > 31);
        let below = fetch(&log.view(), 30, 100, limit(&log)).await;
        assert!(matches!(below, Err(ReadError::OutOfRange { .. })));
        assert_eq!(offsets_from(&log, 31, 300).await, (31..80).collect::<Vec<_>>());
        log.close().await.unwrap();

        let (mut log, _) = open(&root, &small(), None).await;
        assert_eq!(log.start(), Offset(31));
        assert!(matches!(log.delete_before(Offset(81)).await, Err(LogError::OutOfRange { .. })));
        log.delete_before(Offset(80)).await.unwrap();
        assert_eq!((log.start(), log.end()), (Offset(80), Offset(80)));
        assert_eq!(log.segments.len(), 1);
        append_synced(&mut log, 1, 10, 9).await;
        assert_eq!(offsets_from(&log, 80, 300).await, [80]);
    });
}

#[test]
fn a_view_from_before_retention_is_still_readable() {
    run(|root| async move {
        let mut log = filled(&root, &small()).await;
        let view = log.view();
        let end = limit(&log);
        log.delete_before(Offset(80)).await.unwrap();
        log.finish_removals().await.unwrap();
        for at in 0..80 {
            assert!(!fetch(&view, at, 500, end).await.unwrap().is_empty());
        }
    });
}

#[test]
fn retention_by_size_keeps_at_least_what_is_configured() {
    run(|root| async move {
        let config = LogConfig { retention_bytes: Some(4500), ..small() };
        let mut log = filled(&root, &config).await;
        let before = log.view().size();
        assert_eq!(log.retain(0, Offset(0)).await.unwrap().segments, 0, "never above the high watermark");
        let deleted = log.retain(0, log.end()).await.unwrap();
        let after = log.view().size();
        assert!(deleted.segments > 0 && before - after == deleted.bytes);
        assert!((4500..6500).contains(&after), "{after}");
        assert_eq!((deleted.start, log.start()), (log.segments[0].base(), log.segments[0].base()));
        log.finish_removals().await.unwrap();
        assert_eq!(files(&root, ".log").await.len(), log.segments.len());
        assert!(log.epochs.cache().epoch_at(log.start()).is_some());

        let start = log.start();
        log.close().await.unwrap();
        assert_eq!(open(&root, &config, None).await.0.start(), start);
    });
}

#[test]
fn retention_by_time_uses_the_timestamps_of_the_records() {
    run(|root| async move {
        let config = LogConfig { retention_ms: Some(100), ..small() };
        let mut log = filled(&root, &config).await;
        // The last record has the timestamp 1079.
        assert_eq!(log.retain(1100, log.end()).await.unwrap().segments, 0);
        let first_ts = log.segments[0].max_timestamp();
        let deleted = log.retain(first_ts + 101, log.end()).await.unwrap();
        assert_eq!(deleted.segments, 1);

        let rest = log.segments.len();
        let deleted = log.retain(5000, log.end()).await.unwrap();
        assert_eq!(deleted.segments, rest);
        assert_eq!((log.start(), log.end(), log.segments.len()), (Offset(80), Offset(80), 1));
        assert_eq!(log.retain(9000, log.end()).await.unwrap().segments, 0, "an empty log stays as it is");
        append_synced(&mut log, 2, 60, 7).await;
        log.close().await.unwrap();
        let (log, _) = open(&root, &config, None).await;
        assert_eq!((log.start(), log.end()), (Offset(80), Offset(82)));
    });
}

#[test]
fn compacted_topics_are_never_subject_to_retention() {
    run(|root| async move {
        let config = LogConfig {
            cleanup: Cleanup::Compact,
            retention_ms: Some(1),
            retention_bytes: Some(1),
            ..small()
        };
        let mut log = filled(&root, &config).await;
        assert_eq!(log.retain(i64::MAX, log.end()).await.unwrap().segments, 0);
        log.set_config(LogConfig { cleanup: Cleanup::CompactDelete, ..config });
        assert!(log.retain(i64::MAX, log.end()).await.unwrap().segments > 0);
    });
}

#[test]
fn the_producers_can_be_rebuilt_after_a_truncation() {
    run(|root| async move {
        let mut log = filled(&root, &small()).await;
        log.store_producer_snapshot(Bytes::from_static(b"at 80")).await.unwrap();
        log.truncate_to(Offset(60)).await.unwrap();
        let mut batches = 0;
        let mut visit = |visit: Visit<'_>| match visit {
            Visit::Batch(_) => batches += 1,
            Visit::Snapshot { .. } => panic!("the snapshot knows of records that are gone"),
            Visit::Corrupt { .. } | Visit::Marker(..) => panic!("nothing is corrupt, or a marker"),
        };
        assert_eq!(log.replay_producers(&mut visit).await.unwrap(), None);
        assert_eq!(batches, 30);
    });
}
