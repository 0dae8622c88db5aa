//! Plans the journal's writes: copies of dirty ranges, and records of what was synced in place.

use super::cost;
use super::log_commit::{LogCommit, truncated_to};
use super::log_table::KnownLog;
use super::planner::{Action, Planner};
use super::queue::HighWatermark;
use super::unrecorded::{Record, record_bytes};
use crate::dir::journal::entry::{Change, GroupCommitEncoder};
use crate::dir::journal::ring::{PlannedWrite, SegmentKey};
use crate::dir::log_state;
use crate::durability::{FileChange, LogKey, SyncError};
use norn_env::clock::{Duration, Instant};
use std::io;
use std::sync::Arc;

/// Bytes of flushed offsets and high watermarks in one frame at most: enough for some thousand logs.
const RECORDS_BYTES_MAX: usize = 64 << 10;

/// How long a group commit that wants to copy waits for the journal write in flight. After that the write counts as hanging, and
/// the files are synced in place. A shorter timeout would expire on a busy volume, which the many fsyncs would overload further.
const COPY_TIMEOUT_MS: usize = 500;

/// Upper bound of the bytes that a file change uses in a frame, with the name of its log.
const NOTE_BYTES_MAX: usize = 320;

/// The journal's write in flight.
pub(super) struct JournalWrite {
    write: PlannedWrite,
    /// The segments with a `Truncating` entry. If that entry were replayed without its `Truncated`, it would also truncate later
    /// writes.
    truncating: Vec<SegmentKey>,
    /// The logs that wait for the write. Empty if it only records flushed offsets.
    pub logs: Vec<LogKey>,
    synced: bool,
}

impl Planner {
    /// Marks the segments whose ranges are worth copying into the journal.
    pub(super) fn choose_copies(&self, ready: &mut [LogCommit]) {
        let dirty: Vec<_> = ready.iter().flat_map(|commit| &commit.files).map(|file| file.dirty).collect();
        let mut copies = cost::copies(&dirty, self.awaiting_journal.len(), self.ring.copied_bytes_max());
        // Few files are synced in place in any case, so another method would gain nothing for them.
        for (file, is_copied) in ready.iter_mut().flat_map(|commit| &mut commit.files).zip(&copies) {
            file.is_optional = *is_copied && file.dirty.is_optional();
        }
        if self.balance.saves_bandwidth() {
            cost::limit_copies(&dirty, &mut copies, self.balance.copied_percent());
        }
        let files = ready.iter_mut().flat_map(|commit| &mut commit.files);
        for (file, is_copied) in files.zip(copies) {
            file.is_copied = is_copied;
        }
    }

    /// Starts the journal write for this group commit, unless one is in flight or none is needed. Each log that needs the write
    /// waits for it. Only the segments that are actually copied stay marked as copied.
    pub(super) fn begin_copy(&mut self, ready: &mut [LogCommit], now: Instant, actions: &mut Vec<Action>) {
        if self.journal.is_some() {
            return ready.iter_mut().for_each(LogCommit::sync_in_place);
        }
        if !ready.iter().any(LogCommit::needs_journal) {
            self.lacks_space = false;
            return;
        }

        let bytes: u64 = ready.iter().map(|commit| commit.bytes).sum();
        let mut frame = GroupCommitEncoder::new(ready.len(), bytes as usize);
        // These entries must precede the group commit's own, since a log's last recorded flushed offset wins.
        let mut recorded = self.add_unrecorded(&mut frame);
        let mut added = self.add_commits(ready, &mut frame);
        let mut write = self.ring.plan(frame.finish(), || self.logs.states());
        self.lacks_space = write.is_none();
        if write.is_none() {
            self.background.needs_next_file = true;
            // Try again with only the entries that the journal must record, which need less space.
            ready.iter_mut().for_each(LogCommit::sync_in_place);
            let mut frame = GroupCommitEncoder::new(0, 0);
            recorded = 0;
            added = self.add_commits(ready, &mut frame);
            if !added.is_empty() {
                write = self.ring.plan(frame.finish(), || self.logs.states());
            }
        }
        let Some(write) = write else { return };

        self.unrecorded.sync_begun(recorded);
        let mut truncating = Vec::new();
        let mut logs = Vec::with_capacity(added.len());
        for at in added {
            let commit = &mut ready[at];
            commit.pending_io += 1;
            commit.records_flushed = commit.is_all_copied();
            self.change_epochs(commit);
            for change in commit.file_changes() {
                if let FileChange::Truncating { segment, .. } = change {
                    truncating.push((commit.log.clone(), *segment));
                }
            }
            logs.push(commit.key);
        }
        self.begin_write(JournalWrite { write, truncating, logs, synced: true }, now, actions);
    }

