//! Tests of a data directory on a real disk: group commits, journal, kills, rejected directories.

mod corrupt_journal;
mod full_disk;
mod identity;
mod lost_journal;
mod many_logs;
mod power_loss;
mod truncation;

use super::*;
use crate::durability::{DirtyRange, FileChange, SyncFuture, SyncRequest};
use crate::log_id::{LogId, RenameReason};
use crate::testing::run;
use bytes::Bytes;
use norn_env::disk::{File, Open};
use norn_env::testing::run_on_hanging_disk;
use norn_protocol::types::{Offset, TopicId};
use std::path::Path;

const SEGMENT: Offset = Offset(0);

fn config() -> DirConfig {
    DirConfig { node_id: 1, cluster_id: None, journal: JournalConfig { files: 3, file_bytes: 64 << 10 } }
}

async fn open(root: &Path) -> (LogDir, Handle<DirExit>) {
    LogDir::open(Disk::open(root).unwrap(), config()).await.unwrap()
}

/// Stops the directory's task as a kill would, without closing anything.
async fn crash(dir: LogDir, task: Handle<DirExit>) {
    task.abort();
    assert!(task.await.is_err());
    drop(dir);
}

/// Uses the directory as a log of one segment does.
struct Writer {
    dir: LogDir,
    key: LogKey,
    file: File,
    position: u64,
}

impl Writer {
    async fn open(dir: &LogDir, name: &str) -> Writer {
        dir.disk().create_dir_all(name).await.unwrap();
        let path = format!("{name}/{:020}.log", SEGMENT.0);
        let file = dir.disk().open_file(&path, Open::Create).await.unwrap();
        dir.disk().sync_dir(name).await.unwrap();
        let position = file.len().await.unwrap();
        let (key, _) = dir.queue.register(name.into());
        Writer { dir: dir.clone(), key, file, position }
    }

    async fn append(&mut self, bytes: &[u8]) -> SyncFuture {
        let request = self.write(bytes).await;
        self.dir.group_commit().submit(request)
    }

    async fn write(&mut self, bytes: &[u8]) -> SyncRequest {
        let bytes = Bytes::copy_from_slice(bytes);
        let position = self.position;
        self.file.write_at(position, vec![bytes.clone()]).await.unwrap();
        self.position += bytes.len() as u64;
        let range = DirtyRange {
            segment: SEGMENT,
            file: self.file.clone(),
            position,
            len: bytes.len() as u64,
            bytes: vec![bytes].into(),
        };
        let end = Offset(self.position as i64);
        SyncRequest { log: self.key, ranges: [range].into(), end }
    }

    async fn truncate(&mut self, len: u64) {
        let segment = SEGMENT;
        let end = Offset(len as i64);
        self.dir
            .group_commit()
            .change_file(self.key, FileChange::Truncating { segment, len, end })
            .await
            .unwrap();
        self.file.truncate(len).await.unwrap();
        self.file.sync_data().await.unwrap();
        self.dir
            .group_commit()
            .change_file(self.key, FileChange::Truncated { segment, len, end })
            .await
            .unwrap();
        self.position = len;
    }
}

async fn segment(root: &Path, name: &str) -> File {
    let path = format!("{name}/{:020}.log", SEGMENT.0);
    Disk::open(root).unwrap().open_file(&path, Open::Write).await.unwrap()
}

async fn content(root: &Path, name: &str) -> Bytes {
    let file = segment(root, name).await;
    file.read_at(0, file.len().await.unwrap() as usize).await.unwrap()
}

/// Appends to many logs at once, so that the journal copies them. Returns the content of each.
async fn fill(dir: &LogDir, logs: usize, rounds: usize) -> Vec<(String, Vec<u8>)> {
    let mut writers = Vec::new();
    for n in 0..logs {
        writers.push((Writer::open(dir, &format!("t-{n}")).await, Vec::new()));
    }
    for round in 0..rounds {
        let mut requests = Vec::new();
        for (n, (writer, content)) in writers.iter_mut().enumerate() {
            let bytes = vec![((round * 7 + n) % 255) as u8 + 1; 100 + n];
            content.extend_from_slice(&bytes);
            requests.push(writer.write(&bytes).await);
        }

        // Submitted together, so that one group commit has them all.
        let submitted = requests.into_iter().map(|request| (request.end, dir.group_commit().submit(request)));
        let flushes: Vec<_> = submitted.collect();
        for (end, flush) in flushes {
            assert_eq!(flush.await.unwrap(), end);
        }

        // The first file of the ring is prepared during the first appends.
        if round == 0 {
            norn_env::clock::sleep(norn_env::clock::Duration::from_millis(100)).await;
        }
    }
    writers.into_iter().enumerate().map(|(n, (_, content))| (format!("t-{n}"), content)).collect()
}

