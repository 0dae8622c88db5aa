//! No acknowledged record in a tail is lost, whatever happens to the process and its disk.

use std::path::Path;

use norn_env::disk::{Disk, Open};
use norn_env::task::Handle;
use norn_env::testing::run_on_hanging_disk;
use norn_protocol::types::{LeaderEpoch, TopicId};

use super::*;
use crate::dir::{DirConfig, DirExit, JournalConfig, LOCK, LogDir, TAILS_MARK};
use crate::testing::{produced, run};
use crate::{FlushMode, LogConfig, LogError, LogId, PartitionLog, RenameReason};

const SEGMENT: &str = "t-0/00000000000000000000.log";

struct Busy {
    dir: LogDir,
    task: Handle<DirExit>,
    log: PartitionLog,
    memory: Budget,
}

async fn open_dir(root: &Path) -> (LogDir, Handle<DirExit>) {
    let journal = JournalConfig { files: 3, file_bytes: 256 << 10 };
    LogDir::open(Disk::open(root).unwrap(), DirConfig { journal, ..DirConfig::default() }).await.unwrap()
}

async fn open_log(dir: &LogDir) -> Result<PartitionLog, LogError> {
    let id = LogId { topic: "t".into(), partition: 0, topic_id: TopicId(uuid::Uuid::from_u128(7)) };
    Ok(dir.open_log(id, LogConfig::default(), false, &mut |_| {}).await?.0)
}

async fn append(log: &mut PartitionLog, len: usize) -> Result<(), LogError> {
    log.append(&[produced(log.end().0, 1, len)], LeaderEpoch(1), None).await
}

async fn acknowledge(log: &mut PartitionLog, len: usize) {
    append(log, len).await.unwrap();
    let flushed = log.sync().await.unwrap();
    log.synced(flushed);
}

async fn stored_len(dir: &LogDir, path: &str) -> u64 {
    dir.disk().open_file(path, Open::Read).await.unwrap().len().await.unwrap()
}

async fn is_marked(dir: &LogDir) -> bool {
    dir.files.read(LOCK).await.unwrap().unwrap().ends_with(TAILS_MARK.as_bytes())
}

impl Busy {
    /// A directory that defers all writes, and writes no tail by itself. Its log has ten acknowledged records in its tail.
    async fn open(root: &Path, memory_bytes: u64) -> Busy {
        let (dir, task) = open_dir(root).await;
        let mut log = open_log(&dir).await.unwrap();
        let memory = Budget::new("tails", memory_bytes);
        dir.defer_writes(TailLimits { memory: memory.clone(), min_free_bytes: 0 });
        // The periodic task waits for a count of 0 to rise.
        dir.tails.appends.store(1, Relaxed);
        assert!(dir.tails.mark(&dir.files).await);
        dir.tails.set_deferring(true);

        while dir.sync_times().totals().copied_bytes == 0 {
            acknowledge(&mut log, 10).await;
        }
        for _ in 0..10 {
            acknowledge(&mut log, 1000).await;
        }
        assert!(stored_len(&dir, SEGMENT).await + 10_000 < log.view().size());
        Busy { dir, task, log, memory }
    }

    /// Returns the end of the acknowledged records.
    async fn kill(self) -> Offset {
        self.task.abort();
        assert!(self.task.await.is_err());
        self.log.flushed_offset()
    }
}

async fn assert_has_all(log: &PartitionLog, end: Offset) {
    assert!(log.end() >= end, "the log ends at {}, before {end}", log.end());
    let view = log.view();
    let batches =
        view.read_verified(Offset::ZERO, u64::MAX, log.position_of(log.end())).await.unwrap().unwrap();
    assert_eq!(batches.len() as u64, view.size());
}

#[test]
fn only_a_busy_directory_defers() {
    assert!(!is_busy(BUSY_APPENDS - 1, false));
    assert!(is_busy(BUSY_APPENDS, false));
    assert!(is_busy(BUSY_APPENDS - 1, true));
    assert!(!is_busy(1, true));
}

