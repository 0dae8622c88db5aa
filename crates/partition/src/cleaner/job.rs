//! A cleaner's work on one log: the check whether a pass is due, and the pass.

use std::sync::Arc;

use norn_core::{
    Millis,
    cleaner::{CompactionScan, Plan},
};
use norn_env::{
    clock::{self, Duration, Instant},
    select,
};
use norn_log::{Applied, CleaningStep, LogView};
use norn_protocol::types::Offset;

use super::{
    node::Node,
    pass::{self, Host, PassError, Report, Resources, Target},
};
use crate::partition::{CleanerRequest, Partition, PassStart, View, internal_active_bytes};

/// The timeout of a request to the partition. After it, the disk is assumed to hang, and the pass ends.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The memory limit for the key map of a pass over an internal topic. It is in addition to the directory's share, which another
/// pass may be using.
const INTERNAL_MAP_BYTES: usize = 16 << 20;

/// A snapshot of a log, and the cleaning work that it needs.
pub(super) struct Job {
    partition: Arc<Partition>,
    pub view: Arc<View>,
    target: Target,
    pub scan: CompactionScan,
}

fn deadline() -> Instant {
    clock::now() + REQUEST_TIMEOUT
}

impl Job {
    /// Checks the log, and closes its active segment if that has to be cleaned. `None` if the log is not cleaned now.
    pub async fn check(partition: &Arc<Partition>, rolls_for_lag: bool) -> Option<Job> {
        let job = Job::scan(partition).await?;
        let should_roll = job.scan.should_roll || (rolls_for_lag && job.scan.is_active_overdue);
        if !(should_roll || (partition.is_internal() && slows_down_loads(&job.view.log))) {
            return Some(job);
        }
        partition.ask_for_cleaner(|reply| CleanerRequest::Roll { reply }, deadline()).await?;
        Job::scan(partition).await
    }

    async fn scan(partition: &Arc<Partition>) -> Option<Job> {
        let view = partition.view();
        if view.compaction.is_paused || view.is_offline() {
            return None;
        }

        let target = Target {
            rules: view.compaction.rules?,
            log: view.log.clone(),
            // A transaction whose marker is corrupt has no outcome yet.
            stable: view.in_doubt.iter().map(|unread| unread.from).fold(view.last_stable, Offset::min),
            cleaned_everywhere: view.compaction.cleaned.everywhere,
            wanted: view.compaction.wanted,
        };
        let scan = pass::scan(&target, Millis(clock::wall_ms())).await;
        Some(Job { partition: partition.clone(), view, target, scan })
    }

    /// Runs a pass. It ends when the partition stops, so that the files of a deleted topic are closed.
    pub async fn run(self, plan: Plan, node: &Node) -> Result<Report, PassError> {
        let partition = self.partition.clone();
        select! {
            () = partition.stopped() => Err(PassError::Cancelled),
            report = self.clean(plan, node) => report,
        }
    }

    async fn clean(self, plan: Plan, node: &Node) -> Result<Report, PassError> {
        let aborted = self.view.aborted.clone();
        let (partition, log) = self.into_log();
        let view = log.clone();
        let end = plan.end;
        let begun = partition.ask_for_cleaner(|reply| CleanerRequest::Begin { view, end, reply }, deadline());
        let PassStart { producers, config } =
            begun.await.ok_or(PassError::Cancelled)?.ok_or(PassError::Full)?;
        let settings = node.settings();
        let share = settings.map_bytes / node.dirs;
        let resources = Resources {
            producers,
            aborted,
            config,
            map_bytes: if partition.is_internal() { share.min(INTERNAL_MAP_BYTES) } else { share },
            load_factor: settings.load_factor,
            io_bytes: settings.io_bytes,
            // A pass frees space, so it may use part of the free space that producers must leave.
            min_free_bytes: node.setup.min_free_bytes / 4 * 3,
        };
        pass::run(log, plan, resources, &mut PassHost { partition: &partition, node }).await
    }

    /// Drops all other views, which would keep open the files that the pass replaces.
    fn into_log(self) -> (Arc<Partition>, LogView) {
        (self.partition, self.target.log)
    }
}

/// Returns whether the active segment of an internal topic would account for much of a new coordinator's load time.
fn slows_down_loads(log: &LogView) -> bool {
    let active = log.segments.last().map_or(0, |segment| segment.size());
    let clean = log.segments.iter().take_while(|segment| segment.next_offset() <= log.cleaning.cleaned);
    active >= internal_active_bytes() && active >= clean.map(|segment| segment.size()).sum()
}

struct PassHost<'a> {
    partition: &'a Partition,
    node: &'a Node,
}

impl Host for PassHost<'_> {
    async fn apply(&mut self, step: CleaningStep) -> Option<Applied> {
        self.partition.ask_for_cleaner(|reply| CleanerRequest::Apply { step, reply }, deadline()).await
    }

    async fn throttle(&mut self, bytes: u64) {
        self.node.throttle(bytes).await;
    }
}
