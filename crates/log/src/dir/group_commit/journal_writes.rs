//! Plans the journal's writes: copies of dirty ranges, and records of what was synced in place.

use super::cost;
use super::log_commit::{truncated_to, LogCommit};
use super::planner::{Action, Planner, COPY_TIMEOUT};
use super::unrecorded::{record_bytes, Record};
use crate::dir::journal::entry::{encode_group_commit, Change, Entry};
use crate::dir::journal::ring::{PlannedWrite, SegmentKey};
use crate::dir::log_state;
use crate::durability::{LogKey, SyncError};
use norn_env::clock::Instant;
use norn_env::disk::File;
use norn_protocol::types::Offset;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// Bytes of flushed offsets and high watermarks in one frame at most: enough for some thousand logs.
const RECORDS_BYTES_MAX: usize = 64 << 10;

/// Upper bound of the bytes that a file change uses in a frame, with the name of its log.
const NOTE_BYTES_MAX: usize = 320;

/// The journal's write in flight.
pub(super) struct JournalWrite {
    write: PlannedWrite,
    entries: Vec<Entry>,
    files: BTreeMap<SegmentKey, File>,
    /// The logs that wait for the write. Empty if it only records flushed offsets.
    pub logs: Vec<LogKey>,
    synced: bool,
}

impl Planner {
    /// Marks the segments whose ranges are worth copying into the journal.
    pub(super) fn choose_copies(&self, ready: &mut BTreeMap<LogKey, LogCommit>) {
        let dirty: Vec<_> = ready.values().flat_map(|commit| &commit.files).map(|file| file.dirty).collect();
        let copies = cost::copies(&dirty, self.awaiting_journal.len(), self.ring.copied_bytes_max());
        let files = ready.values_mut().flat_map(|commit| &mut commit.files);
        for (file, is_copied) in files.zip(copies) {
            file.is_copied = is_copied;
        }
    }

    /// Begins the journal's write for this group commit, unless one is in flight or nothing needs it. Each log that needs the write
    /// waits for it. Only the segments that it copies keep their mark.
    pub(super) fn begin_copy(
        &mut self,
        ready: &mut BTreeMap<LogKey, LogCommit>,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        if self.journal.is_some() {
            return ready.values_mut().for_each(LogCommit::sync_in_place);
        }
        let (entries, mut logs) = self.copied_entries(ready);
        if logs.is_empty() {
            return;
        }

        // These entries come before the group commit's own, since the last flushed offset of a log counts.
        let (mut recorded, mut all) = self.to_record();
        all.extend(entries);
        let mut write = self.ring.plan(encode_group_commit(&all), &self.logs);
        if write.is_none() {
            self.background.needs_next_file = true;
            // Try again with only the entries that the journal must record, which need less space.
            ready.values_mut().for_each(LogCommit::sync_in_place);
            recorded.clear();
            (all, logs) = self.copied_entries(ready);
            if !logs.is_empty() {
                write = self.ring.plan(encode_group_commit(&all), &self.logs);
            }
        }
        let Some(write) = write else { return };

        self.unrecorded.sync_begun(&recorded);
        self.change_epochs(&all);
        let mut files = BTreeMap::new();
        for log in &logs {
            if let Some(commit) = ready.get_mut(log) {
                commit.pending_io += 1;
                commit.records_flushed = commit.is_all_copied();
                let copied = commit.files.iter().filter(|file| file.is_copied);
                files.extend(copied.map(|dirty| ((commit.log.clone(), dirty.segment), dirty.file.clone())));
            }
        }
        self.begin_write(JournalWrite { write, entries: all, files, logs, synced: true }, now, actions);
    }

    /// The entries of the next frame, and the logs that they belong to.
    fn copied_entries(&self, ready: &BTreeMap<LogKey, LogCommit>) -> (Vec<Entry>, Vec<LogKey>) {
        let mut entries = Vec::new();
        let mut logs = Vec::new();
        // Further file changes wait for the next frame.
        let entries_max = (self.config.file_bytes as usize / 8 / NOTE_BYTES_MAX).max(1);
        for (log, commit) in ready {
            if commit.has_copies()
                || ((commit.must_record || commit.has_epochs()) && entries.len() < entries_max)
            {
                commit.add_entries(&mut entries);
                logs.push(*log);
            }
        }
        (entries, logs)
    }

