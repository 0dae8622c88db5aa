//! The checks of disks and logs, with real logs on a simulated disk.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use norn_env::disk::{Disk, Open};
use norn_env::sim::disk::{DiskOp, Failure};
use norn_env::sim::{Options, node, probes, simulate};
use norn_env::task::Handle;
use norn_log::dir::{DirConfig, DirExit, JournalConfig, LogDir};
use norn_log::{LogConfig, LogId, RenameReason};
use norn_protocol::batch::{Batch, BatchOptions, Record, build_batch};
use norn_protocol::types::{LeaderEpoch, Offset, TopicId};

use super::*;

const FIRST_SEGMENT: &str = "t-0/00000000000000000000.log";
const START_FILE: &str = "t-0/log-start-offset-checkpoint";

/// The kinds of the breaches that `operation` causes.
fn breaches<F: Future<Output = ()> + 'static>(operation: fn() -> F) -> Vec<String> {
    simulate(1, Options::default(), move || async move {
        let check = Mutex::new(HostCheck::default());
        let found = Arc::new(Mutex::new(Vec::<String>::new()));
        let shared = found.clone();
        probes::add_observer(move |value| {
            let breaches = check.lock().observe(node::current(), value, |_, _| false);
            shared.lock().extend(breaches.into_iter().flatten().map(|breach| breach.kind));
        });
        operation().await;
        let found = found.lock();
        found.clone()
    })
}

fn disk() -> Disk {
    Disk::open(Path::new("/data")).unwrap()
}

async fn open_dir() -> (LogDir, Handle<DirExit>) {
    let journal = JournalConfig { files: 2, file_bytes: 64 << 10 };
    LogDir::open(disk(), DirConfig { node_id: 1, cluster_id: None, journal }).await.unwrap()
}

async fn open_log(dir: &LogDir) -> PartitionLog {
    let id = LogId { topic: "t".into(), partition: 0, topic_id: TopicId(uuid::Uuid::from_u128(1)) };
    let (log, _) = dir.open_log(id, LogConfig::default(), false, &mut |_| {}).await.unwrap();
    log
}

async fn open() -> (LogDir, Handle<DirExit>, PartitionLog) {
    let (dir, task) = open_dir().await;
    let log = open_log(&dir).await;
    (dir, task, log)
}

/// Adds a closed segment with one record, and a producer snapshot.
async fn add_segment(log: &mut PartitionLog) {
    let batch = Batch::split_all(build_batch(&[Record::default()], BatchOptions::default()).unwrap())
        .unwrap()
        .remove(0);
    let at = log.end();
    log.append(&[(batch, at)], LeaderEpoch(0), None).await.unwrap();
    log.sync().await.unwrap();
    log.roll().await.unwrap();
    log.store_producer_snapshot(Bytes::new()).await.unwrap();
}

#[test]
fn a_log_keeps_the_rules_through_truncations_restarts_and_a_clean_stop() {
    let found = breaches(|| async {
        let (dir, _task, mut log) = open().await;
        for _ in 0..5 {
            add_segment(&mut log).await;
        }
        log.truncate_to(Offset(4)).await.unwrap();
        log.delete_before(Offset(1)).await.unwrap();
        log.restart(Offset(4)).await.unwrap();
        log.store_producer_snapshot(Bytes::new()).await.unwrap();
        log.restart(Offset(4)).await.unwrap();
        add_segment(&mut log).await;
        dir.close_log(log).await.unwrap();
        assert!(dir.close().await.unwrap().has_marker);
        let _reopened = open().await;
    });
    assert_eq!(found, [""; 0]);
}

#[test]
fn a_repair_removes_the_index_durably() {
    let found = breaches(|| async {
        let (_dir, _task, mut log) = open().await;
        add_segment(&mut log).await;
        let valid = disk().read_file(FIRST_SEGMENT).await.unwrap().unwrap();
        let disks = DiskCtl::current();
        disks.sync_all(node::current());
        assert!(disks.flip_bit(
            node::current(),
            &format!("/data/{FIRST_SEGMENT}"),
            valid.len() as u64 - 1,
            0
        ));
        let range = log.view().corrupt_range(Offset(0)).await.unwrap().unwrap();
        let replacement = log.view().replacement(&range, &valid).unwrap();
        assert!(log.repair(replacement).await.unwrap());
    });
    assert_eq!(found, [""; 0]);
}

