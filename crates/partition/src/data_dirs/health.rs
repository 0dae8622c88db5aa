//! The owner of a data directory's health. Partitions and their manager report the issues of its logs here, and [`DirState`] draws
//! the conclusions. Replicas, the placement of new logs, `/healthz` and the metrics all read them from here.

use std::{fmt::Display, sync::Arc};

use norn_core::{
    health::{DirState, DirStatus, LogCondition, LogIssue},
    replica::Headroom,
};
use norn_env::{clock::Instant, disk::Space, sync::Mutex};
use norn_node::metrics::Metrics;
use tokio::sync::watch;

use super::FreeSpace;

/// The health of one data directory. Clones are cheap.
#[derive(Clone)]
pub struct DirHealth(Arc<Shared>);

struct Shared {
    root: String,
    space: FreeSpace,
    state: Mutex<DirState>,
    status: watch::Sender<DirStatus>,
    metrics: Arc<Metrics>,
}

/// Counts an issue of a log against its directory until it is dropped.
pub(crate) struct ReportedIssue {
    dir: DirHealth,
    issue: LogIssue,
}

impl DirHealth {
    pub fn new(root: String, min_free_bytes: u64, metrics: Arc<Metrics>) -> Self {
        let space = FreeSpace::new(min_free_bytes);
        let state = Mutex::default();
        let status = watch::Sender::default();
        DirHealth(Arc::new(Shared { root, space, state, status, metrics }))
    }

    pub(crate) fn report(
        &self,
        log: &impl Display,
        condition: LogCondition,
        cause: &dyn Display,
    ) -> ReportedIssue {
        let issue = LogIssue { log: log.to_string(), condition, cause: cause.to_string() };
        self.change(|state| state.add(&issue));
        ReportedIssue { dir: self.clone(), issue }
    }

    /// Records that a flush that started at `began` has completed.
    pub(crate) fn flushed(&self, began: Instant) {
        self.change(|state| state.flushed(began));
    }

    fn change(&self, change: impl FnOnce(&mut DirState)) {
        let mut state = self.0.state.lock();
        let former_status = state.status();
        let former_waiting = state.waiting.count();
        change(&mut state);

        if state.status() != former_status {
            self.0.status.send_replace(state.status());
        }
        if state.waiting.count() != former_waiting {
            self.0.metrics.stalled.inc_by(state.waiting.count() as i64 - former_waiting as i64);
        }
    }

    pub fn root(&self) -> &str {
        &self.0.root
    }

    pub(crate) fn space(&self) -> &FreeSpace {
        &self.0.space
    }

    pub(crate) fn status(&self) -> DirStatus {
        *self.0.status.borrow()
    }

    pub fn watch_status(&self) -> watch::Receiver<DirStatus> {
        self.0.status.subscribe()
    }

    /// The size and the free space of the directory's volume, as last measured.
    pub fn volume(&self) -> Option<Space> {
        self.0.space.volume()
    }

    pub fn is_low_on_space(&self) -> bool {
        self.0.space.headroom() != Headroom::Enough
    }

    /// Whether a new log is likely to work here.
    pub(crate) fn suits_new_logs(&self) -> bool {
        let status = self.status();
        !status.has_stalled_log && !status.is_full && self.0.space.admits_clients()
    }

    /// Names the logs that wait for the disk, this directory and the cause.
    pub fn describe_waiting(&self) -> Option<String> {
        self.0.state.lock().waiting.describe(self.root())
    }

    /// Names the offline logs, this directory and the cause.
    pub fn describe_offline(&self) -> Option<String> {
        self.0.state.lock().offline.describe(self.root())
    }
}

impl Drop for ReportedIssue {
    fn drop(&mut self) {
        self.dir.change(|state| state.remove(&self.issue));
    }
}

impl std::fmt::Debug for ReportedIssue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.issue.fmt(f)
    }
}
