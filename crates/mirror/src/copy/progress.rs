//! Reports the progress of copying: to the supervisor, in metrics, in the health report and in the log.

use std::{collections::BTreeMap, sync::Arc};

use norn_env::clock::{self, Duration, Instant};
use norn_node::metrics::MirrorLabel;
use norn_protocol::types::{Offset, PartitionId};
use tokio::sync::watch;
use tracing::{info, warn};
use uuid::Uuid;

use super::{Node, cursor::Cursor};

/// A failure is reported after this number of sync intervals. With the default, that outlasts an election at the source.
const UNHEALTHY_INTERVALS: u32 = 6;
const UNHEALTHY_AFTER_MAX: Duration = Duration::from_secs(60);

/// The copy progress of a mirrored partition, as its leader knows it.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The source's high watermark.
    pub source_end: Option<Offset>,
    pub source_stable: Option<Offset>,
    /// The time of the last successful fetch.
    pub contact_at: Option<Instant>,
    /// The number of offsets that the source deleted before they were copied, counted since this broker became the leader.
    pub skipped: u64,
    pub error: Option<Arc<str>>,
}

/// A cursor's counters since the last report.
#[derive(Default)]
pub(super) struct Counts {
    pub bytes: u64,
    pub records: u64,
    pub skipped: u64,
    pub errors: u64,
}

/// The progress of the partitions that this broker copies. Each copier writes the entry of its mirror.
#[derive(Default)]
pub struct Copying(watch::Sender<BTreeMap<Uuid, BTreeMap<PartitionId, Progress>>>);

impl Copying {
    pub fn progress(&self, id: PartitionId) -> Option<Progress> {
        self.0.borrow().values().find_map(|partitions| partitions.get(&id)).cloned()
    }
}

/// Reports on one mirror, until it is dropped.
pub(super) struct Reporter {
    node: Arc<Node>,
    id: Uuid,
    name: String,
    label: MirrorLabel,
    has_health_issue: bool,
}

impl Reporter {
    pub fn new(node: Arc<Node>, id: Uuid, name: &str) -> Reporter {
        Reporter {
            node,
            id,
            name: name.to_owned(),
            label: [("mirror", name.to_owned())],
            has_health_issue: false,
        }
    }

    pub fn report(&mut self, cursors: &mut BTreeMap<PartitionId, Cursor>) {
        let metrics = &self.node.metrics.copying;
        let label = &self.label;
        let counts: Vec<_> = cursors.values_mut().map(Cursor::take_counts).collect();
        metrics.bytes.get_or_create(label).inc_by(counts.iter().map(|count| count.bytes).sum());
        metrics.records.get_or_create(label).inc_by(counts.iter().map(|count| count.records).sum());
        metrics.skipped.get_or_create(label).inc_by(counts.iter().map(|count| count.skipped).sum());
        metrics.errors.get_or_create(label).inc_by(counts.iter().map(|count| count.errors).sum());
        metrics.lag.get_or_create(label).set(cursors.values().map(Cursor::lag).fold(0, i64::saturating_add));

        let now = clock::now();
        let name = &label[0].1;
        let after = (self.node.sync_interval * UNHEALTHY_INTERVALS).min(UNHEALTHY_AFTER_MAX);
        let failing: Vec<_> = cursors
            .values()
            .filter(|cursor| cursor.failing_since().is_some_and(|at| at + after <= now))
            .collect();
        let first_error =
            failing.first().and_then(|first| first.progress().error.as_deref()).unwrap_or_default();
        let mut problems = vec![];
        if let Some(first) = failing.first() {
            let count = failing.len();
            problems.push(format!(
                "mirror {name} cannot copy {count} of its partitions, such as {}: {first_error}",
                first.local
            ));
        }
        // Partitions may fail because the former user has lost its grants. The cause is then in the files.
        let unusable = self.node.sources.unusable(&self.name);
        let unusable = unusable.filter(|files| !cursors.is_empty() && files.since + after <= now);
        metrics.unusable_files.get_or_create(label).set(unusable.is_some().into());
        if let Some(files) = unusable.filter(|files| files.reason != first_error) {
            problems.push(format!(
                "mirror {name} cannot use its changed files, and keeps its previous credentials until the \
                 files work: {}",
                files.reason
            ));
        }

        let health_issue = if problems.is_empty() { None } else { Some(problems.join("; ")) };
        match (std::mem::replace(&mut self.has_health_issue, health_issue.is_some()), &health_issue) {
            (false, Some(health_issue)) => warn!("{health_issue}"),
            (true, None) => info!("mirror {name} is copying without problems again"),
            _ => {}
        }
        metrics.failing.get_or_create(label).set(failing.len() as i64);
        metrics.set_health_issue(label, health_issue);

        let progress = cursors.iter().map(|(id, cursor)| (*id, cursor.progress().clone())).collect();
        self.node.copying.0.send_modify(|all| {
            all.insert(self.id, progress);
        });
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.node.metrics.copying.forget(&self.label);
        self.node.copying.0.send_modify(|all| {
            all.remove(&self.id);
        });
    }
}