    fn begin_write(&mut self, mut journal: JournalWrite, now: Instant, actions: &mut Vec<Action>) {
        let PlannedWrite { file, position, buffers, .. } = &mut journal.write;
        let file = file.clone();
        let position = *position;
        let buffers = std::mem::take(buffers);
        self.copies_wait_until = Some(now + COPY_TIMEOUT);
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

        let (recorded, entries) = self.to_record();
        if entries.is_empty() {
            return self.unrecorded.sync_begun(&recorded);
        }

        let pieces = encode_group_commit(&entries);
        let unsynced = match record {
            Record::Write => self.ring.plan_unsynced(pieces.clone()),
            Record::Sync => None,
        };
        let synced = unsynced.is_none();
        let Some(write) = unsynced.or_else(|| self.ring.plan(pieces, &self.logs)) else {
            self.background.needs_next_file = true;
            self.is_full = true;
            return;
        };
        if synced {
            self.unrecorded.sync_begun(&recorded);
        } else {
            self.unrecorded.write_begun();
        }

        let files = BTreeMap::new();
        let logs = Vec::new();
        self.begin_write(JournalWrite { write, entries, files, logs, synced }, now, actions);
    }

    pub(super) fn remove_log(&mut self, name: &Arc<str>) {
        if let Some(log) = self.logs.remove(name) {
            self.epochs_bytes -= log_state::epochs_bytes(name, &log);
        }
    }

    /// Takes over the epoch changes of the next frame: later checkpoints of the journal must repeat them.
    fn change_epochs(&mut self, entries: &[Entry]) {
        for Entry { log: name, change } in entries {
            if let Change::Epochs(change) = change {
                let log = self.logs.entry(name.clone()).or_default();
                self.epochs_bytes -= log_state::epochs_bytes(name, log);
                log.epochs.add(*change);
                self.epochs_bytes += log_state::epochs_bytes(name, log);
            }
        }
    }

    /// Whether epochs use much of a checkpoint, so that logs should save them to their files.
    pub fn has_many_epochs(&self) -> bool {
        self.epochs_bytes > self.config.file_bytes as usize / 3
    }

    /// Whether pending high watermarks are to be recorded now. If not, this schedules them.
    pub fn records_high_watermarks(&mut self, now: Instant) -> bool {
        self.has_pending_high_watermarks = true;
        self.unrecorded.expect(now);
        self.unrecorded.due(now).is_some()
    }

    /// Takes over the latest high watermarks of logs.
    pub(super) fn set_high_watermarks(&mut self, newest: BTreeMap<Arc<str>, Offset>, now: Instant) {
        self.has_pending_high_watermarks = false;
        self.unrecorded.is_expecting = false;
        for (name, to) in newest {
            if let Some(log) = self.logs.get_mut(&name) {
                log.raise_high_watermark(to);
                self.unrecorded.add(&name, 0, now);
            }
        }
    }

    fn to_record(&self) -> (Vec<Arc<str>>, Vec<Entry>) {
        let space = RECORDS_BYTES_MAX.min(self.config.file_bytes as usize / 8);
        let recorded = self.unrecorded.next_logs(space);
        let entries = |name: &Arc<str>| {
            let log = self.logs.get(name)?;
            let high_watermarks = log.unflushed_high_watermark().into_iter().chain([log.high_watermark()]);
            let changes =
                [Change::Flushed(log.flushed)].into_iter().chain(high_watermarks.map(Change::HighWatermark));
            let name = name.clone();
            Some(changes.map(move |change| Entry { log: name.clone(), change }))
        };
        let entries = recorded.iter().filter_map(entries).flatten().collect();
        (recorded, entries)
    }

    /// Whether the log is truncated below a high watermark that the journal may have. A start would take that for a loss.
    pub(super) fn revokes_unflushed(&self, commit: &LogCommit) -> bool {
        let recorded = self.logs.get(&commit.log).and_then(|log| log.unflushed_high_watermark());
        commit.file_changes().filter_map(truncated_to).any(|to| Some(to.end) < recorded)
    }

    /// Schedules another record of the high watermarks above flushed offsets, since a checkpoint omits them. They may take a
    /// quarter of a journal file.
    fn repeat_unflushed(&mut self, now: Instant) {
        let mut space = self.config.file_bytes as usize / 4;
        for (name, _) in self.logs.iter().filter(|(_, log)| log.unflushed_high_watermark().is_some()) {
            let Some(left) = space.checked_sub(record_bytes(name)) else { return };
            space = left;
            self.unrecorded.add(name, 0, now);
        }
    }

    /// The journal's write has completed.
    pub(super) fn journal_written(&mut self, result: io::Result<()>, now: Instant) -> Result<(), SyncError> {
        let journal = self.journal.take().expect("a write to the journal that ended had begun");
        let JournalWrite { write, entries, files, logs, synced } = journal;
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
        self.ring.written(&write, &entries, &files);
        self.is_full = false;
        for log in logs {
            self.io_done(log, now);
        }
        Ok(())
    }
}
