//! The queue of log submissions that no group commit has taken yet. Any thread may add to it, and the group commit task takes
//! from it.
//!
//! Its length is bounded by what callers have in flight: a log submits what it has appended, and the permits of the
//! connections bound appends.

use super::cost::FEW_FILES_BYTES_MAX;
use super::sync_times::SyncTimes;
use crate::dir::key_map::KeyMap;
use crate::dir::log_state::{LogState, RecoveryPoint};
use crate::durability::{FileChange, LogKey, SyncError, SyncRequest};
use crate::epoch_changes::EpochChange;
use norn_env::sync::{Mutex, MutexGuard};
use norn_protocol::types::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, oneshot};

/// A submission of a log, in its order.
#[derive(Debug)]
pub(in crate::dir) enum Submission {
    Sync(SyncRequest, oneshot::Sender<Result<Offset, SyncError>>),
    FileChange(FileChange, oneshot::Sender<Result<(), SyncError>>),
    /// Resolves with whether the journal has recorded it: a disk without a journal file does not.
    Epochs(EpochChange, oneshot::Sender<Result<bool, SyncError>>),
    /// The log was opened, and is durable up to this point, its end.
    Opened(RecoveryPoint),
    /// The log's directory is about to be removed.
    Delete(oneshot::Sender<Result<(), SyncError>>),
    /// A request for the log's state after all earlier submissions.
    Describe(oneshot::Sender<LogState>),
}

/// A high watermark that the journal has not recorded. It remains pending when its log is closed.
#[derive(Debug)]
pub(in crate::dir) struct HighWatermark {
    pub log: LogKey,
    pub name: Arc<str>,
    pub to: Offset,
}

/// A registered log.
#[derive(Debug)]
struct Registered {
    /// The name of the log's directory.
    name: Arc<str>,
    submissions: Vec<Submission>,
    /// The index of the log's last entry in the pending high watermarks. It is stale if those have been taken since.
    high_watermark_at: usize,
}

#[derive(Debug, Default)]
struct State {
    logs: KeyMap<Registered>,
    /// The logs that have submissions.
    waiting: Vec<LogKey>,
    keys: BTreeMap<Arc<str>, LogKey>,
    /// Directory names of the logs that had a recorded state at startup, and were not registered since.
    unopened: BTreeSet<Arc<str>>,
    /// Logs that are open: neither closed nor removed.
    open: BTreeSet<LogKey>,
    /// Directory names of logs that failed to open.
    unopenable: BTreeSet<Arc<str>>,
    /// The latest high watermarks that the journal has not recorded.
    high_watermarks: Vec<HighWatermark>,
    /// Whether a pending submission should be committed immediately. Epoch changes alone wait to be batched with other
    /// submissions.
    urgent: bool,
    next_key: u64,
    /// A group commit is in progress.
    busy: bool,
    /// Whether a log has started an early fsync together with its write, and has not submitted that write yet.
    early: bool,
    closed: bool,
}

impl State {
    fn assert_consistent(&self) {
        debug_assert_eq!(self.logs.len(), self.keys.len(), "each registered log has one name and one key");
        debug_assert!(self.open.len() <= self.logs.len(), "only registered logs are open");
        let waiting = self.waiting.iter().filter_map(|key| self.logs.get(key));
        debug_assert!(
            self.urgent
                || waiting
                    .flat_map(|log| &log.submissions)
                    .all(|item| matches!(item, Submission::Epochs(..))),
            "only leader epoch changes may wait without triggering a group commit"
        );
    }

    /// Lowers a pending high watermark, so that it is not recorded after the truncation that revokes it.
    fn overtake_high_watermark(&mut self, log: LogKey, item: &Submission) {
        let end = match item {
            Submission::FileChange(FileChange::Truncating { end, .. }, _) => *end,
            // A log that restarts at a lower offset may have no records to truncate.
            Submission::FileChange(FileChange::Created { segment }, _) => *segment,
            Submission::Opened(point) => point.end,
            Submission::Delete(_) => Offset::ZERO,
            _ => return,
        };
        let Some(Registered { name, .. }) = self.logs.get(&log) else { return };
        for pending in self.high_watermarks.iter_mut().filter(|pending| pending.name == *name) {
            if pending.to > end && matches!(item, Submission::FileChange(FileChange::Created { .. }, _)) {
                norn_env::sometimes!("rare: log restarts below its pending high watermark");
            }
            pending.to = pending.to.min(end);
        }
    }

