//! Scripted histories of the planner: the test decides when syncs and background tasks end, and how.

use super::background::BackgroundDone;
use super::planner::{Action, Event, Planner, SyncFailure, Synced};
use super::queue::{Queue, Submission};
use super::submit::Submit;
use crate::dir::journal::ring::Ring;
use crate::dir::log_state::{LogStates, RecoveryPoint};
use crate::dir::{JournalConfig, JournalDryRun};
use crate::durability::{DirtyRange, FileChange, GroupCommit, LogKey, SyncError, SyncFuture, SyncRequest};
use crate::epoch_changes::EpochChange;
use norn_env::clock;
use norn_env::disk::{Disk, File, Open};
use norn_env::testing::run;
use norn_protocol::types::Offset;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use tokio::sync::oneshot;

struct Driven {
    planner: Planner,
    queue: Arc<Queue>,
    actions: Vec<Action>,
    file: File,
    name: Arc<str>,
    _root: tempfile::TempDir,
}

impl Driven {
    async fn new() -> Driven {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path()).unwrap();
        let file = disk.open_file("segment", Open::Create).await.unwrap();
        let config = JournalConfig { files: 2, file_bytes: 64 << 10 };
        let ring = Ring::new(config, vec![Some(file.clone()), None], 0, 1);
        let planner = Planner::new("data".into(), config, ring, LogStates::new(), BTreeSet::new());
        let queue = Arc::new(Queue::default());
        let actions = Vec::new();
        Driven { planner, queue, actions, file, name: "t-0".into(), _root: root }
    }

    fn step(&mut self, event: Event) {
        self.planner.step(event, clock::now(), &mut self.actions).unwrap();
        if self.planner.gathers() {
            let taken = self.queue.take(|log| self.planner.accepts(log));
            self.planner.step(Event::Submitted(taken), clock::now(), &mut self.actions).unwrap();
        }
    }

    /// The log submits a byte in each of the segments, and a group commit takes it.
    fn append(&mut self, segments: &[i64]) -> (LogKey, SyncFuture) {
        let (log, _) = self.queue.register(self.name.clone());
        let range = |segment: &i64| DirtyRange {
            segment: Offset(*segment),
            file: self.file.clone(),
            position: 0,
            len: 1,
            bytes: Default::default(),
        };
        let end = Offset(segments[segments.len() - 1] + 1);
        let request = SyncRequest { log, ranges: segments.iter().map(range).collect(), end };
        let flush = Submit::without_tails(&self.queue).submit(request);
        self.step(Event::Tick);
        (log, flush)
    }

    /// The log is to be removed; a group commit takes that, if it may.
    fn remove(&mut self) -> oneshot::Receiver<Result<(), SyncError>> {
        let (log, _) = self.queue.register(self.name.clone());
        let (reply, response) = oneshot::channel();
        self.queue.push(log, Submission::Delete(reply));
        self.step(Event::Tick);
        response
    }

    fn synced(&mut self, log: LogKey, segment: i64, result: io::Result<()>) {
        let key = (self.name.clone(), Offset(segment));
        self.step(Event::Synced(Synced { log, key, before: 1, result: result.map_err(SyncFailure::Fsync) }));
    }

    /// Nothing is recorded or in flight for the log's name.
    fn assert_forgotten(&self) {
        assert_eq!(self.planner.logs.states().get(&self.name), None);
        assert_eq!(self.planner.unrecorded.next_logs().count(), 0);
        assert!(!self.planner.has_failed());
        assert!(self.planner.is_idle());
    }
}

fn failed() -> io::Result<()> {
    Err(io::Error::other("the disk is gone"))
}

#[test]
fn a_removal_waits_for_a_sync_in_flight_and_leaves_no_recovery_point() {
    run(|| async {
        let mut driven = Driven::new().await;
        let (log, flush) = driven.append(&[0]);
        let mut removed = driven.remove();
        assert!(removed.try_recv().is_err(), "its sync has not ended");
        driven.synced(log, 0, Ok(()));
        assert_eq!(flush.await.unwrap(), Offset(1));
        removed.try_recv().unwrap().unwrap();
        driven.assert_forgotten();
    });
}

#[test]
fn a_failed_sync_does_not_fail_the_next_log_of_the_same_name() {
    run(|| async {
        let mut driven = Driven::new().await;
        let (log, flush) = driven.append(&[0, 10]);
        let mut removed = driven.remove();
        driven.synced(log, 0, failed());
        assert!(flush.await.is_err());
        assert!(removed.try_recv().is_err(), "its other sync has not ended");
        driven.synced(log, 10, failed());
        removed.try_recv().unwrap().unwrap();
        driven.assert_forgotten();
        let (log, flush) = driven.append(&[0]);
        driven.synced(log, 0, Ok(()));
        assert_eq!(flush.await.unwrap(), Offset(1));
    });
}

