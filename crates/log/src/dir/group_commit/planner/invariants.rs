//! The planner's invariants after each successful step. Production does not check them.

use std::sync::Arc;

use norn_protocol::types::Offset;

use super::{Action, Planner};
use crate::dir::group_commit::log_table::LogIndex;
use crate::dir::log_state;

/// Tables with more logs are not checked.
const LOGS_MAX: usize = 64;

/// A log whose offsets the journal had yet to record before a step.
pub(in crate::dir) struct UnrecordedLog {
    index: LogIndex,
    name: Arc<str>,
    flushed: Offset,
}

impl Planner {
    pub fn oldest_unrecorded(&self) -> Option<UnrecordedLog> {
        let index = self.unrecorded.next_logs().next()?;
        let log = &self.logs[index];
        Some(UnrecordedLog { index, name: log.name.clone(), flushed: log.state.flushed.end })
    }

    /// Checks that a step with these actions has not forgotten the log that was unrecorded `before` it.
    pub fn check_recorded(&self, before: Option<UnrecordedLog>, actions: &[Action]) {
        let Some(UnrecordedLog { index, name, flushed }) = before else { return };
        let log = &self.logs[index];
        // The step may have removed the log, and begun an empty one of the same name.
        if log.name != name || log.state.flushed.end != flushed || flushed == Offset::ZERO {
            return;
        }

        let is_written =
            actions.iter().any(|action| matches!(action, Action::WriteJournal { synced: true, .. }));
        assert!(
            is_written || self.unrecorded.next_logs().any(|listed| listed == index),
            "the offsets of {name} wait until a synced frame records them"
        );
    }

    pub fn check_invariants(&self) {
        self.check_waits();
        if self.commits.len() <= LOGS_MAX {
            self.check_commits();
        }
        if self.is_idle() && self.next_deadline().is_none() && self.logs.iter().len() <= LOGS_MAX {
            self.check_logs();
        }
    }

    fn check_waits(&self) {
        assert_eq!(
            self.timeout.is_none(),
            self.group.is_empty(),
            "the wait for a group commit has a timeout"
        );
        self.syncs.check_invariants();

        let may_wait = self.copies_wait_until.is_some();
        assert!(!may_wait || self.journal.is_some(), "copies wait only for a write in flight");
        assert!(may_wait || self.awaiting_journal.is_empty(), "the wait for the journal has a timeout");
        self.unrecorded.assert_scheduled(self.has_pending_high_watermarks);
    }

    #[allow(clippy::iter_over_hash_type, reason = "the order of checks changes no outcome")]
    fn check_commits(&self) {
        let in_journal = self.journal.as_ref().map_or(0, |write| write.logs.len());
        let awaited: usize = self.commits.values().map(|commit| commit.pending_io).sum();
        let ordered = self.syncs.len() + in_journal;
        assert_eq!(
            awaited, ordered,
            "flush futures wait for exactly the fsyncs and journal copies that were requested"
        );

        let taken = self.commits.len() + self.pending.len() + self.awaiting_journal.len();
        assert_eq!(taken, self.busy.len(), "each busy log takes part in one group commit at a time");

        for (log, commit) in &self.commits {
            assert!(!self.accepts(*log), "{} accepts no submissions during its group commit", commit.log);
            assert!(commit.pending_io > 0, "the flush futures of {} resolve with its last fsync", commit.log);
            if self.failed.contains_key(&commit.log) {
                assert!(commit.failed || commit.deletes, "a failed sync is final for {}", commit.log);
            }
        }
        for log in &self.group {
            let is_running = self.commits.get(log).is_some_and(|commit| !commit.failed);
            assert!(is_running, "the next group commit waits only for unfinished logs");
        }
    }

    fn check_logs(&self) {
        let bytes: usize =
            self.logs.iter().map(|(_, log)| log_state::epochs_bytes(&log.name, &log.state)).sum();
        assert_eq!(self.epochs_bytes, bytes, "the space of epochs in a checkpoint is counted");

        for key in self.unsynced_segments().keys() {
            let (name, segment) = key;
            assert!(self.ring.is_live(key), "a replay restores the unsynced segment {segment} of {name}");
            let exists = self.logs.iter().any(|(_, log)| log.name == *name) || self.failed.contains_key(name);
            assert!(exists, "the journal keeps no file of the removed log {name} open");
        }
    }
}