    /// Forgets a log with its submissions, and returns its name.
    fn remove(&mut self, key: LogKey) -> Option<Arc<str>> {
        let log = self.logs.remove(&key)?;
        self.keys.remove(&log.name);
        self.open.remove(&key);
        if !log.submissions.is_empty() {
            self.waiting.retain(|waiting| *waiting != key);
        }
        Some(log.name)
    }
}

/// The queue of submissions.
#[derive(Debug, Default)]
pub(in crate::dir) struct Queue {
    state: Mutex<State>,
    added: Notify,
    /// Whether logs should write their epoch checkpoint files, because epochs use too much of the journal. Each append reads this
    /// flag.
    pub(super) should_save_epochs: AtomicBool,
    pub(super) submitted_bytes: AtomicU64,
    failure: OnceLock<SyncError>,
    /// The durations of syncs. The group commit task measures them, and the directory reports them.
    pub sync_times: SyncTimes,
}

impl Queue {
    /// Creates the queue of a directory whose last process left states of these logs.
    pub fn new(known: impl IntoIterator<Item = Arc<str>>) -> Queue {
        let state = State { unopened: known.into_iter().collect(), ..State::default() };
        Queue { state: Mutex::new(state), ..Queue::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Registers a log that is being opened or removed. Returns its key, and whether this is the first registration of a log
    /// that had a recorded state at startup. Registered logs of the same name share a key, so that their submissions keep one
    /// order.
    pub fn register(&self, name: Arc<str>) -> (LogKey, bool) {
        let mut state = self.state();
        let State { logs, keys, unopened, next_key, .. } = &mut *state;
        let first = unopened.remove(&name);
        let key = *keys.entry(name.clone()).or_insert_with(|| {
            *next_key += 1;
            logs.insert(
                LogKey(*next_key),
                Registered { name, submissions: Vec::new(), high_watermark_at: 0 },
            );
            LogKey(*next_key)
        });
        (key, first)
    }

    /// Forgets a log that was closed or removed, and has no pending submissions.
    pub fn unregister(&self, key: LogKey) {
        self.state().remove(key);
    }

    /// Like [`Queue::unregister`], for a log that failed to open: its end is unknown.
    pub fn unregister_unopenable(&self, key: LogKey) {
        let mut state = self.state();
        let name = state.remove(key);
        state.unopenable.extend(name);
    }

    /// Directory names of the logs that are open.
    pub fn open_logs(&self) -> Vec<Arc<str>> {
        let state = self.state();
        state.open.iter().filter_map(|key| state.logs.get(key)).map(|log| log.name.clone()).collect()
    }

    /// Returns whether any log is open.
    pub fn has_open_logs(&self) -> bool {
        !self.state().open.is_empty()
    }

    /// Returns whether the log failed to open, and was not opened since.
    pub fn is_unopenable(&self, name: &str) -> bool {
        self.state().unopenable.contains(name)
    }

    /// Like [`Queue::unregister`], for a log that was not opened: its next registration still counts as the first.
    pub fn unregister_unopened(&self, key: LogKey) {
        let mut state = self.state();
        let name = state.remove(key);
        state.unopened.extend(name);
    }

    /// Adds a submission. After the group commits have ended it is dropped, which fails its flush future.
    pub fn push(&self, log: LogKey, item: Submission) {
        {
            let mut state = self.state();
            if state.closed {
                return;
            }
            state.overtake_high_watermark(log, &item);
            let State { logs, waiting, open, unopenable, urgent, .. } = &mut *state;
            let Some(Registered { name, submissions, .. }) = logs.get_mut(&log) else { return };
            if matches!(item, Submission::Opened(_)) {
                open.insert(log);
                unopenable.remove(&**name);
            }

            let first = waiting.is_empty();
            *urgent |= !matches!(item, Submission::Epochs(..));
            if submissions.is_empty() {
                waiting.push(log);
                submissions.reserve_exact(1);
            }
            submissions.push(item);
            if !state.urgent && !first {
                return;
            }
        }
        self.added.notify_one();
    }

    /// The total of the bytes that logs have submitted.
    pub fn submitted_bytes(&self) -> u64 {
        self.submitted_bytes.load(Relaxed)
    }

    /// Commits pending changes of epochs at once.
    pub fn commit_now(&self) {
        self.state().urgent = true;
        self.added.notify_one();
    }

    /// Returns whether a pending submission should be committed at once.
    pub fn is_urgent(&self) -> bool {
        self.state().urgent
    }

    /// Takes the pending submissions of the logs that `accepts` allows. A log's removal is taken alone: it comes
    /// after all earlier submissions, and does not fail with them.
    pub fn take(&self, accepts: impl Fn(LogKey) -> bool) -> Vec<(LogKey, Arc<str>, Vec<Submission>)> {
        let mut state = self.state();
        let State { waiting, logs, .. } = &mut *state;
        let mut ready: Vec<LogKey> = waiting.extract_if(.., |log| accepts(*log)).collect();
        ready.sort_unstable();
        let mut taken = Vec::with_capacity(ready.len());
        for log in ready {
            let Registered { name, submissions, .. } =
                logs.get_mut(&log).expect("a waiting log is registered");
            let mut items = std::mem::take(submissions);
            if let Some(removal) = items.iter().position(|item| matches!(item, Submission::Delete(_))) {
                *submissions = items.split_off(removal.max(1));
            }
            if !submissions.is_empty() {
                waiting.push(log);
                self.added.notify_one();
            }
            taken.push((log, name.clone(), items));
        }
        state.urgent &= !state.waiting.is_empty();
        // A log whose write failed submits nothing, so another log's group commit must release its early-fsync reservation.
        state.early &= taken.is_empty();
        state.assert_consistent();
        taken
    }

    /// Stores a log's high watermark, to be recorded with one of the next group commits. Wakes their task only for
    /// the first pending one.
    pub fn set_high_watermark(&self, log: LogKey, to: Offset) {
        let mut state = self.state();
        let State { logs, high_watermarks, .. } = &mut *state;
        let Some(registered) = logs.get_mut(&log) else { return };
        let first = high_watermarks.is_empty();
        match high_watermarks.get_mut(registered.high_watermark_at) {
            Some(pending) if pending.log == log => pending.to = to,
            _ => {
                registered.high_watermark_at = high_watermarks.len();
                high_watermarks.push(HighWatermark { log, name: registered.name.clone(), to });
            }
        }
        drop(state);
        if first {
            self.added.notify_one();
        }
    }

    /// Returns whether high watermarks are pending.
    pub fn has_high_watermarks(&self) -> bool {
        !self.state().high_watermarks.is_empty()
    }

    /// Takes the pending high watermarks.
    pub fn take_high_watermarks(&self) -> Vec<HighWatermark> {
        std::mem::take(&mut self.state().high_watermarks)
    }

    /// Set by the group commits' task; see [`should_save_epochs`](crate::GroupCommit::should_save_epochs).
    pub fn set_should_save_epochs(&self, crowded: bool) {
        self.should_save_epochs.store(crowded, Relaxed);
    }

    /// Set by the group commits' task: whether logs wait for a group commit that has begun, or for the end of a pause.
    pub fn set_busy(&self, busy: bool) {
        self.state().busy = busy;
    }

    /// See [`claim_early_sync`](crate::GroupCommit::claim_early_sync). A log that is the only writer saves the round trip to the group commit task. With
    /// several writers, batching them saves more.
    pub fn claim_early_sync(&self, bytes: u64) -> bool {
        let is_copied = bytes <= FEW_FILES_BYTES_MAX;
        if is_copied {
            return false;
        }
        let mut state = self.state();
        let free = !state.busy && !state.early && !state.closed && state.waiting.is_empty();
        state.early |= free;
        free
    }

    /// Waits until something has been added since the last call.
    pub async fn added(&self) {
        self.added.notified().await;
    }

    /// Returns whether no submission is pending.
    pub fn is_empty(&self) -> bool {
        self.state().waiting.is_empty()
    }

    /// Tells the group commit task to end with this error.
    pub fn fail(&self, error: SyncError) {
        let _ = self.failure.set(error);
        self.added.notify_one();
    }

    /// The error that was passed to [`Queue::fail`].
    pub fn failure(&self) -> Option<&SyncError> {
        self.failure.get()
    }

    /// Closes the queue. Pending submissions are dropped, which fails their flush futures.
    pub fn close(&self) {
        self.state().closed = true;
        while !self.is_empty() {
            drop(self.take(|_| true));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opened() -> Submission {
        Submission::Opened(RecoveryPoint { segment: Offset(0), position: 0, end: Offset(0) })
    }

    #[test]
    fn a_removal_is_taken_alone_and_in_order_even_if_the_name_is_used_again() {
        let queue = Queue::default();
        for _ in 0..2 {
            let (log, _) = queue.register("a-0".into());
            queue.push(log, opened());
            queue.push(log, opened());
            queue.push(log, Submission::Delete(oneshot::channel().0));
        }

        let mut sizes = Vec::new();
        while let [(_, name, items)] = &queue.take(|_| true)[..] {
            assert_eq!(&**name, "a-0");
            sizes.push(items.len());
        }
        assert_eq!(sizes, [2, 1, 2, 1]);
        assert!(queue.is_empty());
    }

    #[test]
    fn a_log_has_one_pending_high_watermark_which_its_next_opening_lowers() {
        let queue = Queue::default();
        let [one, other] = ["a-0", "b-0"].map(|name| queue.register(name.into()).0);
        for (log, to) in [(one, 1), (other, 2), (one, 3), (other, 4)] {
            queue.set_high_watermark(log, Offset(to));
        }
        queue.unregister(one);
        queue.push(queue.register("a-0".into()).0, opened());

        let taken: Vec<_> =
            queue.take_high_watermarks().iter().map(|taken| (taken.log, taken.to.0)).collect();
        assert_eq!(taken, [(one, 0), (other, 4)]);
    }

    #[test]
    fn a_new_segment_lowers_the_pending_high_watermark_to_its_base_offset() {
        let queue = Queue::default();
        let (log, _) = queue.register("a-0".into());
        for (base, expected) in [(45, 45), (60, 49)] {
            queue.set_high_watermark(log, Offset(49));
            let created = FileChange::Created { segment: Offset(base) };
            queue.push(log, Submission::FileChange(created, oneshot::channel().0));
            assert_eq!(queue.take_high_watermarks()[0].to, Offset(expected));
        }
    }

    #[test]
    fn only_the_first_registration_of_a_recovered_log_counts_as_first() {
        let queue = Queue::new(["a-0".into()]);
        let (log, first) = queue.register("a-0".into());
        assert!(first);
        queue.unregister(log);
        let (again, first) = queue.register("a-0".into());
        assert!(!first && again != log);
        assert!(!queue.register("b-0".into()).1);
    }

    #[test]
    fn one_log_at_a_time_syncs_early_and_only_while_no_group_commit_is_in_progress() {
        let queue = Queue::default();
        let (log, _) = queue.register("a-0".into());
        const LARGE: u64 = FEW_FILES_BYTES_MAX + 1;
        assert!(!queue.claim_early_sync(FEW_FILES_BYTES_MAX), "the journal gets a copy");
        assert!(queue.claim_early_sync(LARGE));
        assert!(!queue.claim_early_sync(LARGE));
        queue.take(|_| true);
        assert!(!queue.claim_early_sync(LARGE), "the first log has not submitted yet");
        queue.push(log, opened());
        queue.take(|_| false);
        assert!(!queue.claim_early_sync(LARGE));
        assert_eq!(queue.take(|_| true).len(), 1);
        queue.set_busy(true);
        assert!(!queue.claim_early_sync(LARGE), "the log could join the group commit in progress");
        queue.set_busy(false);
        assert!(queue.claim_early_sync(LARGE));
    }
}
