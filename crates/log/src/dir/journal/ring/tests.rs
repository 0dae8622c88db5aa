//! Tests of the ring: which segments it keeps dirty, and what its writes leave after a kill or a power loss.

use super::*;
use crate::dir::inspect::read_ring_file;
use crate::dir::journal::entry::tests::encode_group_commit;
use crate::dir::journal::entry::{Change, Entry};
use crate::dir::journal::replay_plan::plan;
use crate::dir::log_state::RecoveryPoint;
use crate::dir::log_state::tests::flushed;
use norn_env::disk::{Disk, Open};
use proptest::prelude::*;

/// The ring's files by path: as the operating system shows them, and as they were last synced.
#[derive(Default)]
struct Files {
    cached: BTreeMap<String, Vec<u8>>,
    durable: BTreeMap<String, Vec<u8>>,
}

fn put(files: &mut BTreeMap<String, Vec<u8>>, write: &PlannedWrite, part: usize) {
    let bytes = write.buffers.concat();
    let file = files.entry(write.file.path().to_owned()).or_default();
    let at = write.position as usize;
    file.resize(file.len().max(at + bytes.len()), 0);
    file[at..at + part.min(bytes.len())].copy_from_slice(&bytes[..part.min(bytes.len())]);
}

/// The flushed offset of the log that a start would find. A crash never looks like corruption.
fn found(files: &BTreeMap<String, Vec<u8>>) -> i64 {
    let mut frames = Vec::new();
    for bytes in files.values() {
        let bytes = Bytes::copy_from_slice(bytes);
        let scan = frames::scan(&bytes, 0, None);
        assert!(!matches!(scan.tail, frames::Tail::Corrupt { .. }), "{:?}", scan.tail);
        read_ring_file(&bytes, &mut frames);
    }
    frames.sort_by_key(|(sequence, _)| *sequence);
    plan(frames).logs.get("t-0").map_or(0, |log| log.flushed.end.0)
}

fn recovery_point(end: i64) -> RecoveryPoint {
    flushed(end).flushed
}

#[test]
fn many_segments_are_synced_only_once_two_files_are_sealed() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let file = Disk::open(root.path()).unwrap().open_file("any", Open::Create).await.unwrap();
        for (segments, expected) in [(EAGER_SEGMENTS_MAX, [false, true, true]), (300, [false, false, true])] {
            let config = JournalConfig { files: 4, file_bytes: 1 << 20 };
            let mut ring = Ring::new(config, vec![Some(file.clone()); 4], 0, 1);
            for is_due in expected {
                let write = ring.plan_rotation(None, LogStates::new).unwrap();
                ring.written(&write);
                for log in 0..segments {
                    ring.copied(LogKey(log as u64), &format!("t-{log}").into(), Offset(0), &file);
                }
                assert_eq!(ring.background_task(false, |_| false).is_some(), is_due, "{segments}");
            }
        }
    });
}

#[test]
fn a_background_sync_frees_all_sealed_files_but_not_the_active_one() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let file = Disk::open(root.path()).unwrap().open_file("any", Open::Create).await.unwrap();
        let config = JournalConfig { files: 4, file_bytes: 1 << 20 };
        let mut ring = Ring::new(config, vec![Some(file.clone()); 4], 0, 1);
        let key: SegmentKey = ("t-0".into(), Offset(0));
        for _ in 0..3 {
            let write = ring.plan_rotation(None, LogStates::new).unwrap();
            ring.written(&write);
            ring.copied(LogKey(1), &key.0, key.1, &file);
        }
        assert!(ring.background_task(false, |_| true).is_none(), "its sync has begun");

        let Some(BackgroundTask::Sync { before, .. }) = ring.background_task(false, |_| false) else {
            panic!("no sync is due")
        };
        ring.synced(&key, before);
        assert_eq!(ring.files.iter().map(|file| file.dirty.len()).collect::<Vec<_>>(), [0, 0, 1, 0]);

        ring.synced(&key, ring.next_sequence());
        assert!(ring.dirty().is_empty());
        ring.copied(LogKey(1), &key.0, key.1, &file);
        assert!(ring.dirty().contains_key(&key), "a range after a sync in place needs another sync");
    });
}

