//! Plans group commits: which files are fsynced in place, which ranges are copied into the journal, and what the journal records.
//! Pure: it takes submissions and I/O completions as events, requests I/O, and resolves flush futures.
//!
//! Nothing is reported durable before a sync has completed that began after the write. A range that only the journal
//! has durably stays there until its segment is synced. A failed sync is final for its log.

mod events;
mod failures;
mod invariants;

pub(super) use events::{Action, Event, SyncFailure, Synced};

use super::background::{Background, BackgroundDone};
use super::balance::Balance;
use super::journal_writes::JournalWrite;
use super::log_commit::{LogCommit, lowers, truncated_to};
use super::log_table::LogTable;
use super::pause::Pause;
use super::queue::Submission;
use super::ring_growth::RingGrowth;
use super::sync_times::Totals;
use super::syncs::{Syncs, WaitingSync};
use super::unrecorded::Unrecorded;
use crate::dir::JournalConfig;
use crate::dir::clean_shutdown::CleanShutdown;
use crate::dir::journal::ring::{Ring, SegmentKey};
use crate::dir::key_map::{KeyMap, KeySet, in_order};
use crate::dir::log_state::{self, LogStates};
use crate::durability::{FileChange, LogKey, SyncError};
use norn_env::clock::Instant;
use norn_env::disk::File;
use norn_protocol::types::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Epochs may fill 1/`EPOCHS_SHARE` of a journal file, in the checkpoint at its beginning.
const EPOCHS_SHARE: usize = 2;

/// Plans the group commits of one data directory. Pure.
pub(super) struct Planner {
    /// The data directory, as log lines name it.
    pub(super) dir: String,
    pub(super) config: JournalConfig,
    pub(super) ring: Ring,
    pub(super) logs: LogTable,
    /// Bytes of the epochs in `logs`, for which a checkpoint of the journal must have space.
    pub(super) epochs_bytes: usize,
    /// The logs that end at their flushed offset once all fsyncs are done: those opened by this process, and those closed by a
    /// clean shutdown.
    recovered: BTreeSet<Arc<str>>,
    pub(super) unrecorded: Unrecorded,
    /// The logs in `commits`, `pending` and `awaiting_journal`.
    busy: KeySet,
    pub(super) commits: KeyMap<LogCommit>,
    /// The logs that the next group commit waits for.
    group: KeySet,
    /// Logs for the next group commit: newly submitted, or without space in the journal for their entries.
    pending: Vec<LogCommit>,
    /// Logs whose ranges are to be copied once the journal's write in flight has ended. No event examines them before.
    pub(super) awaiting_journal: Vec<LogCommit>,
    /// Failed logs by directory name: opening the files again does not undo the failure.
    failed: BTreeMap<Arc<str>, SyncError>,
    syncs: Syncs,
    pub(super) balance: Balance,
    /// The totals for the metrics.
    pub(super) totals: Totals,
    /// The latest group commit that wanted to copy has found no space in the journal.
    pub(super) lacks_space: bool,
    pub(super) journal: Option<JournalWrite>,
    pub(super) background: Background,
    /// When the next group commit stops waiting for the current one.
    timeout: Option<Instant>,
    pub(super) pause: Pause,
    /// While a write to the journal is in flight: how long a group commit that wants to copy waits for it.
    pub(super) copies_wait_until: Option<Instant>,
    /// The journal has no space to record anything, and none has been freed since.
    pub(super) is_full: bool,
    /// High watermarks are pending in the queue until the journal records.
    pub(super) has_pending_high_watermarks: bool,
    is_closing: bool,
}

impl Planner {
    pub fn new(
        dir: String,
        config: JournalConfig,
        ring: Ring,
        logs: LogStates,
        recovered: BTreeSet<Arc<str>>,
    ) -> Planner {
        Planner {
            dir,
            config,
            ring,
            epochs_bytes: logs.iter().map(|(name, log)| log_state::epochs_bytes(name, log)).sum(),
            logs: LogTable::new(logs),
            recovered,
            unrecorded: Unrecorded::default(),
            busy: KeySet::default(),
            commits: KeyMap::default(),
            group: KeySet::default(),
            pending: Vec::new(),
            awaiting_journal: Vec::new(),
            failed: BTreeMap::new(),
            syncs: Syncs::default(),
            balance: Balance::default(),
            totals: Totals::default(),
            lacks_space: false,
            journal: None,
            background: Background::default(),
            timeout: None,
            pause: Pause::default(),
            copies_wait_until: None,
            is_full: false,
            has_pending_high_watermarks: false,
            is_closing: false,
        }
    }