#[test]
fn a_start_syncs_what_an_interrupted_repair_has_written() {
    let found = breaches(|| async {
        let (dir, _task, mut log) = open().await;
        add_segment(&mut log).await;
        dir.close_log(log).await.unwrap();
        dir.close().await.unwrap();

        let (dir, _task) = open_dir().await;
        let valid = disk().read_file(FIRST_SEGMENT).await.unwrap().unwrap();
        disk().remove("t-0/00000000000000000000.index").await.unwrap();
        disk().sync_dir("t-0").await.unwrap();
        let file = disk().open_file(FIRST_SEGMENT, Open::Write).await.unwrap();
        file.write_at(0, vec![valid]).await.unwrap();
        let _reopened = open_log(&dir).await;
    });
    assert_eq!(found, [""; 0]);
}

#[test]
fn files_are_removed_only_once_the_rename_that_permits_it_is_durable() {
    let found = breaches(|| async {
        let (dir, _task, mut log) = open().await;
        let deleted = log.id().unused_dir_name(RenameReason::Deleted, [1; 16]);
        add_segment(&mut log).await;
        let segment = disk().read_file(FIRST_SEGMENT).await.unwrap().unwrap();
        log.delete_before(Offset(1)).await.unwrap();
        log.finish_removals().await.unwrap();
        dir.close_log(log).await.unwrap();
        dir.close().await.unwrap();

        // A kill right after the rename of the log start leaves these files.
        disk().replace_file(FIRST_SEGMENT, vec![segment]).await.unwrap();
        let (dir, _task) = open_dir().await;
        disk().rename(START_FILE, "t-0/start.tmp").await.unwrap();
        disk().rename("t-0/start.tmp", START_FILE).await.unwrap();
        dir.close_log(open_log(&dir).await).await.unwrap();
        assert!(!disk().exists(FIRST_SEGMENT).await.unwrap());

        disk().rename("t-0", &deleted).await.unwrap();
        dir.remove_deleted(&dir.deleted().await.unwrap()[0]).await.unwrap();
    });
    assert_eq!(found, [""; 0]);
}

#[test]
fn a_rename_of_unsynced_content_is_found() {
    let found = breaches(|| async {
        let file = disk().open_file("note.tmp", Open::Create).await.unwrap();
        file.write_at(0, vec!["new".into()]).await.unwrap();
        disk().rename("note.tmp", "note").await.unwrap();
    });
    assert_eq!(found, ["the append of note is not fsynced at the renaming of note"]);
}

#[test]
fn only_a_failure_explains_an_operation_that_leaves_a_name_unsynced() {
    let found = breaches(|| async {
        let (_dir, _task, mut log) = open().await;
        disk().open_file("t-0/excused", Open::Create).await.unwrap();
        let failure = Failure { op: DiskOp::Sync, path: "t-0".into(), count: 1, errno: libc::EIO };
        DiskCtl::current().fail(node::current(), failure);
        disk().sync_dir("t-0").await.unwrap_err();
        clock::sleep(Duration::from_millis(1)).await;
        disk().open_file("t-0/note", Open::Create).await.unwrap();
        log.roll().await.unwrap();
    });
    assert_eq!(found, ["the creation of note is not fsynced between two operations of its log"]);
}

#[test]
fn a_log_start_that_is_not_stored_is_found() {
    let found = breaches(|| async {
        let (_dir, _task, mut log) = open().await;
        add_segment(&mut log).await;
        log.delete_before(Offset(1)).await.unwrap();
        log.finish_removals().await.unwrap();
        disk().remove(START_FILE).await.unwrap();
        disk().sync_dir("t-0").await.unwrap();
        for _ in 0..10 {
            log.roll().await.unwrap();
        }
    });
    assert_eq!(found[0], "a log's state in memory differs from its files: log start offset");
}