    /// Adds the entries of logs to the next frame. Returns the positions of these logs in `ready`.
    fn add_commits(&self, ready: &[LogCommit], frame: &mut GroupCommitEncoder) -> Vec<usize> {
        let mut added = Vec::with_capacity(ready.len());
        // Further file changes wait for the next frame.
        let entries_max = frame.entries() + (self.config.file_bytes as usize / 8 / NOTE_BYTES_MAX).max(1);
        for (at, commit) in ready.iter().enumerate() {
            if commit.has_copies() || (commit.needs_journal() && frame.entries() < entries_max) {
                commit.add_entries(frame);
                added.push(at);
            }
        }
        added
    }

    fn begin_write(&mut self, mut journal: JournalWrite, now: Instant, actions: &mut Vec<Action>) {
        let PlannedWrite { file, position, buffers, .. } = &mut journal.write;
        let file = file.clone();
        let position = *position;
        let buffers = std::mem::take(buffers);
        let timeout_ms =
            norn_env::limit!("milliseconds that copies wait for the journal", COPY_TIMEOUT_MS, 5..60);
        self.copies_wait_until = Some(now + Duration::from_millis(timeout_ms as u64));
        actions.push(Action::WriteJournal { file, position, buffers, synced: journal.synced });
        self.journal = Some(journal);
    }

    /// Records the flushed offsets of logs that were synced in place, and high watermarks, once that is due and the
    /// journal is idle.
    pub(super) fn begin_recording(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.journal.is_some() || self.is_full {
            return;
        }

        let Some(record) = self.unrecorded.due(now) else { return };
        if self.has_pending_high_watermarks {
            return;
        }

        let mut frame = GroupCommitEncoder::new(0, 0);
        let recorded = self.add_unrecorded(&mut frame);
        if recorded == 0 {
            return self.unrecorded.sync_begun(recorded);
        }

        let pieces = frame.finish();
        let unsynced = match record {
            Record::Write => self.ring.plan_unsynced(pieces.clone()),
            Record::Sync => None,
        };
        let synced = unsynced.is_none();
        let Some(write) = unsynced.or_else(|| self.ring.plan(pieces, || self.logs.states())) else {
            self.background.needs_next_file = true;
            self.is_full = true;
            return;
        };
        if synced {
            self.unrecorded.sync_begun(recorded);
        } else {
            self.unrecorded.write_begun();
        }

        let truncating = Vec::new();
        let logs = Vec::new();
        self.begin_write(JournalWrite { write, truncating, logs, synced }, now, actions);
    }

    pub(super) fn remove_log(&mut self, name: &Arc<str>) {
        if let Some((index, log)) = self.logs.remove(name) {
            self.unrecorded.remove(index);
            self.epochs_bytes -= log_state::epochs_bytes(name, &log);
        }
    }

    /// Applies the next frame's epoch changes to the recorded state, because later journal checkpoints must repeat them.
    fn change_epochs(&mut self, commit: &LogCommit) {
        for change in commit.epoch_changes() {
            let index = self.logs.find_or_add(commit.key, &commit.log);
            let log = &mut self.logs[index].state;
            self.epochs_bytes -= log_state::epochs_bytes(&commit.log, log);
            log.epochs.add(*change);
            self.epochs_bytes += log_state::epochs_bytes(&commit.log, log);
        }
    }