    /// Handles an event and orders the I/O that follows. An error takes the directory offline.
    pub fn step(&mut self, event: Event, now: Instant, actions: &mut Vec<Action>) -> Result<(), SyncError> {
        let elapsed = self.balance.advance(now, self.is_busy());
        if self.lacks_space && self.is_busy() {
            self.totals.journal_full += elapsed;
        }
        match event {
            Event::Submitted(taken) => self.submitted(taken, now),
            Event::HighWatermarks(newest) => self.set_high_watermarks(newest, now),
            Event::Synced(synced) => self.synced(synced, now),
            Event::JournalWritten(result) => self.journal_written(result, now)?,
            Event::Background(done) => self.background_done(done),
            Event::Tick => {}
            Event::Closing => self.is_closing = true,
        }
        if self.timeout.is_some_and(|at| at <= now) {
            self.group.clear();
        }
        if self.group.is_empty() {
            self.timeout = None;
            self.pause.advance(now);
        }
        self.copies_wait_until.take_if(|until| *until <= now);
        if self.copies_wait_until.is_none() {
            self.pending.append(&mut self.awaiting_journal);
        }
        self.balance.review(!self.commits.is_empty());
        if self.gathers() {
            self.begin_group(now, actions)?;
        }
        if !self.is_closing {
            self.begin_recording(now, actions);
        }
        self.syncs.begin(self.ring.next_sequence(), actions);
        self.background.begin(&mut self.ring, actions);
        Ok(())
    }

    /// Returns whether the next group commit may begin.
    pub fn gathers(&self) -> bool {
        self.timeout.is_none() && self.pause.deadline().is_none()
    }

    /// Returns whether the log takes part in no group commit, so that more of it may be submitted.
    pub fn accepts(&self, log: LogKey) -> bool {
        !self.busy.contains(&log)
    }

    /// Returns whether logs wait for a group commit.
    pub fn is_busy(&self) -> bool {
        !self.commits.is_empty() || self.has_waiting()
    }

    fn has_waiting(&self) -> bool {
        !self.pending.is_empty() || !self.awaiting_journal.is_empty()
    }

    /// Returns whether no log waits, and no write to the journal is in flight.
    pub fn is_idle(&self) -> bool {
        !self.is_busy() && self.journal.is_none()
    }

    /// Returns whether a sync of a log has failed. Only a replay of the journal restores such a log.
    pub fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    /// The time at which the planner needs a [`Event::Tick`] if no other event comes before.
    pub fn next_deadline(&self) -> Option<Instant> {
        let records = !self.is_closing && self.journal.is_none() && !self.is_full;
        let record = if records { self.unrecorded.next_deadline() } else { None };
        let copies = if self.gathers() && self.has_waiting() { self.copies_wait_until } else { None };
        [self.timeout, self.pause.deadline(), record, copies].into_iter().flatten().min()
    }

    /// The segments with ranges that are durable only in the journal.
    pub fn unsynced_segments(&self) -> BTreeMap<SegmentKey, File> {
        self.ring.dirty()
    }

    /// Fails all flush futures, since the directory is offline. No event may follow.
    pub fn fail_all(&mut self, error: &SyncError) {
        for commit in in_order(&mut self.commits).chain(&mut self.pending).chain(&mut self.awaiting_journal) {
            commit.fail(error);
        }
    }

    /// The clean-shutdown marker, once everything is synced.
    pub fn into_marker(self, is_unopenable: impl Fn(&str) -> bool) -> CleanShutdown {
        let is_closed = |log: &Arc<str>| self.recovered.contains(log) && !is_unopenable(log);
        let (closed, unopened) = self.logs.states().into_iter().partition(|(log, _)| is_closed(log));
        CleanShutdown { next_sequence: self.ring.next_sequence(), closed, unopened }
    }

    fn submitted(&mut self, taken: Vec<(LogKey, Arc<str>, Vec<Submission>)>, now: Instant) {
        for (log, name, mut submissions) in taken {
            if let Some(at) = submissions.iter().position(|item| matches!(item, Submission::Describe(_))) {
                // What the former opening has submitted must not outlive its failure.
                if let Some(error) = self.failed.get(&name) {
                    LogCommit::new(log, name.clone(), submissions.drain(..at).collect(), now).fail(error);
                }
                self.check_before_reopening(&name);
            }
            let mut commit = LogCommit::new(log, name, submissions, now);
            match self.failed.get(&commit.log) {
                Some(error) if !commit.deletes => commit.fail(error),
                _ => {
                    self.busy.insert(log);
                    self.pending.push(commit);
                }
            }
        }
    }

