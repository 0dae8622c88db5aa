//! Whatever happens to the files of a closed replica, its next opening has all its records or says that it has not.

use std::collections::BTreeMap;

use super::*;
use crate::dir::{DirConfig, DirExit, JournalConfig, LogDir};
use crate::epoch_cache::EpochStart;
use norn_env::clock::{self, Duration};
use norn_env::task::Handle;

type Files = BTreeMap<String, Bytes>;

/// What the opening of a replica says.
#[derive(Debug, PartialEq)]
enum Verdict {
    Whole,
    Incomplete,
    Refused,
}

fn id() -> LogId {
    LogId { topic: "t".into(), partition: 0, topic_id: TopicId(uuid::Uuid::from_u128(7)) }
}

async fn open_dir(root: &Path) -> (LogDir, Handle<DirExit>) {
    let config =
        DirConfig { node_id: 1, cluster_id: None, journal: JournalConfig { files: 2, file_bytes: 32 << 10 } };
    LogDir::open(Disk::open(root).unwrap(), config).await.unwrap()
}

async fn open_replica(dir: &LogDir) -> Result<(PartitionLog, Recovered), LogError> {
    match dir.open_log(id(), small(), true, &mut |_| {}).await {
        Err(LogError::Unidentified { .. }) => {
            dir.identify(&id()).await?;
            dir.open_log(id(), small(), true, &mut |_| {}).await
        }
        opened => opened,
    }
}

async fn copy(root: &Path) -> Files {
    let mut copied = Files::new();
    for name in files(root, "").await {
        let bytes = read_raw(root, &name).await;
        copied.insert(name, bytes.into());
    }
    copied
}

async fn replace_files(root: &Path, files: &Files) {
    let disk = Disk::open(root).unwrap();
    disk.remove_dir("t-0").await.unwrap();
    disk.create_dir_all("t-0").await.unwrap();
    for (name, bytes) in files {
        write_raw(root, name, bytes.to_vec()).await;
    }
}

/// Writes a log of several segments, of which the first are deleted. Returns an older copy of its files, whose last records were
/// truncated since, and its epochs. With `saves_epochs` the copy and the log each have another file of epochs.
async fn history(root: &Path, saves_epochs: bool) -> (Files, Vec<EpochStart>) {
    let (dir, task) = open_dir(root).await;
    let (mut log, _) = open_replica(&dir).await.unwrap();
    let mut older = Files::new();
    for epoch in 0..4 {
        for _ in 0..8 {
            append_synced(&mut log, 2, 60 + epoch as usize, epoch).await;
        }
        if saves_epochs && epoch < 3 {
            log.epochs.save(&log.files).await.unwrap();
        }
        if epoch == 1 {
            older = copy(root).await;
            log.truncate_to(log.end().plus(-4)).await.unwrap();
        }
    }
    log.delete_before(Offset(20)).await.unwrap();
    log.finish_removals().await.unwrap();

    let epochs = log.epochs().to_vec();
    dir.close_log(log).await.unwrap();
    dir.close().await.unwrap();
    task.await.unwrap().unwrap();
    (older, epochs)
}

/// Opens the replica and closes it again. It must not begin later or end elsewhere, nor have other epochs.
async fn verdict(root: &Path, epochs: &[EpochStart]) -> Verdict {
    let (dir, task) = open_dir(root).await;
    let verdict = match open_replica(&dir).await {
        Err(LogError::RecordsLost { .. }) => Verdict::Refused,
        Err(other) => panic!("{other}"),
        Ok((log, recovered)) => {
            assert!(log.start() <= Offset(20) && log.end() == Offset(60), "{} to {}", log.start(), log.end());
            assert!(log.epochs().ends_with(&epochs[1..]), "{:?}", log.epochs());
            if !recovered.has_lost_records {
                assert_eq!(offsets_from(&log, 20, 3000).await, (20..60).collect::<Vec<_>>());
            }
            dir.close_log(log).await.unwrap();
            if recovered.has_lost_records { Verdict::Incomplete } else { Verdict::Whole }
        }
    };
    dir.close().await.unwrap();
    task.await.unwrap().unwrap();
    verdict
}

