//! Whether a partition's log can be used: it may have failed, its disk may not respond, or its task may be stopping.

use std::fmt::Display;

use norn_core::metadata::FlushMode;
use norn_env::clock::{self, Duration, Instant};
use norn_log::LogId;
use norn_protocol::ErrorCode;
use tracing::{error, info, warn};

use super::stall::{Stall, StallDetector};
use crate::partition::mailbox::control::StopReason;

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

/// Tracks whether a partition's log has failed, is stalled or is being closed.
pub(in crate::partition) struct Availability {
    /// The first failure. Later ones may result from it.
    failure: Option<Failure>,
    /// Why the task stops, and its deadline.
    stopping: Option<(StopReason, Instant)>,
    stalls: StallDetector,
}

impl Availability {
    pub fn new(stalls: StallDetector) -> Self {
        Availability { failure: None, stopping: None, stalls }
    }

    pub fn is_offline(&self) -> bool {
        self.failure.is_some()
    }

    /// Whether an operation on the log is in progress.
    pub fn is_busy(&self) -> bool {
        self.stalls.has_operation()
    }

    pub fn is_stalled(&self) -> bool {
        self.stalls.is_stalled()
    }

    /// See [`StallDetector::is_stalled_early`].
    pub fn is_stalled_early(&self) -> bool {
        self.stalls.is_stalled_early()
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
        let until = match failure {
            Failure::DiskFull => "the disk has free space",
            Failure::Lasting => "the broker is restarted",
        };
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

    pub fn deadline(&self) -> Option<Instant> {
        self.stalls.deadline().into_iter().chain(self.stopping.map(|(_, deadline)| deadline)).min()
    }

    pub fn operation_began(&mut self, now: Instant) {
        self.stalls.operation_began(now);
    }

    pub fn write_began(&mut self, now: Instant, flush_mode: FlushMode) {
        self.stalls.write_began(now, flush_mode);
    }

    pub fn operation_ended(&mut self) {
        self.stalls.operation_ended();
    }

    pub fn sync_began(&mut self) {
        self.stalls.sync_began(clock::now());
    }

    pub fn sync_ended(&mut self) {
        self.stalls.sync_ended();
    }

    /// Logs when the disk stops or resumes responding, and returns whether it did. The replica decides whether to resign.
    pub fn check_stall(&mut self, log: &LogId) -> bool {
        if self.stalls.is_idle() {
            return false;
        }
        match self.stalls.check(clock::now()) {
            Some(Stall::Began) if self.stalls.is_stalled_early() => {
                warn!(
                    %log,
                    "the disk does not respond: a write waits in a data directory that has flushed nothing for \
                     log.dir.stall.timeout.ms. Producers of this partition wait; check the disk"
                );
            }
            Some(Stall::Began) => {
                norn_env::sometimes!("partition stalled by its disk");
                warn!(
                    %log,
                    "the disk does not respond: an operation on the log takes longer than log.dir.stall.timeout.ms. Producers of this \
                     partition wait; check the disk"
                );
            }
            Some(Stall::Ended(after)) => info!(%log, "the disk responds again, after {after:?}"),
            None => return false,
        }
        true
    }
}