#[test]
fn no_range_is_lost_when_files_of_the_ring_are_used_again() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        // 8 logs, 100 bytes and 800 appends use the ring of 192 KiB several times.
        let logs = fill(&dir, 8, 800).await;
        crash(dir, task).await;
        let (dir, _task) = open(&root).await;
        for (name, written) in &logs {
            assert!(content(&root, name).await == written, "{name}");
            // A log's last append is recorded later if it missed the group commit of the others.
            let end = dir.recovery_point(name).unwrap().end.0 as usize;
            assert!(end + 110 > written.len() && end <= written.len(), "{name}: {end} of {}", written.len());
        }
    });
}

#[test]
fn a_replay_does_not_overwrite_what_followed_a_truncation() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        fill(&dir, 4, 10).await;
        let mut writer = Writer::open(&dir, "t-0").await;
        writer.truncate(50).await;
        writer.append(b"newer").await.await.unwrap();
        let expected = content(&root, "t-0").await;
        crash(dir, task).await;
        let (dir, _task) = open(&root).await;
        assert!(dir.report().bytes_replayed > 0);
        assert_eq!(content(&root, "t-0").await, expected);
        assert_eq!(expected.len(), 55);
    });
}

#[test]
fn a_new_log_gets_nothing_of_a_removed_one_with_its_name() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        fill(&dir, 4, 10).await;
        let (key, _) = dir.queue.register("t-0".into());
        dir.forget_log(key).await.unwrap();
        dir.disk().remove_dir("t-0").await.unwrap();
        let mut writer = Writer::open(&dir, "t-0").await;
        writer.append(b"new").await.await.unwrap();
        crash(dir, task).await;
        let (dir, _task) = open(&root).await;
        assert_eq!(content(&root, "t-0").await, b"new".as_ref());
        assert!(dir.recovery_point("t-0").is_none_or(|point| point.end <= Offset(3)));
    });
}

#[test]
fn a_renamed_log_frees_its_name_and_a_start_lists_it_for_removal() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        let logs = fill(&dir, 4, 10).await;
        let log = |n: i32| LogId { topic: "t".into(), partition: n, topic_id: TopicId::NONE };
        assert!(format!("{:?}", dir.queue).contains("t-0"));
        let deleted = dir.rename_log(&log(0), RenameReason::Deleted).await.unwrap().unwrap();
        assert!(!format!("{:?}", dir.queue).contains("t-0"), "nothing is kept of it");

        let stray = dir.rename_log(&log(1), RenameReason::Stray).await.unwrap().unwrap();
        assert_eq!(dir.rename_log(&log(0), RenameReason::Deleted).await.unwrap(), None);
        let mut writer = Writer::open(&dir, "t-0").await;
        writer.append(b"new").await.await.unwrap();
        crash(dir, task).await;
        let (dir, _task) = open(&root).await;
        assert_eq!(content(&root, "t-0").await, b"new".as_ref());
        assert_eq!(content(&root, &deleted).await, logs[0].1);
        assert_eq!(content(&root, &stray).await, logs[1].1);
        assert_eq!(dir.deleted().await.unwrap(), vec![deleted.clone()]);
        dir.remove_deleted(&deleted).await.unwrap();
        assert!(dir.deleted().await.unwrap().is_empty());
        assert_eq!(content(&root, &stray).await, logs[1].1);
    });
}

#[test]
fn only_a_log_without_records_is_discarded() {
    run(|root| async move {
        let (dir, _task) = open(&root).await;
        let log = |n: i32| LogId { topic: "t".into(), partition: n, topic_id: TopicId::NONE };
        let mut writer = Writer::open(&dir, "t-0").await;
        writer.append(b"record").await.await.unwrap();
        let _created = Writer::open(&dir, "t-1").await;
        assert!(!dir.discard_empty(&log(0)).await.unwrap());
        assert!(dir.discard_empty(&log(1)).await.unwrap());
        assert!(dir.discard_empty(&log(2)).await.unwrap());
        assert_eq!(content(&root, "t-0").await, b"record".as_ref());
        assert!(!dir.disk().exists("t-1").await.unwrap());
    });
}

