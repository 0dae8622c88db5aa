//! The task that cleans the logs of one data directory, either those of internal topics or all others.
//!
//! - It owns the schedule of their passes, and runs one at a time, the most urgent first.
//! - Partitions send to it through an inbox that holds each at most once. It also checks all logs every `log.cleaner.backoff.ms`.
//! - It sends to the queues of partitions, whose tasks make all changes to their logs.
//! - It ends when its handle is dropped. An interrupted pass never changes the latest value of a key.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_env::{
    clock::{self, Duration, Instant},
    select, task,
    watched_task::WatchedTask,
};
use norn_log::LogId;
use norn_node::metrics::{CleanerId, LastPass, LogStatus};
use norn_protocol::types::PartitionId;
use tracing::{debug, info, warn};

use super::{
    job::Job,
    node::Node,
    pass::{PassError, Report},
};
use crate::{
    data_dirs::FreeSpace,
    partition::{CleanerInbox, Partition},
};

/// The backoff after a failed pass starts at `log.cleaner.backoff.ms`, and doubles at most this many times.
const DOUBLINGS_MAX: u32 = 5;
/// The largest `segment.bytes`. A pass rewrites one segment at a time.
const SEGMENT_BYTES_MAX: u64 = 2 << 30;
/// A pass that reads fewer bytes is logged only at debug level, because a busy coordinator causes several passes per second.
const LOGGED_BYTES_MIN: u64 = 64 << 20;
/// The number of logs that are checked between two yields. Most checks never wait.
const CHECKS_AT_ONCE: usize = 256;

/// Why a log is checked.
#[derive(Clone, Copy, PartialEq)]
enum Occasion {
    /// All logs are checked once in `log.cleaner.backoff.ms`.
    Interval,
    /// The log has changed, or may have changed since it became due.
    Change,
}

/// A log whose latest pass has failed.
struct Failed {
    reason: String,
    times: u32,
    retry_at: Instant,
    /// The log's count of repairs when the pass began.
    repairs: u64,
    /// If the pass found the disk full: the free space that is enough for the next one.
    needed_bytes: Option<u64>,
}

impl Failed {
    /// Returns whether the next pass has to wait. A repair ends the backoff, because the repair of another replica may need
    /// that pass and block producers until it has run.
    fn is_pausing(&self, repairs: u64, now: Instant) -> bool {
        now < self.retry_at && repairs == self.repairs
    }

    /// Ends the backoff if the pass failed for lack of space, and the disk has enough now. The backoff lasts up to minutes, in
    /// which the log would grow, and the health check would report a problem that is solved.
    fn resume_if_space(&mut self, free_space: &FreeSpace, now: Instant) {
        let has_space = self.needed_bytes.is_some_and(|bytes| free_space.has_spare(bytes));
        if has_space && now < self.retry_at {
            norn_env::sometimes!("rare: compaction resumes because its disk has space again");
            self.retry_at = now;
        }
    }
}

/// The logs that need a pass.
#[derive(Default)]
struct Due {
    /// The logs, each with its urgency.
    logs: BTreeMap<PartitionId, (u64, Arc<Partition>)>,
    by_urgency: BTreeSet<(u64, PartitionId)>,
}

impl Due {
    fn insert(&mut self, id: PartitionId, urgency: u64, partition: Arc<Partition>) {
        self.remove(id);
        self.logs.insert(id, (urgency, partition));
        self.by_urgency.insert((urgency, id));
    }

    fn remove(&mut self, id: PartitionId) -> Option<Arc<Partition>> {
        let (urgency, partition) = self.logs.remove(&id)?;
        self.by_urgency.remove(&(urgency, id));
        Some(partition)
    }

    fn take_most_urgent(&mut self) -> Option<Arc<Partition>> {
        let (_, id) = *self.by_urgency.last()?;
        self.remove(id)
    }
}

pub(super) struct Cleaner {
    id: CleanerId,
    node: Arc<Node>,
    inbox: CleanerInbox,
    due: Due,
    failed: BTreeMap<PartitionId, Failed>,
}

impl Cleaner {
    pub fn new(id: CleanerId, node: Arc<Node>, inbox: CleanerInbox) -> Cleaner {
        Cleaner { id, node, inbox, due: Due::default(), failed: BTreeMap::new() }
    }