    /// Begins a group commit with all pending logs.
    fn begin_group(&mut self, now: Instant, actions: &mut Vec<Action>) -> Result<(), SyncError> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let mut ready = std::mem::take(&mut self.pending);
        ready.sort_by_key(|commit| commit.key);
        self.decline_epochs(&mut ready);
        for commit in ready.iter_mut().filter(|commit| commit.changes_files()) {
            commit.must_record |= self.must_record_changes(commit);
            self.truncate_state(commit);
        }
        self.choose_copies(&mut ready);
        if self.copies_wait_until.is_some_and(|until| now < until) {
            // Waiting for the journal costs less than syncing these files in place now.
            self.awaiting_journal.extend(ready.extract_if(.., |commit| commit.has_copies()));
            if ready.is_empty() {
                self.pending = ready;
                return Ok(());
            }
        }

        let logs = ready.len();
        let bytes = ready.iter().map(|commit| commit.bytes).sum();
        self.begin_copy(&mut ready, now, actions);
        let mut has_space = Ok(());
        let mut copied = 0;
        for mut commit in ready.drain(..) {
            let log = commit.key;
            if (commit.must_record || commit.has_epochs()) && commit.pending_io == 0 {
                let postponed = self.postpone(commit);
                if has_space.is_ok() {
                    has_space = postponed;
                }
                continue;
            }
            for dirty in &commit.files {
                if dirty.is_copied {
                    copied += 1;
                } else {
                    commit.pending_io += 1;
                    let key = (commit.log.clone(), dirty.segment);
                    self.syncs.add(WaitingSync { log, key, file: dirty.file.clone() });
                }
            }
            if commit.pending_io == 0 {
                self.busy.remove(&log);
                self.finish(commit, now);
            } else {
                self.group.insert(log);
                self.commits.insert(log, commit);
            }
        }
        // The list keeps its capacity for the next group commit.
        ready.append(&mut self.pending);
        self.pending = ready;