#[test]
fn a_directory_defers_while_it_is_busy_and_has_space() {
    run_on_hanging_disk(|_| async move {
        for (min_free_bytes, defers) in [(0, true), (u64::MAX, false)] {
            let root = tempfile::tempdir().unwrap();
            let (dir, _task) = open_dir(root.path()).await;
            let memory = Budget::new("tails", 1 << 20);
            dir.defer_writes(TailLimits { memory: memory.clone(), min_free_bytes });
            let mut log = open_log(&dir).await.unwrap();
            for _ in 0..BUSY_APPENDS {
                append(&mut log, 10).await.unwrap();
            }
            clock::sleep(PERIOD * 3 / 2).await;

            acknowledge(&mut log, 10).await;
            assert_eq!(memory.in_flight() > 0, defers);
            assert_eq!(is_marked(&dir).await, defers);
            clock::sleep(PERIOD).await;
            assert_eq!(stored_len(&dir, SEGMENT).await, log.view().size());
            assert_eq!(memory.in_flight(), 0);
            assert!(!is_marked(&dir).await);
        }
    });
}

#[test]
fn a_kill_loses_only_the_tails_and_no_acknowledged_record() {
    run(|root| async move {
        let busy = Busy::open(&root, 1 << 20).await;
        assert_has_all(&busy.log, busy.log.end()).await;
        let end = busy.kill().await;

        let (dir, _task) = open_dir(&root).await;
        assert!(dir.report().lost_unsynced && !dir.report().lost_written && !dir.report().lost_journal);
        assert_has_all(&open_log(&dir).await.unwrap(), end).await;
        dir.note_boot().await.unwrap();
        assert!(boot_note::is_boot_noted(&dir.files).await.unwrap());
    });
}

#[test]
fn the_mark_of_an_earlier_boot_vouches_for_nothing() {
    run(|root| async move {
        Busy::open(&root, 1 << 20).await.kill().await;
        let disk = Disk::open(&root).unwrap();
        disk.replace_file(LOCK, vec![format!("another boot{TAILS_MARK}").into()]).await.unwrap();
        assert!(open_dir(&root).await.0.report().lost_written);
    });
}

#[test]
fn a_kill_with_a_lost_journal_is_reported() {
    run(|root| async move {
        Busy::open(&root, 1 << 20).await.kill().await;
        Disk::open(&root).unwrap().remove_dir(".journal").await.unwrap();
        assert!(open_dir(&root).await.0.report().lost_journal);
    });
}

#[test]
fn a_clean_shutdown_leaves_complete_segments() {
    run(|root| async move {
        let Busy { dir, log, task: _task, .. } = Busy::open(&root, 1 << 20).await;
        let size = log.view().size();
        dir.close_log(log).await.unwrap();
        assert!(dir.close().await.unwrap().has_marker);
        assert_eq!(stored_len(&dir, SEGMENT).await, size);
        assert!(!is_marked(&dir).await);
    });
}

#[test]
fn a_tail_is_written_when_it_is_long_or_memory_is_short_or_the_topic_stops_to_fsync() {
    run(|root| async move {
        let Busy { dir, mut log, task: _task, memory } = Busy::open(&root, 1 << 20).await;
        let unwritten = async |log: &PartitionLog| log.view().size() - stored_len(&dir, SEGMENT).await;
        for _ in 0..30 {
            append(&mut log, 10_000).await.unwrap();
            assert!(unwritten(&log).await < TAIL_BYTES_MAX as u64);
        }
        assert!(unwritten(&log).await > 0);

        let others = memory.try_count(1 << 19);
        append(&mut log, 10).await.unwrap();
        assert_eq!(unwritten(&log).await, 0);
        drop(others);

        acknowledge(&mut log, 10).await;
        append(&mut log, 10).await.unwrap();
        assert!(unwritten(&log).await > 0);
        log.set_config(LogConfig { flush: FlushMode::Async, ..LogConfig::default() });
        append(&mut log, 10).await.unwrap();
        assert_eq!(unwritten(&log).await, 0);
    });
}

