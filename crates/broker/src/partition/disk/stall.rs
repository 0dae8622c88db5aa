//! Detects that the disk does not respond: an operation or an fsync of a partition takes longer than
//! `log.dir.stall.timeout.ms`.

use std::{collections::VecDeque, sync::Arc};

use norn_env::clock::{Duration, Instant};

use crate::{
    data_dirs::{DirStall, DirStalls},
    metrics::{Metrics, StalledPartition},
};

/// Tracks the start times of one partition's disk operations.
pub(in crate::partition) struct StallDetector {
    timeout: Duration,
    metrics: Arc<Metrics>,
    dir: DirStalls,
    /// The start of the log operation in progress.
    operation: Option<Instant>,
    /// The start times of the fsyncs in progress, oldest first. They complete in this order.
    syncs: VecDeque<Instant>,
    stalled: Option<Stalled>,
}

/// Counts the partition as stalled, in the metrics and in its data directory, until it is dropped.
struct Stalled {
    /// The start of the operation that exceeded the timeout.
    since: Instant,
    _in_metrics: StalledPartition,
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

    pub fn operation_began(&mut self, now: Instant) {
        self.operation = Some(now);
    }

    pub fn operation_ended(&mut self) {
        self.operation = None;
    }

    pub fn has_operation(&self) -> bool {
        self.operation.is_some()
    }

    pub fn sync_began(&mut self, now: Instant) {
        self.syncs.push_back(now);
    }

    pub fn sync_ended(&mut self) {
        self.syncs.pop_front();
    }

    fn oldest(&self) -> Option<Instant> {
        self.operation.into_iter().chain(self.syncs.front().copied()).min()
    }

    /// When to call [`Self::check`] next, unless an operation ends before. `None` while the disk is stalled.
    pub fn deadline(&self) -> Option<Instant> {
        if self.is_stalled() {
            return None;
        }
        self.oldest().map(|oldest| oldest + self.timeout)
    }

    pub fn is_stalled(&self) -> bool {
        self.stalled.is_some()
    }

    /// Returns whether no operation is in progress or stalled, so that a check would find nothing.
    pub fn is_idle(&self) -> bool {
        !self.is_stalled() && self.oldest().is_none()
    }

    /// Returns what changed since the last call.
    pub fn check(&mut self, now: Instant) -> Option<Stall> {
        let oldest = self.oldest();
        let is_overdue = oldest.is_some_and(|oldest| oldest + self.timeout <= now);
        match self.stalled.as_ref().map(|stalled| stalled.since) {
            None if is_overdue => {
                self.stalled = oldest.map(|since| Stalled {
                    since,
                    _in_metrics: StalledPartition::new(self.metrics.clone()),
                    _in_dir: self.dir.begin(),
                });
                Some(Stall::Began)
            }
            Some(since) if !is_overdue => {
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
            assert_eq!(
                (stalls.check(at(11)), stalls.deadline(), metrics.stalled_partitions()),
                (None, None, 1)
            );
            stalls.sync_ended();
            assert_eq!(stalls.check(at(13)), None, "the second sync exceeds the timeout as well");
            stalls.sync_ended();
            assert_eq!(stalls.check(at(13)), Some(Stall::Ended(Duration::from_secs(13))));
            assert_eq!((stalls.deadline(), metrics.stalled_partitions()), (Some(at(14)), 0));
            assert!(!is_dir_stalled());
            stalls.operation_ended();
            assert_eq!((stalls.check(at(20)), stalls.deadline()), (None, None));
        });
    }
}