#[test]
fn a_reopened_segment_is_synced_through_its_newest_handle() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path()).unwrap();
        let file = disk.open_file("any", Open::Create).await.unwrap();
        let key: SegmentKey = ("t-0".into(), Offset(0));
        for first in 0..4 {
            let config = JournalConfig { files: 4, file_bytes: 1 << 20 };
            let mut ring = Ring::new(config, vec![Some(file.clone()); 4], first, 1);
            for opening in 0..4 {
                let write = ring.plan_rotation(None, LogStates::new).unwrap();
                ring.written(&write);
                let handle = disk.open_file("any", Open::Write).await.unwrap();
                ring.copied(LogKey(opening), &key.0, key.1, &handle);
                assert!(ring.dirty()[&key].is_clone_of(&handle), "first file {first}, opening {opening}");
            }
        }
    });
}

async fn drive(steps: Vec<(bool, usize, prop::sample::Index)>) {
    let root = tempfile::tempdir().unwrap();
    let disk = Disk::open(root.path()).unwrap();
    let mut open = Vec::new();
    for n in 0..2 {
        open.push(Some(disk.open_file(&format!("{n}"), Open::Create).await.unwrap()));
    }

    let config = JournalConfig { files: 2, file_bytes: 1000 };
    let mut ring = Ring::new(config, open, 0, 4);
    let mut files = Files::default();
    let mut flushed_offset = 0;
    for (end, (synced, others, truncate_at)) in (1..).zip(steps) {
        // Entries of other logs make the frames of different lengths.
        let other =
            |n| Entry { log: format!("other-{n}").into(), change: Change::Flushed(recovery_point(1)) };
        let mut entries: Vec<Entry> = (0..others).map(other).collect();
        entries.push(Entry { log: "t-0".into(), change: Change::Flushed(recovery_point(end)) });
        let pieces = encode_group_commit(&entries);
        let logs: LogStates = [("t-0".into(), flushed(flushed_offset))].into();
        let unsynced = if synced { None } else { ring.plan_unsynced(pieces.clone()) };
        let synced = unsynced.is_none();
        let write = unsynced.or_else(|| ring.plan(pieces, || logs)).expect("nothing is dirty");
        let part = truncate_at.index(write.buffers.concat().len() + 1);

        // The power goes while it is written, with or without what was not synced before.
        for base in [&files.durable, &files.cached] {
            let mut left = base.clone();
            put(&mut left, &write, part);
            assert!(found(&left) >= flushed_offset, "{} of {flushed_offset}", found(&left));
        }
        put(&mut files.cached, &write, usize::MAX);
        assert_eq!(found(&files.cached), end, "a kill leaves what was written last");
        if synced {
            put(&mut files.durable, &write, usize::MAX);
            files.durable.insert(write.file.path().to_owned(), files.cached[write.file.path()].clone());
            ring.written(&write);
            flushed_offset = end;
        }
    }
}

#[test]
fn a_segment_whose_sync_failed_is_forgotten_with_its_log() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path()).unwrap();
        let file = disk.open_file("0", Open::Create).await.unwrap();
        let config = JournalConfig { files: 2, file_bytes: 1000 };
        let mut ring = Ring::new(config, vec![Some(file.clone()), None], 0, 1);
        let log: Arc<str> = "t-0".into();
        let key = (log.clone(), Offset(0));
        let copy = |ring: &mut Ring| {
            let change =
                Change::Range { segment: Offset(0), position: 0, bytes: vec![Bytes::from_static(b"r")] };
            let entries = [Entry { log: log.clone(), change }];
            let write = ring.plan(encode_group_commit(&entries), LogStates::new).unwrap();
            ring.written(&write);
            ring.copied(LogKey(1), &log, key.1, &file);
        };
        copy(&mut ring);
        ring.sync_failed(key.clone());
        assert!(ring.dirty().is_empty(), "it is not tried again");
        ring.forget_log(&log);
        copy(&mut ring);
        assert!(ring.dirty().contains_key(&key), "it is another log's");
    });
}

proptest! {
    #![proptest_config(norn_test_size::config(60))]

    #[test]
    fn no_recorded_flushed_offset_is_lost_by_a_kill_or_a_power_loss(
        steps in prop::collection::vec((any::<bool>(), 0..5usize, any::<prop::sample::Index>()), 1..60),
    ) {
        norn_env::testing::run(move || drive(steps));
    }
}
