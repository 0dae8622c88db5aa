//! Whether a partition's log can be used: it may have failed, its disk may not respond, or its task may be stopping.

use std::fmt::Display;

use norn_core::health::LogCondition;
use norn_env::clock::{self, Duration, Instant};
use norn_log::LogId;
use norn_protocol::ErrorCode;
use tracing::{error, info, warn};

use crate::{
    data_dirs::{DirHealth, ReportedIssue},
    partition::mailbox::control::StopReason,
};

/// The timeout for a partition to stop, including its last write and fsync. The manager waits a little longer.
pub(in crate::partition) const STOP_TIMEOUT: Duration = Duration::from_secs(25);

/// Why a log is offline. The task then serves nothing more, and never writes to this log again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::partition) enum Failure {
    /// The manager opens the log again once the disk has space.
    DiskFull,
    /// The log stays offline until the broker is restarted.
    Lasting,
}

/// Tracks whether a partition's log has failed, is stalled or is being closed, and reports that to its data directory.
pub(in crate::partition) struct Availability {
    pub dir: DirHealth,
    /// The first failure. Later ones may result from it.
    failure: Option<Failure>,
    /// The report of that failure. The manager takes it over while the log is closed.
    pub failure_issue: Option<Box<ReportedIssue>>,
    /// Why the task stops, and its deadline.
    stopping: Option<(StopReason, Instant)>,
    /// Whether an operation occupies the log.
    is_busy: bool,
    stall: Option<Box<Stall>>,
}

struct Stall {
    /// The start of the oldest operation when the stall began.
    since: Instant,
    _issue: ReportedIssue,
}

impl Availability {
    pub fn new(dir: DirHealth) -> Self {
        Availability { dir, failure: None, failure_issue: None, stopping: None, is_busy: false, stall: None }
    }

    pub fn is_offline(&self) -> bool {
        self.failure.is_some()
    }

    /// Whether an operation on the log is in progress.
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    pub fn set_busy(&mut self, is_busy: bool) {
        self.is_busy = is_busy;
    }

    pub fn is_stalled(&self) -> bool {
        self.stall.is_some()
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    /// Returns the error for reads and writes if the partition cannot serve them now. `leads` tells whether its replica would
    /// serve them.
    pub fn error(&self, leads: bool) -> Option<ErrorCode> {
        match self.failure {
            Some(_) => Some(ErrorCode::KafkaStorageError),
            None if leads && !self.is_stopping() => None,
            None => Some(ErrorCode::NotLeaderOrFollower),
        }
    }

    pub fn fail(&mut self, log: &LogId, failure: Failure, cause: &dyn Display) {
        if self.is_offline() {
            return;
        }
        self.failure = Some(failure);
        let (condition, until) = match failure {
            Failure::DiskFull => (LogCondition::Full, "the disk has free space"),
            Failure::Lasting => (LogCondition::Failed, "the broker is restarted"),
        };
        self.failure_issue = Some(Box::new(self.dir.report(log, condition, cause)));
        norn_env::sometimes!("log taken offline");
        error!(
            code = "log-offline",
            %log,
            "the log is offline: {cause}; this partition is unavailable until {until}"
        );
    }

    /// Records that the manager has told the task to stop.
    pub fn order_stop(&mut self, reason: StopReason) {
        self.stopping = Some((reason, clock::now() + STOP_TIMEOUT));
    }

    /// Records that the task is stopping, whether or not it was told to. Returns its deadline.
    pub fn begin_stop(&mut self, reason: StopReason) -> Instant {
        self.stopping.get_or_insert((reason, clock::now() + STOP_TIMEOUT)).1
    }

    /// Returns the reason why the task must stop now, if any. After a full disk, it first waits until the controller knows of
    /// the resignation.
    pub fn stop_reason(&self, is_resigning: bool) -> Option<StopReason> {
        let disk_full = self.failure == Some(Failure::DiskFull) && !is_resigning;
        self.stopping.map(|(reason, _)| reason).or(disk_full.then_some(StopReason::DiskFull))
    }

    pub fn is_stop_overdue(&self) -> bool {
        self.stopping.is_some_and(|(_, deadline)| deadline <= clock::now())
    }

    pub fn stop_deadline(&self) -> Option<Instant> {
        self.stopping.map(|(_, deadline)| deadline)
    }

    /// Records that the log has waited for its disk for too long. `timeout` is the full stall timeout.
    pub fn begin_stall(&mut self, log: &LogId, since: Instant, timeout: Duration) {
        let has_timed_out = since + timeout <= clock::now();
        let cause = if has_timed_out {
            norn_env::sometimes!("partition stalled by its disk");
            "an operation on the log takes longer than log.dir.stall.timeout.ms"
        } else {
            "a write waits in a data directory that has flushed nothing for log.dir.stall.timeout.ms"
        };
        warn!(%log, "the disk does not respond: {cause}. Producers of this partition wait; check the disk");

        let condition = LogCondition::Stalled { since: has_timed_out.then_some(since) };
        let issue = self.dir.report(log, condition, &cause);
        self.stall = Some(Box::new(Stall { since, _issue: issue }));
    }

    pub fn end_stall(&mut self, log: &LogId) {
        let Some(stall) = self.stall.take() else { return };
        if !self.is_offline() {
            info!(%log, "the disk responds again, after {:?}", clock::now() - stall.since);
        }
    }
}