#[test]
fn an_unidentified_log_is_distinguished_from_an_interrupted_creation() {
    run(|root| async move {
        let (dir, _task) = open(&root).await;
        let log = |partition, id| LogId {
            topic: "t".into(),
            partition,
            topic_id: TopicId(uuid::Uuid::from_u128(id)),
        };
        let _created = Writer::open(&dir, "t-0").await;
        let mut writer = Writer::open(&dir, "t-1").await;
        writer.append(b"record").await.await.unwrap();

        // The log has no record left, but its offsets continue.
        dir.disk().create_dir_all("t-2").await.unwrap();
        dir.disk().open_file("t-2/00000000000000000007.log", Open::Create).await.unwrap();
        dir.identify(&log(2, 9)).await.unwrap();
        let _named = Writer::open(&dir, "t-3").await;
        dir.identify(&log(3, 9)).await.unwrap();
        dir.disk().create_dir_all("backup-1").await.unwrap();
        dir.disk().open_file("backup-1/notes", Open::Create).await.unwrap();

        let found = FoundLogs {
            logs: vec![log(2, 9), log(3, 9)],
            unidentified: vec![log(1, 0)],
            unfinished: vec![log(0, 0)],
        };
        dir.disk().open_file("meta.properties.tmp", Open::Create).await.unwrap();
        assert_eq!(dir.logs().await.unwrap(), found);
        assert!(!dir.disk().exists("meta.properties.tmp").await.unwrap());
        for n in 0..4 {
            let file =
                dir.disk().open_file(&format!("t-{n}/partition.metadata"), Open::Create).await.unwrap();
            file.write_at(3, vec!["x".into()]).await.unwrap();
        }
        let found = FoundLogs { unidentified: vec![log(1, 0), log(2, 0)], ..FoundLogs::default() };
        assert_eq!(dir.logs().await.unwrap(), found);
    });
}

#[test]
fn a_log_that_is_removed_in_place_keeps_its_topic_id_until_the_end() {
    run(|root| async move {
        let (dir, _task) = open(&root).await;
        let log = LogId { topic: "t".into(), partition: 0, topic_id: TopicId(uuid::Uuid::from_u128(9)) };
        let mut writer = Writer::open(&dir, "t-0").await;
        writer.append(b"record").await.await.unwrap();
        dir.identify(&log).await.unwrap();

        // This directory cannot be removed as a file, and is the last by name.
        dir.disk().create_dir_all("t-0/z").await.unwrap();
        dir.remove_in_place(&log).await.unwrap_err();
        let left: Vec<_> = dir.disk().list("t-0").await.unwrap().into_iter().map(|file| file.name).collect();
        assert_eq!(left, ["partition.metadata", "z"]);
        dir.disk().remove_dir("t-0/z").await.unwrap();
        dir.remove_in_place(&log).await.unwrap();
        assert!(!dir.disk().exists("t-0").await.unwrap());
    });
}

#[test]
fn a_clean_shutdown_marker_is_used_once() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        fill(&dir, 4, 10).await;
        dir.close().await.unwrap();
        assert!(matches!(task.await, Ok(Ok(()))));
        let (dir, task) = open(&root).await;
        assert!(dir.report().clean);
        crash(dir, task).await;
        let (dir, task) = open(&root).await;
        assert!(!dir.report().clean, "the process that used it did not end cleanly");
        crash(dir, task).await;
    });
}

#[test]
fn all_flushes_fail_when_the_directory_goes_offline() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        let mut writer = Writer::open(&dir, "t-0").await;
        dir.close().await.unwrap();
        assert!(matches!(task.await, Ok(Ok(()))));
        assert!(writer.append(b"late").await.await.is_err());
    });
}

/// The recovery point of a log that the directory's files have.
async fn recorded(root: &Path, name: &str) -> Option<RecoveryPoint> {
    let files = Files { disk: Disk::open(root).unwrap() };
    let mut found = Vec::new();
    for path in [".journal/0000", ".journal/0001", ".journal/0002", ".norn-clean-shutdown"] {
        found.extend(files.read(path).await.unwrap().map(|bytes| (path, bytes)));
    }
    recorded_recovery_points(&found).into_iter().find(|(log, _)| log == name).map(|(_, point)| point)
}