#[test]
fn a_background_sync_that_fails_after_its_log_was_removed_fails_no_log() {
    run(|| async {
        let mut driven = Driven::new().await;
        for removed in [true, false] {
            let key = (driven.name.clone(), Offset(0));
            driven.planner.background.syncs.insert(key.clone(), true);
            if removed {
                driven.remove().try_recv().unwrap().unwrap();
            }
            let done = BackgroundDone::Synced { before: 1, key, result: failed() };
            driven.step(Event::Background(done));
            assert_eq!(!driven.planner.has_failed(), removed);
        }
    });
}

#[test]
fn a_truncation_releases_the_files_of_the_segments_that_it_removes() {
    run(|| async {
        let mut driven = Driven::new().await;
        let (log, _) = driven.queue.register(driven.name.clone());
        for segment in [0, 10, 11].map(Offset) {
            let write = driven.planner.ring.plan(vec!["range".into()], LogStates::new).unwrap();
            driven.planner.ring.written(&write);
            driven.planner.ring.copied(log, &driven.name, segment, &driven.file);
        }

        let change = FileChange::Truncated { segment: Offset(10), len: 0, end: Offset(10) };
        let flush = Submit::without_tails(&driven.queue).change_file(log, change);
        driven.step(Event::Tick);
        driven.step(Event::JournalWritten(Ok(())));
        flush.await.unwrap();

        let kept: Vec<_> = driven.planner.unsynced_segments().keys().map(|(_, segment)| segment.0).collect();
        assert_eq!(kept, [0, 10]);
    });
}

#[test]
fn a_restart_within_the_flushed_segment_lowers_the_flushed_offset_durably() {
    run(|| async {
        let mut driven = Driven::new().await;
        let (log, _) = driven.queue.register(driven.name.clone());
        let write = driven.planner.ring.plan(vec!["flushed".into()], LogStates::new).unwrap();
        driven.planner.ring.written(&write);
        let index = driven.planner.logs.find_or_add(log, &driven.name);
        driven.planner.logs[index].state.flushed =
            RecoveryPoint { segment: Offset(30), position: 584, end: Offset(35) };

        let change = FileChange::Truncating { segment: Offset(31), len: 0, end: Offset(31) };
        let flush = Submit::without_tails(&driven.queue).change_file(log, change);
        driven.step(Event::Tick);
        assert!(driven.planner.journal.is_some(), "the journal records the truncation");
        driven.step(Event::JournalWritten(Ok(())));
        flush.await.unwrap();
        assert_eq!(driven.planner.logs[index].state.flushed.end, Offset(31));
    });
}

#[test]
fn a_frame_with_the_end_of_an_opened_log_also_has_its_truncation() {
    run(|| async {
        let mut driven = Driven::new().await;
        let (log, _) = driven.queue.register(driven.name.clone());
        let segment = Offset::ZERO;
        driven.queue.push(log, Submission::Opened(RecoveryPoint { segment, position: 5, end: Offset(5) }));
        // Only this change needs the journal, which knows nothing of the log yet.
        let (reply, _recorded) = oneshot::channel();
        driven.queue.push(log, Submission::Epochs(EpochChange::Saved, reply));
        let change = FileChange::Truncating { segment, len: 2, end: Offset(2) };
        let _flush = Submit::without_tails(&driven.queue).change_file(log, change);
        driven.step(Event::Tick);

        let [Action::WriteJournal { buffers, .. }] = &driven.actions[..] else {
            panic!("expected one write")
        };
        let mut journal = JournalDryRun::default();
        journal.add(&buffers.concat().into());
        assert_eq!(journal.contradiction("t-0", Offset(2), &|_| Some("ab".into())), None);
        assert!(journal.contradiction("t-0", Offset(1), &|_| Some("a".into())).is_some());
    });
}

#[test]
#[cfg(target_os = "linux")]
fn a_log_is_not_reopened_after_a_failed_sync_of_ranges_that_only_the_journal_has() {
    norn_env::testing::run_on_real_disk(|| async {
        let mut driven = Driven::new().await;
        // Linux rejects an fsync of this device.
        std::os::unix::fs::symlink("/dev/null", driven._root.path().join("null")).unwrap();
        let file = Disk::open(driven._root.path()).unwrap().open_file("null", Open::Write).await.unwrap();
        let (log, _) = driven.queue.register(driven.name.clone());
        let write = driven.planner.ring.plan_rotation(None, LogStates::new).unwrap();
        driven.planner.ring.written(&write);
        driven.planner.ring.copied(log, &driven.name, Offset(0), &file);

        let mut can_reopen = || {
            let (reply, mut response) = oneshot::channel();
            driven.queue.push(log, Submission::Describe(reply));
            driven.step(Event::Tick);
            response.try_recv().is_ok()
        };
        assert!(can_reopen());
        file.sync_data().await.unwrap_err();
        assert!(!can_reopen());
        assert!(driven.planner.has_failed(), "the next startup must replay the journal");
    });
}
