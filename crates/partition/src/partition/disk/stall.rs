//! Detects that the disk does not respond: an operation or an fsync of a partition takes longer than
//! `log.dir.stall.timeout.ms`.
//!
//! A client that uses several partitions of a hung directory in turn must not wait that long for each. So a write or fsync that
//! begins while the directory [counts as hung](DirStalls::is_hung) has a shorter timeout, and can cause an *early stall*. Other
//! operations keep the full timeout, since they may have much to do on a healthy disk.

use std::{collections::VecDeque, sync::Arc};

use norn_core::metadata::FlushMode;
use norn_env::clock::{Duration, Instant};
use norn_node::metrics::{GaugeShare, Metrics};

use crate::data_dirs::{DirStall, DirStalls};

/// The stall timeout is divided by this number in a hung directory.
const EARLY_DIVISOR: u32 = 10;
/// The minimum of that shorter timeout. A busy disk that works may need almost this long.
const EARLY_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Tracks the start times of one partition's disk operations.
pub(in crate::partition) struct StallDetector {
    timeout: Duration,
    metrics: Arc<Metrics>,
    dir: DirStalls,
    /// The log operation in progress.
    operation: Option<Timed>,
    /// The fsyncs in progress, oldest first. They complete in this order.
    syncs: VecDeque<Timed>,
    stalled: Option<Stalled>,
}

/// An operation or fsync in progress.
#[derive(Clone, Copy)]
struct Timed {
    began: Instant,
    deadline: Instant,
    /// Whether its completion makes records count as flushed.
    is_flush: bool,
}

/// Counts the partition as stalled, in the metrics and in its data directory, until it is dropped.
struct Stalled {
    /// The start of the operation that exceeded the timeout.
    since: Instant,
    is_early: bool,
    _in_metrics: GaugeShare,
    _in_dir: DirStall,
}

/// A change of the disk's state.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::partition) enum Stall {
    Began,
    /// The disk responded after this time.
    Ended(Duration),
}

impl StallDetector {
    pub fn new(timeout: Duration, metrics: Arc<Metrics>, dir: DirStalls) -> Self {
        StallDetector {
            timeout,
            metrics,
            dir,
            operation: None,
            syncs: VecDeque::with_capacity(1),
            stalled: None,
        }
    }

    /// Starts to time an operation other than a write.
    pub fn operation_began(&mut self, now: Instant) {
        self.operation = Some(Timed { began: now, deadline: now + self.timeout, is_flush: false });
    }

    /// Starts to time a write. Under `flush.mode=async` no fsync follows, so the write itself counts as the flush.
    pub fn write_began(&mut self, now: Instant, flush_mode: FlushMode) {
        let is_flush = flush_mode == FlushMode::Async;
        self.operation = Some(Timed { began: now, deadline: now + self.write_timeout(), is_flush });
    }

    /// Ends the timing of a write or another operation.
    pub fn operation_ended(&mut self) {
        let ended = self.operation.take();
        self.report_flush(ended);
    }

    pub fn has_operation(&self) -> bool {
        self.operation.is_some()
    }

    pub fn sync_began(&mut self, now: Instant) {
        self.syncs.push_back(Timed { began: now, deadline: now + self.write_timeout(), is_flush: true });
    }

    pub fn sync_ended(&mut self) {
        let ended = self.syncs.pop_front();
        self.report_flush(ended);
    }

    fn report_flush(&self, ended: Option<Timed>) {
        if let Some(flush) = ended.filter(|ended| ended.is_flush) {
            self.dir.flushed(flush.began);
        }
    }

    /// The timeout of a write or fsync that begins now.
    fn write_timeout(&self) -> Duration {
        if self.dir.is_hung() {
            let early = EARLY_TIMEOUT_MIN.max(self.timeout / EARLY_DIVISOR);
            early.min(self.timeout)
        } else {
            self.timeout
        }
    }

    /// The operation or fsync with the earliest deadline.
    fn first_due(&self) -> Option<Timed> {
        self.operation.iter().chain(&self.syncs).min_by_key(|timed| timed.deadline).copied()
    }

    /// When to call [`Self::check`] next, unless an operation ends before. `None` while the disk is stalled.
    pub fn deadline(&self) -> Option<Instant> {
        if self.is_stalled() {
            return None;
        }
        self.first_due().map(|timed| timed.deadline)
    }

    pub fn is_stalled(&self) -> bool {
        self.stalled.is_some()
    }

    /// Whether the current stall began with the shorter timeout of a hung directory.
    pub fn is_stalled_early(&self) -> bool {
        self.stalled.as_ref().is_some_and(|stalled| stalled.is_early)
    }

    /// Returns whether no operation is in progress or stalled, so that a check would find nothing.
    pub fn is_idle(&self) -> bool {
        !self.is_stalled() && self.first_due().is_none()
    }

