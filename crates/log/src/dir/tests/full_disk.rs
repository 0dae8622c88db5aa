//! A replay that is interrupted, or finds the disk full.

use super::*;
use crate::dir::journal::replay_plan::FileOperation;
use crate::error::is_full;
use crate::reserve;

const RESERVE: &str = ".norn-reserve";

/// Kills a directory whose newest records are only in its journal. Returns the acknowledged content of each log.
async fn kill_with_unwritten_records(root: &Path) -> Vec<(String, Vec<u8>)> {
    let (dir, task) = open(root).await;
    let logs = fill(&dir, 4, 60).await;
    crash(dir, task).await;

    let files = Files { disk: Disk::open(root).unwrap() };
    let (plan, _) = journal::replay::read_plan(&files, config().journal).await.unwrap();
    let mut shortened = 0;
    for ((log, _), operations) in &plan.segments {
        let Some(FileOperation::Write { position, bytes }) = operations.last() else { continue };
        let file = segment(root, log).await;
        if position + bytes.len() as u64 == file.len().await.unwrap() {
            file.truncate(*position).await.unwrap();
            file.sync_data().await.unwrap();
            shortened += 1;
        }
    }
    assert!(shortened > 0, "the journal has no log's last append");
    logs
}

async fn assert_recovered(root: &Path, logs: &[(String, Vec<u8>)]) {
    let (dir, task) = open(root).await;
    assert!(!dir.is_journal_corrupt);
    for (name, written) in logs {
        assert!(content(root, name).await == written, "{name}");
    }
    crash(dir, task).await;
}

#[test]
fn an_interrupted_replay_is_repeated() {
    run(|root| async move {
        let logs = kill_with_unwritten_records(&root).await;
        let files = Files { disk: Disk::open(&root).unwrap() };
        let mut lens = vec![];
        for (name, _) in &logs {
            lens.push(content(&root, name).await.len());
        }

        // The first log keeps none of the replayed bytes, and each other log a quarter more.
        journal::replay::replay(&files, config().journal).await.unwrap();
        for (n, ((name, written), len)) in logs.iter().zip(lens).enumerate() {
            let kept = len + (written.len() - len) * n / 4;
            segment(&root, name).await.truncate(kept as u64).await.unwrap();
        }
        assert_recovered(&root, &logs).await;
    });
}

#[test]
fn a_replay_on_a_full_disk_uses_the_reserve() {
    run_on_hanging_disk(|faults| async move {
        let root = tempfile::tempdir().unwrap();
        let logs = kill_with_unwritten_records(root.path()).await;
        let disk = Disk::open(root.path()).unwrap();
        reserve::keep(&disk, 256 << 10).await.unwrap();
        faults.fill(root.path());

        assert_recovered(root.path(), &logs).await;
        assert!(!disk.exists(RESERVE).await.unwrap());
    });
}

#[test]
fn a_replay_without_space_gives_advice_and_a_later_start_recovers_everything() {
    run_on_hanging_disk(|faults| async move {
        let root = tempfile::tempdir().unwrap();
        let logs = kill_with_unwritten_records(root.path()).await;
        let disk = Disk::open(root.path()).unwrap();
        faults.fill(root.path());

        for _ in 0..2 {
            let error = LogDir::open(disk.clone(), config()).await.err().unwrap();
            assert!(matches!(&error, DirError::Disk { source, .. } if is_full(source)), "{error}");
            assert!(error.to_string().contains("Add or free 1 MiB"), "{error}");
        }
        faults.free_space();
        assert_recovered(root.path(), &logs).await;
    });
}

#[test]
fn a_replay_writes_again_after_an_fsync_that_found_no_space() {
    run_on_hanging_disk(|faults| async move {
        let root = tempfile::tempdir().unwrap();
        let logs = kill_with_unwritten_records(root.path()).await;
        let disk = Disk::open(root.path()).unwrap();
        reserve::keep(&disk, 256 << 10).await.unwrap();
        faults.fail_next_sync_as_full("t-0/");

        let (dir, task) = open(root.path()).await;
        assert!(dir.report().lost_unsynced, "the failed fsync may have dropped other writes too");
        assert!(!disk.exists(RESERVE).await.unwrap());
        crash(dir, task).await;
        assert_recovered(root.path(), &logs).await;
    });
}