/// The verdict on a log whose files were changed. A second start must come to the same.
async fn verdict_after(
    root: PathBuf,
    saves_epochs: bool,
    change: impl FnOnce(&mut Files, &Files),
) -> Verdict {
    let disk = Disk::open(&root).unwrap();
    for entry in disk.list("").await.unwrap() {
        if entry.is_dir {
            disk.remove_dir(&entry.name).await.unwrap()
        } else {
            disk.remove(&entry.name).await.unwrap()
        }
    }

    let (older, epochs) = history(&root, saves_epochs).await;
    let mut files = copy(&root).await;
    change(&mut files, &older);
    replace_files(&root, &files).await;
    let first = verdict(&root, &epochs).await;
    assert_eq!(verdict(&root, &epochs).await, first, "the first start has hidden the loss");
    first
}

#[test]
fn no_change_of_one_file_goes_unnoticed_unless_it_costs_nothing() {
    run(|root| async move {
        history(&root, true).await;
        let mut verdicts = vec![];
        for name in files(&root, "").await {
            for harm in 0..4 {
                let change = |files: &mut Files, older: &Files| match (harm, older.get(&name)) {
                    (0, _) => {
                        files.remove(&name);
                    }
                    (1 | 2, _) => {
                        if let Some(bytes) = files.get_mut(&name) {
                            bytes.truncate(bytes.len() * (harm - 1) / 2);
                        }
                    }
                    (_, older) => files.extend(older.map(|bytes| (name.clone(), bytes.clone()))),
                };
                verdicts.push(verdict_after(root.clone(), true, change).await);
            }
        }
        for expected in [Verdict::Whole, Verdict::Incomplete, Verdict::Refused] {
            assert!(verdicts.contains(&expected), "{verdicts:?}");
        }
    });
}

#[test]
fn a_first_segment_that_is_lost_with_its_index_is_no_deletion() {
    run(|root| async move {
        let change = |files: &mut Files, _: &Files| {
            let first = files.keys().next().unwrap()[..20].to_owned();
            files.retain(|name, _| !name.starts_with(&first));
        };
        assert_eq!(verdict_after(root, false, change).await, Verdict::Incomplete);
    });
}

#[test]
fn a_directory_that_was_emptied_or_replaced_is_refused() {
    run(|root| async move {
        for saves_epochs in [false, true] {
            let emptied = verdict_after(root.clone(), saves_epochs, |files, _| files.clear()).await;
            assert_eq!(emptied, Verdict::Refused);
        }
        let replaced = verdict_after(root, false, |files, older| files.clone_from(older)).await;
        assert_eq!(replaced, Verdict::Refused);
    });
}

#[test]
fn a_discarded_log_begins_at_zero_and_its_remains_are_kept() {
    run(|root| async move {
        verdict_after(root.clone(), false, |files, older| files.clone_from(older)).await;
        let (dir, _task) = open_dir(&root).await;
        assert!(open_replica(&dir).await.is_err());
        let kept = dir.discard_lost(&id()).await.unwrap().unwrap();
        assert!(!dir.disk().list(&kept).await.unwrap().is_empty());
        let (log, recovered) = open_replica(&dir).await.unwrap();
        assert_eq!((log.start(), log.end(), recovered.has_lost_records), (Offset(0), Offset(0), false));
    });
}

#[test]
fn a_replica_that_has_lost_records_and_the_epochs_in_its_journal_is_refused() {
    run(|root| async move {
        let (mut log, _) = open(&root, &small(), None).await;
        append_synced(&mut log, 2, 60, 0).await;
        log.epochs.save(&log.files).await.unwrap();
        let older = read_raw(&root, EPOCHS_FILE).await;
        append_synced(&mut log, 2, 60, 1).await;
        drop(log);
        write_raw(&root, EPOCHS_FILE, older).await;

        let options =
            OpenLog { is_journal_corrupt: true, is_replicated: true, ..options(&root, &small(), Some(6)) };
        let error = PartitionLog::open(options, &mut |_| {}).await.err();
        assert!(matches!(error, Some(LogError::RecordsLost { .. })), "{error:?}");
    });
}

