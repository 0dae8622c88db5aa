//! The files of deleted segments are removed in the background. A test delays that by holding the disk's only permit.

use norn_env::clock::{self, Duration};
use norn_env::testing::run_on_hanging_disk;

use super::truncation::filled;
use super::*;

#[test]
fn a_log_accepts_records_while_its_deleted_segments_wait_for_their_removal() {
    run(|root| async move {
        let mut log = filled(&root, &small()).await;
        let permit = log.files.removals.acquire(1).await;
        for _ in 0..2 {
            let start = log.segments[1].base();
            assert_eq!(log.delete_before(start).await.unwrap(), start);
            append_synced(&mut log, 2, 60, 4).await;
        }
        assert_eq!(files(&root, ".log").await.len(), log.segments.len() + 2);

        drop(permit);
        log.finish_removals().await.unwrap();
        assert_eq!(files(&root, ".log").await.len(), log.segments.len());
    });
}

#[test]
fn recovery_completes_a_removal_that_a_shutdown_or_a_power_loss_has_interrupted() {
    for is_clean in [true, false] {
        run(move |root| async move {
            let mut log = filled(&root, &small()).await;
            let _permit = log.files.removals.acquire(1).await;
            let second = segment_name(log.segments[1].base().0);
            let start = log.segments[3].base();
            log.delete_before(start).await.unwrap();
            let kept = log.segments.len();
            // A power loss may keep any of the removals.
            log.files.remove_file(&format!("t-0/{second}")).await.unwrap();
            if is_clean {
                log.close().await.unwrap();
            } else {
                drop(log);
            }

            let flushed = if is_clean { None } else { Some(80) };
            let options = OpenLog { is_replicated: true, ..options(&root, &small(), flushed) };
            let (log, recovered) = PartitionLog::open(options, &mut |_| {}).await.unwrap();
            assert!(!recovered.has_lost_records);
            assert_eq!(files(&root, ".log").await.len(), kept);
            assert_eq!(offsets_from(&log, start.0, 500).await, (start.0..80).collect::<Vec<_>>());
        });
    }
}

#[test]
fn a_restart_reuses_the_name_of_a_deleted_segment_only_after_its_removal() {
    run(|root| async move {
        let mut log = filled(&root, &small()).await;
        let permit = log.files.removals.acquire(1).await;
        log.delete_before(log.segments[2].base()).await.unwrap();

        let release = async move {
            clock::sleep(Duration::from_millis(50)).await;
            drop(permit);
        };
        let (restarted, ()) = futures::join!(log.restart(Offset::ZERO), release);
        restarted.unwrap();
        append_synced(&mut log, 2, 60, 5).await;
        log.finish_removals().await.unwrap();
        assert_eq!(files(&root, ".log").await, [segment_name(0)]);
    });
}

#[test]
fn an_active_segment_without_remaining_records_is_removed() {
    run(|root| async move {
        let mut log = filled(&root, &small()).await;
        log.delete_before(Offset(80)).await.unwrap();
        log.finish_removals().await.unwrap();
        assert_eq!(files(&root, ".log").await, [segment_name(80)]);

        // A crash before the roll leaves the segment to retention.
        append_synced(&mut log, 2, 60, 4).await;
        log_start::save(&mut log.files, Offset(82)).await.unwrap();
        drop(log);
        let (mut log, _) = open(&root, &small(), Some(82)).await;
        assert!(log.check_retention(0, log.end()).unwrap());
        log.retain(0, log.end()).await.unwrap();
        log.finish_removals().await.unwrap();
        assert_eq!(files(&root, ".log").await, [segment_name(82)]);
    });
}

/// Appends 20 records of 100 kB each.
async fn append_large(log: &mut PartitionLog) {
    for _ in 0..20 {
        append(log, 1, 100_000, 0).await;
    }
}

#[test]
fn retention_bytes_bounds_a_log_whose_segments_could_be_larger() {
    run(|root| async move {
        let config = LogConfig { segment_bytes: 1 << 30, retention_bytes: Some(1_500_000), ..small() };
        let (mut log, _) = open(&root, &config, None).await;
        for start in [0, 20, 40] {
            append_large(&mut log).await;
            assert!(log.check_retention(0, log.end()).unwrap());
            assert_eq!(log.retain(0, log.end()).await.unwrap().start, Offset(start));
            assert!(!log.check_retention(0, log.end()).unwrap());
        }
    });
}

#[test]
fn deletions_that_never_reach_the_log_end_free_space() {
    run(|root| async move {
        let (mut log, _) = open(&root, &LogConfig { segment_bytes: 1 << 30, ..small() }, None).await;
        for first_stored in [0, 20, 40] {
            append_large(&mut log).await;
            log.delete_before(log.end().plus(-1)).await.unwrap();
            assert_eq!(log.first_stored(), Offset(first_stored));
        }
    });
}

#[test]
fn a_failed_fsync_of_a_removal_takes_the_log_offline() {
    run_on_hanging_disk(|disk| async move {
        let root = tempfile::tempdir().unwrap();
        let mut log = filled(root.path(), &small()).await;
        let permit = log.files.removals.acquire(1).await;
        log.delete_before(log.segments[1].base()).await.unwrap();

        disk.fail_next_sync("t-0");
        drop(permit);
        let error = log.finish_removals().await.unwrap_err();
        assert!(matches!(&error, LogError::Offline { reason } if reason.starts_with("sync t-0")), "{error}");
        assert!(log.fault().is_some());
    });
}
