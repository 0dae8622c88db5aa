//! A log syncs its directory before it relies on a change there. A failure of that sync shows what was done before it.

use norn_env::testing::run_on_hanging_disk;

use super::*;

async fn two_segments(root: &Path) -> PartitionLog {
    let (mut log, _) = open(root, &small(), None).await;
    while log.segments.len() < 2 {
        append_synced(&mut log, 2, 60, 0).await;
    }
    log
}

#[test]
fn a_restart_removes_producer_snapshots_durably() {
    run_on_hanging_disk(|disk| async move {
        let root = tempfile::tempdir().unwrap();
        let (mut log, _) = open(root.path(), &small(), None).await;
        log.snapshots.store(&log.files, Offset::ZERO, &Bytes::from("producers")).await.unwrap();

        disk.fail_next_sync("t-0");
        assert!(log.restart(Offset::ZERO).await.is_err());
        assert!(files(root.path(), SNAPSHOT_SUFFIX).await.is_empty());
    });
}

#[test]
fn recovery_removes_segments_only_below_a_durable_log_start() {
    run_on_hanging_disk(|disk| async move {
        let root = tempfile::tempdir().unwrap();
        let mut log = two_segments(root.path()).await;
        log_start::save(&mut log.files, log.segments[1].base()).await.unwrap();
        let reopening = options(root.path(), &small(), Some(log.end().0));
        drop(log);

        for (path, step) in [("t-0", "sync"), (START_FILE, "sync the start of")] {
            disk.fail_next_sync(path);
            let opened = PartitionLog::open(reopening.clone(), &mut |_: Visit<'_>| {}).await;
            assert!(matches!(opened, Err(LogError::Io { operation, .. }) if operation == step), "{step}");
            assert!(files(root.path(), ".log").await.contains(&segment_name(0)));
        }
    });
}

#[test]
fn a_repair_writes_only_once_the_index_is_durably_removed() {
    run_on_hanging_disk(|disk| async move {
        let root = tempfile::tempdir().unwrap();
        two_segments(root.path()).await.close().await.unwrap();
        let whole = read_raw(root.path(), &segment_name(0)).await;
        let mut corrupt = whole.clone();
        corrupt[100] ^= 1;
        write_raw(root.path(), &segment_name(0), corrupt.clone()).await;

        let (mut log, _) = open(root.path(), &small(), None).await;
        let range = log.view().corrupt_range(Offset::ZERO).await.unwrap().unwrap();
        let replacement = log.view().replacement(&range, &Bytes::from(whole)).unwrap();
        disk.fail_next_sync("t-0");
        assert!(log.repair(replacement).await.is_err());
        assert_eq!(read_raw(root.path(), &segment_name(0)).await, corrupt);
    });
}