async fn kill(task: Handle<DirExit>) {
    task.abort();
    // A real process's writes do not continue after its death.
    clock::sleep(Duration::from_millis(20)).await;
    let _ = task.await;
}

/// Appends ten batches, records their high watermark, and ends without closing anything. Returns the name of their segment.
async fn killed_after_writes(root: &Path, config: LogConfig) -> String {
    let (dir, task) = open_dir(root).await;
    let (mut log, _) = dir.open_log(id(), config, true, &mut |_| {}).await.unwrap();
    for _ in 0..10 {
        append(&mut log, 2, 60, 0).await;
    }
    log.record_high_watermark(log.end());
    clock::sleep(Duration::from_secs(1)).await;
    drop((log, dir));
    kill(task).await;
    segment_name(0)
}

#[test]
fn records_that_were_written_without_a_sync_are_missed_after_a_kill() {
    run(|root| async move {
        let name =
            killed_after_writes(&root, LogConfig { flush: FlushMode::Async, ..LogConfig::default() }).await;
        resize(&root, &name, -300).await;
        for start in 1..=2 {
            let (dir, task) = open_dir(&root).await;
            let (log, recovered) = open_replica(&dir).await.unwrap();
            assert_eq!((log.end(), recovered.has_lost_records), (Offset(20), true), "start {start}");
            // The journal records the end at which a log was opened a moment later.
            clock::sleep(Duration::from_secs(1)).await;
            drop((log, dir));
            kill(task).await;
        }
    });
}

/// Leaves a journal without its spare file, as if that had held a truncation, and a segment that has lost `lost_bytes` with the power.
async fn lose_journal_file_and_power(root: &Path, lost_bytes: i64) {
    let (dir, task) = open_dir(root).await;
    let (mut log, _) = dir.open_log(id(), LogConfig::default(), true, &mut |_| {}).await.unwrap();
    for _ in 0..10 {
        append_synced(&mut log, 2, 60, 0).await;
    }
    drop((log, dir));
    kill(task).await;
    resize(root, &segment_name(0), -lost_bytes).await;
    let disk = Disk::open(root).unwrap();
    disk.remove(".journal/0001").await.unwrap();
    disk.remove(".lock").await.unwrap();
}

#[test]
fn a_replica_is_refused_if_a_corrupt_journal_has_restored_its_records() {
    run(|root| async move {
        lose_journal_file_and_power(&root, 300).await;
        for start in 1..=2 {
            let (dir, task) = open_dir(&root).await;
            let error = open_replica(&dir).await.err();
            assert!(matches!(error, Some(LogError::RecordsLost { .. })), "start {start}: {error:?}");
            drop(dir);
            kill(task).await;
        }

        let (dir, _task) = open_dir(&root).await;
        dir.discard_lost(&id()).await.unwrap();
        assert_eq!(open_replica(&dir).await.unwrap().0.end(), Offset::ZERO);
    });
}

#[test]
fn a_replica_is_kept_if_a_corrupt_journal_only_repeats_its_records() {
    run(|root| async move {
        lose_journal_file_and_power(&root, 0).await;
        let (dir, _task) = open_dir(&root).await;
        assert_eq!(open_replica(&dir).await.unwrap().0.end(), Offset(20));
    });
}

#[test]
fn a_log_without_other_replicas_keeps_what_a_corrupt_journal_has_restored() {
    run(|root| async move {
        lose_journal_file_and_power(&root, 300).await;
        for is_replicated in [false, true] {
            let (dir, task) = open_dir(&root).await;
            let (log, _) = dir.open_log(id(), small(), is_replicated, &mut |_| {}).await.unwrap();
            assert_eq!(log.end(), Offset(20));
            drop((log, dir));
            kill(task).await;
        }
    });
}