#[test]
fn a_stray_has_its_tail() {
    run(|root| async move {
        let Busy { dir, log, task: _task, .. } = Busy::open(&root, 1 << 20).await;
        let stray = dir.rename_log(log.id(), RenameReason::Stray).await.unwrap().unwrap();
        assert_eq!(stored_len(&dir, &SEGMENT.replace("t-0", &stray)).await, log.view().size());
    });
}

#[test]
fn a_log_opens_again_only_once_a_full_disk_has_taken_its_tail() {
    run_on_hanging_disk(|faults| async move {
        let root = tempfile::tempdir().unwrap();
        let Busy { dir, mut log, task: _task, .. } = Busy::open(root.path(), 1 << 20).await;
        let end = log.flushed_offset();
        faults.fill(root.path());

        // More than 64 KiB are synced in place.
        for _ in 0..8 {
            append(&mut log, 10_000).await.unwrap();
        }
        assert!(log.sync().await.unwrap_err().is_full);
        drop(log);
        assert!(open_log(&dir).await.err().unwrap().is_full());

        faults.free_space();
        let mut log = open_log(&dir).await.unwrap();
        assert_has_all(&log, end).await;
        acknowledge(&mut log, 10).await;
    });
}

#[test]
fn a_tail_uses_the_reserve_of_a_full_disk() {
    run_on_hanging_disk(|faults| async move {
        let root = tempfile::tempdir().unwrap();
        let Busy { dir, log, task: _task, .. } = Busy::open(root.path(), 1 << 20).await;
        let end = log.flushed_offset();
        reserve::keep(dir.disk(), 256 << 10).await.unwrap();
        faults.fill(root.path());
        drop(log);
        assert_has_all(&open_log(&dir).await.unwrap(), end).await;
    });
}

#[test]
fn a_truncation_that_a_full_disk_prevents_is_not_replayed() {
    run_on_hanging_disk(|faults| async move {
        let root = tempfile::tempdir().unwrap();
        let Busy { dir, mut log, task, memory } = Busy::open(root.path(), 1 << 20).await;
        faults.fill(root.path());
        assert!(log.truncate_to(Offset(1)).await.unwrap_err().is_full());
        assert!(log.sync().await.unwrap_err().is_full, "the log stays offline for the same cause");
        drop(log);

        faults.free_space();
        let mut log = open_log(&dir).await.unwrap();
        acknowledge(&mut log, 10).await;
        let end = Busy { dir, task, log, memory }.kill().await;
        let (dir, _task) = open_dir(root.path()).await;
        assert_has_all(&open_log(&dir).await.unwrap(), end).await;
    });
}

#[test]
fn a_kill_on_a_full_disk_loses_no_acknowledged_record() {
    run_on_hanging_disk(|faults| async move {
        let root = tempfile::tempdir().unwrap();
        let mut busy = Busy::open(root.path(), 1 << 20).await;
        faults.fill(root.path());
        acknowledge(&mut busy.log, 1000).await;
        assert!(busy.dir.tails.write_all(&busy.dir.files).await);
        assert!(append(&mut busy.log, 10).await.unwrap_err().is_full());
        let end = busy.kill().await;

        faults.free_space();
        let (dir, _task) = open_dir(root.path()).await;
        assert_has_all(&open_log(&dir).await.unwrap(), end).await;
    });
}

#[test]
fn a_tail_that_hangs_stays_readable_and_keeps_the_mark() {
    run_on_hanging_disk(|faults| async move {
        let root = tempfile::tempdir().unwrap();
        let Busy { dir, mut log, task: _task, .. } = Busy::open(root.path(), 1 << 20).await;
        let from = log.end();
        faults.hang(&root.path().join("t-0"));
        dir.tails.write_all(&dir.files).await;
        acknowledge(&mut log, 5000).await;
        let size = log.view().size();
        assert!(dir.tails.unwritten()[0].read_at(size - 5000, 5000).await.is_ok());
        dir.tails.stop();
        dir.tails.unmark(&dir.files).await;
        assert!(is_marked(&dir).await);

        faults.go_on();
        dir.tails.write_of(&"t-0".into(), &dir.files).await.unwrap();
        assert_eq!(stored_len(&dir, SEGMENT).await, size);
        assert_has_all(&log, from).await;
    });
}