    /// Returns whether epochs use much of a checkpoint, so that logs should save them to their files.
    pub fn has_many_epochs(&self) -> bool {
        self.epochs_bytes > self.config.file_bytes as usize / 3
    }

    /// Returns whether pending high watermarks are to be recorded now. If not, this schedules them.
    pub fn records_high_watermarks(&mut self, now: Instant) -> bool {
        self.has_pending_high_watermarks = true;
        self.unrecorded.expect(now);
        self.unrecorded.due(now).is_some()
    }

    /// Stores the logs' latest high watermarks.
    pub(super) fn set_high_watermarks(&mut self, newest: Vec<HighWatermark>, now: Instant) {
        self.has_pending_high_watermarks = false;
        self.unrecorded.is_expecting = false;
        for HighWatermark { log, name, to } in newest {
            if let Some(index) = self.logs.find(log, &name) {
                self.logs[index].state.raise_high_watermark(to);
                self.unrecorded.add(index, 0, now);
            }
        }
    }

    /// Adds the offsets of as many unrecorded logs as fit to the next frame. Returns the number of these logs.
    fn add_unrecorded(&self, frame: &mut GroupCommitEncoder) -> usize {
        let mut space = RECORDS_BYTES_MAX.min(self.config.file_bytes as usize / 8);
        let mut count = 0;
        for index in self.unrecorded.next_logs() {
            let KnownLog { name, state, .. } = &self.logs[index];
            let Some(left) = space.checked_sub(record_bytes(name)) else { break };
            space = left;
            count += 1;

            frame.put(name, &Change::Flushed(state.flushed));
            if let Some(unflushed) = state.unflushed_high_watermark() {
                frame.put(name, &Change::HighWatermark(unflushed));
            }
            frame.put(name, &Change::HighWatermark(state.high_watermark()));
        }
        count
    }

    /// Returns whether the log is being truncated below a high watermark that the journal may hold. Startup would mistake that
    /// for data loss.
    pub(super) fn revokes_unflushed(&self, commit: &LogCommit) -> bool {
        let recorded =
            self.logs.state(commit.key, &commit.log).and_then(|log| log.unflushed_high_watermark());
        commit.file_changes().filter_map(truncated_to).any(|to| Some(to.end) < recorded)
    }

    /// Schedules the high watermarks above flushed offsets to be recorded again, since a checkpoint omits them. They may use up
    /// to a quarter of a journal file.
    fn repeat_unflushed(&mut self, now: Instant) {
        let mut space = self.config.file_bytes as usize / 4;
        for (index, log) in self.logs.iter().filter(|(_, log)| log.state.unflushed_high_watermark().is_some())
        {
            let Some(left) = space.checked_sub(record_bytes(&log.name)) else { return };
            space = left;
            self.unrecorded.add(index, 0, now);
        }
    }

    /// The journal's write has completed.
    pub(super) fn journal_written(&mut self, result: io::Result<()>, now: Instant) -> Result<(), SyncError> {
        let journal = self.journal.take().expect("a completed journal write was started before");
        let JournalWrite { write, truncating, logs, synced } = journal;
        self.copies_wait_until = None;
        if let Err(error) = result {
            let reason = format!("the journal {} cannot be written: {error}", write.file.path());
            return Err(SyncError::new(reason));
        }
        if !synced {
            return Ok(());
        }
        if write.has_checkpoint() {
            self.repeat_unflushed(now);
        }
        if logs.is_empty() {
            norn_env::sometimes!("flushed-offsets-recorded");
        } else {
            norn_env::sometimes!("group-commit-through-journal");
        }
        self.ring.written(&write);
        for key in truncating {
            self.ring.make_live(key);
        }
        for log in &logs {
            let commit = &self.commits[log];
            for dirty in commit.files.iter().filter(|dirty| dirty.is_copied) {
                self.ring.copied(*log, &commit.log, dirty.segment, &dirty.file);
            }
        }

        self.is_full = false;
        for log in logs {
            self.io_done(log, now);
        }
        Ok(())
    }
}