    pub async fn run(mut self) {
        let mut images = self.node.setup.controller.images();
        let mut checked_at = clock::now();
        let mut was_running = false;
        let watched_task = WatchedTask::new("cleaner rounds");
        loop {
            images.mark_unchanged();
            let settings = self.node.settings();
            let is_running = settings.is_enabled;
            let woken = self.inbox.take();
            if !is_running {
                self.pause();
            } else if !was_running || checked_at + settings.backoff <= clock::now() {
                self.check_all().await;
                checked_at = clock::now();
            } else {
                for id in woken {
                    let found = self.node.setup.partitions.borrow().get(id);
                    if let Ok(partition) = found {
                        self.check(&partition, Occasion::Change).await;
                    }
                }
            }
            self.assert_schedule(is_running);
            was_running = is_running;
            watched_task.due_at(is_running.then(|| checked_at + settings.backoff));
            if let Some(partition) = self.due.take_most_urgent() {
                Box::pin(self.clean(&partition, settings.backoff)).await;
                continue;
            }

            let next = async {
                select! {
                    () = self.inbox.changed() => {}
                    _ = clock::idle_until(checked_at + settings.backoff), if is_running => {}
                    // A setting may have changed.
                    Ok(()) = images.changed() => {}
                }
            };
            task::idle(|| "a log to clean".into(), next).await;
        }
    }

    fn assert_schedule(&self, is_running: bool) {
        debug_assert_eq!(
            self.node.setup.metrics.cleaner.shows_running(self.id),
            is_running,
            "the metrics must show whether the cleaner is running"
        );
        debug_assert_eq!(
            self.due.by_urgency.len(),
            self.due.logs.len(),
            "each log that is due must have exactly one urgency entry"
        );
        debug_assert!(is_running || self.due.logs.is_empty(), "a disabled cleaner must have no logs due");
    }

    /// Clears the schedule.
    fn pause(&mut self) {
        (self.due, self.failed) = Default::default();
        self.node.setup.metrics.cleaner.update(self.id, |status| {
            status.logs.clear();
            status.ran_at = None;
        });
    }