        if self.balance.saves_bandwidth() || self.lacks_space {
            self.syncs.begin_as_set(self.ring.next_sequence(), actions);
        }
        let syncs = self.syncs.len();
        tracing::debug!(dir = self.dir, logs, copied, syncs, "group commit begun");
        if !self.group.is_empty() {
            let is_over = norn_env::buggify!("a group commit keeps none waiting");
            self.timeout = Some(if is_over { now } else { now + self.balance.group_timeout() });
            if self.balance.saves_bandwidth() {
                self.pause.group_began(bytes, now);
            }
        }
        has_space
    }

    /// Declines the epoch changes that the journal has no space for. The journal repeats every accepted change at the start of
    /// each of its files, until the log has written its epoch checkpoint.
    fn decline_epochs(&self, ready: &mut [LogCommit]) {
        let has_no_journal = !self.has_journal() && self.background.growth.has_failed();
        let mut bytes = self.epochs_bytes;
        for commit in ready.iter_mut().filter(|commit| commit.has_epochs()) {
            // Startup would apply the journal's earlier changes to a checkpoint file that already has later ones.
            let has_earlier =
                self.logs.state(commit.key, &commit.log).is_some_and(|log| !log.epochs.is_empty());
            let with_commit =
                bytes + log_state::changed_epochs_bytes(&commit.log, commit.epoch_changes().count());
            let has_space = with_commit <= self.config.file_bytes as usize / EPOCHS_SHARE;
            if has_no_journal || !(has_earlier || has_space) {
                commit.decline_epochs()
            } else {
                bytes = with_commit;
            }
        }
    }

    /// Returns whether the journal has any frame, or will have once the write in flight completes.
    fn has_journal(&self) -> bool {
        self.ring.is_used() || self.journal.is_some()
    }

    /// Returns whether a replay would undo the log's file changes if the journal did not record them.
    fn must_record_changes(&self, commit: &LogCommit) -> bool {
        let flushed = self.logs.state(commit.key, &commit.log).map(|log| log.flushed);
        let key = |segment| (commit.log.clone(), segment);
        let must = |change: &FileChange| match change {
            FileChange::Created { segment } => self.ring.is_live(&key(*segment)) || lowers(change, flushed),
            FileChange::Truncating { segment, .. } | FileChange::Truncated { segment, .. } => {
                self.ring.is_live_from(key(*segment)) || lowers(change, flushed)
            }
            // A replay skips missing files. A new file of that name has its own `Created` entry.
            FileChange::Deleted { .. } => false,
        };
        let deletes_live_log =
            commit.deletes && (flushed.is_some() || self.ring.is_live_from(key(Offset(i64::MIN))));
        self.has_journal()
            && (deletes_live_log || commit.file_changes().any(must) || self.revokes_unflushed(commit))
    }

    /// Applies truncations and removals to the recorded state first, so that the journal never records offsets that they
    /// invalidate.
    fn truncate_state(&mut self, commit: &LogCommit) {
        if commit.deletes {
            self.remove_log(&commit.log);
        }
        if let Some(index) = self.logs.find(commit.key, &commit.log) {
            for to in commit.file_changes().filter_map(truncated_to) {
                self.logs[index].state.truncate(to);
            }
        }
    }

    /// Moves the log to the next group commit, since the journal must record its entries and is full. Fails if no space can be
    /// freed.
    fn postpone(&mut self, commit: LogCommit) -> Result<(), SyncError> {
        self.pending.push(commit);
        if self.journal.is_some() || self.background.has_work(&self.ring) {
            return Ok(());
        }
        if self.background.growth == RingGrowth::Failed {
            // The disk may have space again.
            self.background.growth = RingGrowth::Retrying;
            return Ok(());
        }
        let why = match self.failed.values().next() {
            Some(error) => error.to_string(),
            None if self.background.growth.has_failed() => "another file cannot be created".to_owned(),
            None => "its files are too small".to_owned(),
        };
        Err(SyncError::new(format!("the journal is full and cannot be emptied: {why}")))
    }

    fn synced(&mut self, synced: Synced, now: Instant) {
        let Synced { log, key, before, result } = synced;
        self.syncs.ended();
        self.balance.add_synced_copies(self.logs.take_copied_bytes(&key.0));
        match result {
            Ok(()) => self.ring.synced(&key, before),
            Err(SyncFailure::Fsync(error)) => self.fail(key, &error),
            Err(SyncFailure::Write(error)) => self.fail_write(key, &error),
        }
        self.io_done(log, now);
    }

    fn background_done(&mut self, done: BackgroundDone) {
        self.is_full = false;
        if let BackgroundDone::Synced { key: (name, _), .. } = &done {
            self.balance.add_synced_copies(self.logs.take_copied_bytes(name));
        }
        if let Err((key, error)) = self.background.done(done, &mut self.ring, &self.dir) {
            self.fail(key, &error);
        }
    }

    pub(super) fn io_done(&mut self, log: LogKey, now: Instant) {
        let commit =
            self.commits.get_mut(&log).expect("a log stays in its group commit until its last I/O completes");
        commit.pending_io -= 1;
        if commit.pending_io == 0 {
            self.group.remove(&log);
            self.busy.remove(&log);
            if let Some(commit) = self.commits.remove(&log).filter(|commit| !commit.failed) {
                self.finish(commit, now);
            }
        }
    }

    fn finish(&mut self, commit: LogCommit, now: Instant) {
        if commit.bytes > 0 {
            self.balance.add(commit.measure(now));
            self.totals.copied_bytes += commit.copied_bytes();
            self.totals.in_place_bytes += commit.bytes - commit.copied_bytes();
        }
        let name = &commit.log;
        let before = self.logs.state(commit.key, name).map(|log| log.flushed);
        let after = commit.flushed_after(before);
        tracing::debug!(log = %name, flushed = ?after.map(|flushed| flushed.end), journal = commit.records_flushed, "group commit done");
        if let Some(flushed) = after {
            let index = self.logs.find_or_add(commit.key, name);
            self.logs[index].copied_bytes += commit.copied_bytes();
            if commit.opened {
                self.logs[index].state.opened(flushed);
            } else {
                self.logs[index].state.flushed = flushed;
            }
            if !commit.records_flushed && after != before {
                self.unrecorded.add(index, commit.bytes, now);
            }
        } else {
            self.remove_log(name);
        }
        for change in commit.file_changes() {
            match change {
                FileChange::Deleted { segment } => self.ring.forget_segment(&(name.clone(), *segment)),
                // The later segments are removed. The log awaits this flush future before it writes to new ones.
                FileChange::Truncated { segment, .. } => self.ring.forget_from(name, Offset(segment.0 + 1)),
                FileChange::Created { .. } | FileChange::Truncating { .. } => {}
            }
        }
        if commit.opened {
            self.recovered.insert(name.clone());
        }
        if commit.deletes {
            self.recovered.remove(name);
            self.ring.forget_log(name);
            self.failed.remove(name);
            self.background.forget_log(name);
        }
        let state = self.logs.state(commit.key, name);
        commit.resolve(state);
    }
}