    /// Returns what changed since the last call.
    pub fn check(&mut self, now: Instant) -> Option<Stall> {
        let overdue = self.first_due().filter(|timed| timed.deadline <= now);
        let stalled_since = self.stalled.as_ref().map(|stalled| stalled.since);
        match (stalled_since, overdue) {
            (None, Some(Timed { began, deadline, .. })) => {
                let is_early = deadline < began + self.timeout;
                // An early stall follows from the directory's state, and so is no evidence for it.
                if !is_early {
                    self.dir.timed_out(began);
                }
                self.stalled = Some(Stalled {
                    since: began,
                    is_early,
                    _in_metrics: GaugeShare::new(&self.metrics.stalled, 1),
                    _in_dir: self.dir.begin(),
                });
                Some(Stall::Began)
            }
            (Some(since), None) => {
                self.stalled = None;
                Some(Stall::Ended(now - since))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use norn_env::clock;

    use super::*;

    #[test]
    fn a_disk_is_stalled_until_no_operation_exceeds_the_timeout() {
        norn_env::testing::run(|| async {
            let metrics = Metrics::new(&[]);
            let dir = DirStalls::default();
            let is_dir_stalled = || dir.until_any().now_or_never().is_some();
            let mut stalls = StallDetector::new(Duration::from_secs(10), metrics.clone(), dir.clone());
            let began = clock::now();
            let at = |seconds| began + Duration::from_secs(seconds);
            stalls.sync_began(at(0));
            stalls.sync_began(at(3));
            stalls.operation_began(at(4));
            assert_eq!(stalls.deadline(), Some(at(10)));
            assert_eq!(stalls.check(at(9)), None);
            assert_eq!(stalls.check(at(10)), Some(Stall::Began));
            assert!(is_dir_stalled());
            assert_eq!((stalls.check(at(11)), stalls.deadline(), metrics.stalled.get()), (None, None, 1));
            stalls.sync_ended();
            assert_eq!(stalls.check(at(13)), None, "the second sync exceeds the timeout as well");
            stalls.sync_ended();
            assert_eq!(stalls.check(at(13)), Some(Stall::Ended(Duration::from_secs(13))));
            assert_eq!((stalls.deadline(), metrics.stalled.get()), (Some(at(14)), 0));
            assert!(!is_dir_stalled());
            stalls.operation_ended();
            assert_eq!((stalls.check(at(20)), stalls.deadline()), (None, None));
        });
    }

    /// The detectors of two partitions in one directory.
    fn neighbours(timeout: Duration) -> [StallDetector; 2] {
        let dir = DirStalls::default();
        [(); 2].map(|()| StallDetector::new(timeout, Metrics::new(&[]), dir.clone()))
    }

    #[test]
    fn writes_and_fsyncs_in_a_hung_directory_stall_early() {
        norn_env::testing::run(|| async {
            let began = clock::now();
            let at = |seconds| began + Duration::from_secs(seconds);
            let [mut first, mut second] = neighbours(Duration::from_secs(10));
            first.sync_began(at(0));
            assert_eq!(first.check(at(10)), Some(Stall::Began));
            assert!(!first.is_stalled_early());

            second.operation_began(at(20));
            assert_eq!(second.deadline(), Some(at(30)), "other operations keep the full timeout");
            second.operation_ended();

            // A write to the page cache does not show that the disk works.
            second.write_began(at(20), FlushMode::Sync);
            assert_eq!(second.deadline(), Some(at(21)));
            second.operation_ended();
            second.sync_began(at(20));
            assert_eq!(second.check(at(21)), Some(Stall::Began));
            assert!(second.is_stalled_early());

            second.sync_ended();
            assert_eq!(second.check(at(22)), Some(Stall::Ended(Duration::from_secs(2))));
            second.sync_began(at(22));
            assert_eq!(second.deadline(), Some(at(32)), "the directory has completed a flush");
        });
    }

    #[test]
    fn a_hanging_log_does_not_shorten_the_timeout_of_logs_that_flush() {
        norn_env::testing::run(|| async {
            let began = clock::now();
            let at = |seconds| began + Duration::from_secs(seconds);
            for flush_mode in [FlushMode::Sync, FlushMode::Async] {
                let [mut hanging, mut healthy] = neighbours(Duration::from_secs(10));
                hanging.write_began(at(0), flush_mode);
                healthy.write_began(at(1), flush_mode);
                healthy.operation_ended();
                if flush_mode == FlushMode::Sync {
                    healthy.sync_began(at(1));
                    healthy.sync_ended();
                }
                assert_eq!(hanging.check(at(10)), Some(Stall::Began));

                healthy.write_began(at(60), flush_mode);
                assert_eq!(healthy.deadline(), Some(at(70)));
            }
        });
    }

    #[test]
    fn the_early_timeout_is_a_tenth_but_at_least_a_second_and_never_longer() {
        norn_env::testing::run(|| async {
            for (timeout_ms, early_ms) in [(60_000, 6_000), (3_000, 1_000), (500, 500)] {
                let timeout = Duration::from_millis(timeout_ms);
                let [mut first, second] = neighbours(timeout);
                let began = clock::now();
                first.sync_began(began);
                first.check(began + timeout);
                assert_eq!(second.write_timeout(), Duration::from_millis(early_ms));
            }
        });
    }
}