    async fn check_all(&mut self) {
        let table = self.node.setup.partitions.borrow().clone();
        let is_open = |id| table.get(id).is_ok();
        self.failed.retain(|id, _| is_open(*id));
        let (dir, _) = self.id;
        for failed in self.failed.values_mut() {
            failed.resume_if_space(&self.node.setup.free_space[dir], clock::now());
        }
        self.node.setup.metrics.cleaner.update(self.id, |status| {
            status.logs.retain(|log, _| is_open(log.partition_id()));
            status.ran_at = Some(clock::now());
        });

        let id = self.id;
        let own: Vec<_> = table
            .iter()
            .filter(|partition| (partition.dir(), partition.is_internal()) == id)
            .cloned()
            .collect();
        for some in own.chunks(CHECKS_AT_ONCE) {
            for partition in some {
                self.check(partition, Occasion::Interval).await;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Updates the schedule and the metrics for a log. Returns the job if a pass is due.
    async fn check(&mut self, partition: &Arc<Partition>, occasion: Occasion) -> Option<Job> {
        let id = partition.id();
        let log = log_id(partition);
        self.due.remove(id);

        // Records with old timestamps are overdue when they arrive. Each roll causes a check, which must not cause the next roll.
        let rolls_for_lag = occasion == Occasion::Interval && !self.failed.contains_key(&id);
        let Some(job) = Job::check(partition, rolls_for_lag).await else {
            let status = status_without_job(partition);
            self.node.setup.metrics.cleaner.update(self.id, |all| match status {
                Some(status) => {
                    all.logs.insert(log, status);
                }
                None => {
                    all.logs.remove(&log);
                }
            });
            return None;
        };
        let scan = &job.scan;
        if scan.plan.is_none() {
            self.failed.remove(&id);
        }

        let failed = self.failed.get(&id);
        let status = LogStatus {
            dirty_ratio: scan.dirty_ratio,
            uncleanable_bytes: failed.map_or(0, |_| scan.dirty_bytes),
            delay_ms: scan.delay_ms,
            awaited: if scan.waits_for_replicas { job.view.compaction.awaited.clone() } else { vec![] },
            failure: failed.map(|failed| failed.reason.clone()),
        };
        self.node.setup.metrics.cleaner.update(self.id, |all| {
            all.logs.insert(log, status);
        });

        let plan = scan.plan.as_ref()?;
        if failed.is_some_and(|failed| failed.is_pausing(job.view.compaction.repairs, clock::now())) {
            return None;
        }
        self.due.insert(id, plan.urgency(), partition.clone());
        Some(job)
    }

    /// Runs a pass over the log as it is now, if one is still due.
    async fn clean(&mut self, partition: &Arc<Partition>, backoff: Duration) {
        let id = partition.id();
        let log = log_id(partition);
        let began = clock::now();
        let Some(mut job) = self.check(partition, Occasion::Change).await else { return };
        self.due.remove(id);
        let Some(plan) = job.scan.plan.take() else { return };
        let repairs = job.view.compaction.repairs;
        let output_bytes_max = job.view.log.size().min(SEGMENT_BYTES_MAX);
        match job.run(plan, &self.node).await {
            Ok(report) => {
                self.count(&log, &report, clock::now() - began);
                if self.failed.remove(&id).is_some() {
                    info!(%log, "compaction of the log succeeded again");
                }
            }
            // The next check of all logs finds out what has changed.
            Err(PassError::Cancelled) => return debug!(%log, "a compaction pass was cancelled"),
            Err(cause) => {
                if let PassError::Corrupt { offset } = &cause {
                    partition.report_corrupt(*offset);
                }
                self.node.setup.metrics.cleaner.failed_passes.inc();
                let reason = cause.to_string();
                let earlier = self.failed.remove(&id);
                if earlier.as_ref().is_none_or(|earlier| earlier.reason != reason) {
                    warn!(%log, "the log cannot be compacted, and grows until a later pass succeeds: {reason}");
                }
                let times = earlier.map_or(0, |earlier| earlier.times + 1).min(DOUBLINGS_MAX);
                let retry_at = clock::now() + backoff * (1 << times);
                let needed_bytes = matches!(cause, PassError::Full).then_some(output_bytes_max);
                self.failed.insert(id, Failed { reason, times, retry_at, repairs, needed_bytes });
            }
        }
        // If the pass filled its key map, the log is still due.
        self.inbox.add(id);
    }

    fn count(&self, log: &LogId, report: &Report, time: Duration) {
        let Report { cleaned, bytes_read, bytes_written, records_removed, map_utilization, .. } = *report;
        if bytes_read == 0 {
            return;
        }
        if bytes_read < LOGGED_BYTES_MIN {
            debug!(%log, %cleaned, bytes_read, bytes_written, records_removed, "compacted in {time:?}");
        } else {
            info!(%log, %cleaned, bytes_read, bytes_written, records_removed, "compacted in {time:?}");
        }

        let metrics = &self.node.setup.metrics.cleaner;
        metrics.passes.inc();
        metrics.removed_records.inc_by(records_removed);
        metrics.update(self.id, |status| {
            status.last_pass = LastPass { time, map_utilization, bytes_read, bytes_written };
            status.ran_at = Some(clock::now());
        });
    }
}

/// The status of a compacted log that is not cleaned because no replica has its corrupt records.
fn status_without_job(partition: &Partition) -> Option<LogStatus> {
    let view = partition.view();
    let is_compacted = view.compaction.rules.is_some();
    if !is_compacted {
        return None;
    }

    let missing = view.missing.as_ref()?;
    let offset = *missing.first()?;
    let dirty =
        view.log.segments.iter().filter(|segment| segment.next_offset() > view.compaction.cleaned.offset);
    Some(LogStatus {
        uncleanable_bytes: dirty.map(|segment| segment.size()).sum(),
        failure: Some(format!("no replica has an intact copy of the corrupt records at offset {offset}")),
        ..LogStatus::default()
    })
}

fn log_id(partition: &Partition) -> LogId {
    LogId { topic: partition.topic().clone(), partition: partition.index(), topic_id: partition.topic_id() }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::Offset;

    use super::*;

    #[test]
    fn the_pause_after_a_failed_pass_ends_at_its_time_or_with_a_repair() {
        norn_env::testing::run(|| async {
            let now = clock::now();
            let retry_at = now + Duration::from_secs(15);
            let reason = PassError::Corrupt { offset: Offset(9) }.to_string();
            let failed = Failed { reason, times: 0, retry_at, repairs: 2, needed_bytes: None };
            assert!(failed.is_pausing(2, now));
            assert!(!failed.is_pausing(3, now));
            assert!(!failed.is_pausing(2, retry_at));
        });
    }

    #[test]
    fn the_pause_after_a_full_disk_ends_once_a_segment_fits() {
        norn_env::testing::run(|| async {
            let now = clock::now();
            let retry_at = now + Duration::from_secs(480);
            let free_space = FreeSpace::new(1000);
            free_space.appended(u64::MAX - 1500);

            for (needed_bytes, is_pausing) in [(Some(500), false), (Some(501), true), (None, true)] {
                let mut failed =
                    Failed { reason: String::new(), times: 5, retry_at, repairs: 0, needed_bytes };
                failed.resume_if_space(&free_space, now);
                assert_eq!(failed.is_pausing(0, now), is_pausing, "{needed_bytes:?}");
            }
        });
    }
}