/// Waits until the files have recorded that the log is durable up to `end`, which takes up to half a second.
async fn await_recorded(root: &Path, name: &str, end: u64) {
    for _ in 0..200 {
        if recorded(root, name).await.is_some_and(|point| point.position == end) {
            return;
        }
        norn_env::clock::sleep(norn_env::clock::Duration::from_millis(20)).await;
    }
    panic!("the recorded flushed offset of {name} is {:?}, not {end}", recorded(root, name).await);
}

#[test]
fn flushed_offsets_of_logs_that_are_synced_in_place_survive_a_kill() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        let mut writer = Writer::open(&dir, "t-0").await;
        // The journal gets copies of smaller writes.
        let large = [7; 20_000];
        for _ in 0..100 {
            writer.append(&large).await.await.unwrap();
        }
        await_recorded(&root, "t-0", 2_000_000).await;
        writer.append(&large).await.await.unwrap();
        await_recorded(&root, "t-0", 2_020_000).await;
        crash(dir, task).await;

        let (dir, _task) = open(&root).await;
        assert_eq!(dir.report().bytes_replayed, 0);
        let point = RecoveryPoint { segment: SEGMENT, position: 2_020_000, end: Offset(2_020_000) };
        assert_eq!(dir.recovery_point("t-0"), Some(point));
    });
}

#[test]
fn flushed_offsets_survive_an_interrupted_start() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        let mut writer = Writer::open(&dir, "t-0").await;
        writer.append(b"0123456789").await.await.unwrap();
        await_recorded(&root, "t-0", 10).await;
        crash(dir, task).await;

        let files = Files { disk: Disk::open(&root).unwrap() };
        for start in 0..5 {
            let ring = |index: usize| format!(".journal/{index:04}");
            let mut before = Vec::new();
            for index in 0..3 {
                before.push(files.read(&ring(index)).await.unwrap());
            }

            let (dir, task) = open(&root).await;
            assert_eq!(dir.recovery_point("t-0").map(|point| point.position), Some(10));
            crash(dir, task).await;

            // Whichever frame was overwritten, the others still have the recovery point.
            let mut left = Vec::new();
            for (index, before) in before.into_iter().enumerate() {
                let now = files.read(&ring(index)).await.unwrap();
                left.extend(before.filter(|before| now.as_ref() == Some(before)).map(|bytes| ("", bytes)));
            }
            assert_eq!(recorded_recovery_points(&left).len(), 1, "start {start}");
        }
    });
}

#[test]
fn flushed_offsets_survive_a_start_without_space_for_a_larger_journal() {
    run_on_hanging_disk(|disk| async move {
        let root = tempfile::tempdir().unwrap();
        let (dir, task) = open(root.path()).await;
        Writer::open(&dir, "t-0").await.append(b"0123456789").await.await.unwrap();
        await_recorded(root.path(), "t-0", 10).await;
        crash(dir, task).await;
        let (dir, task) = open(root.path()).await;
        assert!(dir.close().await.unwrap().has_marker);
        drop(task);
        disk.fill(root.path());

        let larger = DirConfig { journal: JournalConfig { files: 3, file_bytes: 1 << 20 }, ..config() };
        let refused = LogDir::open(Disk::open(root.path()).unwrap(), larger).await.err().unwrap();
        assert!(refused.to_string().contains("internal.journal.file.bytes"), "{refused}");
        let (dir, _task) = open(root.path()).await;
        assert_eq!(dir.recovery_point("t-0").map(|point| point.position), Some(10));
    });
}

#[test]
fn flushed_offsets_of_unopened_logs_survive_a_clean_shutdown_and_a_kill() {
    run(|root| async move {
        let (dir, task) = open(&root).await;
        let logs = fill(&dir, 4, 10).await;
        // Some may have been synced in place, which the journal records a little later.
        for (name, written) in &logs {
            await_recorded(&root, name, written.len() as u64).await;
        }
        crash(dir, task).await;

        // None of the logs is opened from here on.
        for end_cleanly in [true, false, true, true, false] {
            let (dir, task) = open(&root).await;
            for (name, written) in &logs {
                assert_eq!(dir.recovery_point(name).unwrap().end, Offset(written.len() as i64));
                assert!(
                    !dir.closed.contains(name.as_str()),
                    "nothing has checked whether the log ends there"
                );
            }
            if end_cleanly {
                dir.close().await.unwrap();
                assert!(matches!(task.await, Ok(Ok(()))));
            } else {
                crash(dir, task).await;
            }
        }
    });
}
