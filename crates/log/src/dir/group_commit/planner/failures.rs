//! Fails the logs whose segments cannot be synced.

use std::io;
use std::sync::Arc;

use super::Planner;
use crate::dir::group_commit::log_commit::LogCommit;
use crate::dir::journal::ring::SegmentKey;
use crate::dir::key_map::in_order;
use crate::durability::SyncError;
use crate::error::is_full;

impl Planner {
    /// Handles a failed fsync of a segment. The segment's durable content is unknown, so its log goes offline.
    pub(super) fn fail(&mut self, key: SegmentKey, error: &io::Error) {
        let (name, segment) = &key;
        tracing::error!(
            code = "segment-sync-failed",
            log = %name, segment = segment.0, %error,
            "sync of a segment failed: its log is offline until the next startup"
        );
        let error = SyncError::new(format!("sync of segment {} of {name} failed: {error}", segment.0));
        self.fail_commits(name, error);
        self.ring.sync_failed(key);
    }

    /// Handles a failed write of a tail. Nothing is lost, and the journal can still be freed by a later sync. But the log's later
    /// ranges must not be reported as durable.
    pub(super) fn fail_write(&mut self, key: SegmentKey, error: &io::Error) {
        let (name, segment) = key;
        norn_env::sometimes!("rare: write of a tail fails a group commit");
        let reason = format!("write to segment {} of {name} failed: {error}", segment.0).into();
        let lasting = self.failed.get(&name).filter(|earlier| !earlier.is_full).cloned();
        self.fail_commits(&name, lasting.unwrap_or(SyncError { reason, is_full: is_full(error) }));
    }

    fn fail_commits(&mut self, name: &Arc<str>, error: SyncError) {
        self.failed.insert(name.clone(), error.clone());
        self.recovered.remove(name);

        // A log remains in its group commit until its last I/O completes, so that its removal does not overtake that.
        let of_log = |commit: &LogCommit| commit.log == *name && !commit.deletes;
        for commit in in_order(&mut self.commits).filter(|commit| of_log(commit)) {
            self.group.remove(&commit.key);
            commit.fail(&error);
        }
        self.pending.append(&mut self.awaiting_journal);
        for mut commit in self.pending.extract_if(.., |commit| of_log(commit)) {
            self.busy.remove(&commit.key);
            commit.fail(&error);
        }
    }

    /// Fails a log that is about to be reopened, if a sync outside the group commits has failed for a segment with ranges in the
    /// journal. A sync of the new handle could succeed without those ranges, and the journal would drop their only copy.
    /// A log that only lacked space starts afresh, since its tail is written by now.
    pub(super) fn check_before_reopening(&mut self, log: &Arc<str>) {
        if self.failed.get(log).is_some_and(|error| !error.is_full) {
            return;
        }
        self.failed.remove(log);
        for key in self.ring.with_failed_sync(log) {
            self.fail(key, &io::Error::other("an fsync failed before the log was reopened"));
        }
    }
}
