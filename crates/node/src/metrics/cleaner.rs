//! The log cleaners' progress and backlog, with the metric names of Kafka's `LogCleaner` and `LogCleanerManager`.

use std::{collections::BTreeMap, fmt, sync::Arc};

use norn_core::health::Partitions;
use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::{Mutex, MutexGuard};
use norn_log::LogId;
use norn_protocol::types::NodeId;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::Counter, gauge::ConstGauge},
    registry::Registry,
};

use super::gauges::encode_gauges;

/// A compacted log at its latest check.
#[derive(Clone, Debug, Default)]
pub struct LogStatus {
    pub dirty_ratio: f64,
    /// Bytes that stay dirty because of the failure.
    pub uncleanable_bytes: u64,
    /// By how much `max.compaction.lag.ms` is exceeded.
    pub delay_ms: i64,
    /// The followers that must compact their replicas before tombstones can be removed.
    pub awaited: Vec<NodeId>,
    /// Why the log cannot be cleaned.
    pub failure: Option<String>,
}

/// The latest pass of one cleaner.
#[derive(Clone, Copy, Debug, Default)]
pub struct LastPass {
    pub time: Duration,
    pub map_utilization: f64,
    pub bytes_read: u64,
    pub bytes_written: u64,
}

/// The status of one cleaner.
#[derive(Debug, Default)]
pub struct CleanerStatus {
    pub logs: BTreeMap<LogId, LogStatus>,
    pub last_pass: LastPass,
    /// When the cleaner has last looked for work.
    pub ran_at: Option<Instant>,
}

/// Names a cleaner: its data directory, and whether it has the internal topics.
pub type CleanerId = (usize, bool);

/// The status of each cleaner. Each cleaner writes its own entry. Never locked across an await.
#[derive(Clone, Debug, Default)]
struct Statuses(Arc<Mutex<BTreeMap<CleanerId, CleanerStatus>>>);

impl Statuses {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<CleanerId, CleanerStatus>> {
        self.0.lock()
    }
}

#[derive(Default)]
pub struct CleanerMetrics {
    pub passes: Counter,
    pub failed_passes: Counter,
    pub removed_records: Counter,
    pub io_bytes: Counter,
    statuses: Statuses,
}

impl CleanerMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register("norn_cleaner_passes", "Completed compaction passes", self.passes.clone());
        let help = "Compaction passes that failed because of corrupt records, a full disk or an I/O error";
        registry.register("norn_cleaner_failed_passes", help, self.failed_passes.clone());

        let help = "Records that compaction has removed";
        registry.register("norn_cleaner_removed_records", help, self.removed_records.clone());
        registry.register(
            "norn_cleaner_io_bytes",
            "Bytes that compaction has read and written",
            self.io_bytes.clone(),
        );
        registry.register_collector(Box::new(self.statuses.clone()));
    }

    pub fn update(&self, cleaner: CleanerId, change: impl FnOnce(&mut CleanerStatus)) {
        change(self.statuses.lock().entry(cleaner).or_default());
    }

    /// Returns whether the metrics show this cleaner as running.
    pub fn shows_running(&self, cleaner: CleanerId) -> bool {
        self.statuses.lock().get(&cleaner).is_some_and(|status| status.ran_at.is_some())
    }

    /// Returns a line for the node's health, if logs cannot be cleaned.
    pub fn health_issue(&self) -> Option<String> {
        let statuses = self.statuses.lock();
        let mut partitions = Partitions::default();
        let mut first = None;
        for (log, status) in statuses.values().flat_map(|status| &status.logs) {
            if let Some(failure) = &status.failure {
                partitions.add(log);
                first.get_or_insert(failure);
            }
        }
        first.map(|failure| format!("{partitions} cannot be compacted: {failure}"))
    }
}

/// Returns the name, help text and value of each gauge without labels.
fn gauges(statuses: &BTreeMap<CleanerId, CleanerStatus>) -> [(&'static str, &'static str, f64); 8] {
    let logs = || statuses.values().flat_map(|status| status.logs.values());
    let passes = || statuses.values().map(|status| status.last_pass);
    let max = |values: &mut dyn Iterator<Item = f64>| values.fold(0.0, f64::max);
    let read: u64 = passes().map(|pass| pass.bytes_read).sum();
    let written: u64 = passes().map(|pass| pass.bytes_written).sum();
    let ran_at = statuses.values().filter_map(|status| status.ran_at).min();
    [
        (
            "kafka_log_logcleanermanager_max_dirty_percent",
            "The highest dirty ratio of any compacted log, in percent",
            100.0 * max(&mut logs().map(|log| log.dirty_ratio)),
        ),
        (
            "kafka_log_logcleanermanager_time_since_last_run_ms",
            "The longest time since a cleaner has looked for work",
            ran_at.map_or(0.0, |at| clock::now().saturating_duration_since(at).as_millis() as f64),
        ),
        (
            "kafka_log_logcleanermanager_uncleanable_partitions_count",
            "Replicas whose compaction fails",
            logs().filter(|log| log.failure.is_some()).count() as f64,
        ),
        (
            "kafka_log_logcleanermanager_uncleanable_bytes",
            "Uncompacted bytes of the replicas whose compaction fails",
            logs().map(|log| log.uncleanable_bytes).sum::<u64>() as f64,
        ),
        (
            "kafka_log_logcleaner_max_compaction_delay_secs",
            "The most by which a log exceeds max.compaction.lag.ms",
            max(&mut logs().map(|log| log.delay_ms as f64 / 1000.0)),
        ),
        (
            "kafka_log_logcleaner_max_clean_time_secs",
            "The longest time that the latest pass of a cleaner took",
            max(&mut passes().map(|pass| pass.time.as_secs_f64())),
        ),
        (
            "kafka_log_logcleaner_max_buffer_utilization_percent",
            "The highest key map utilization in any cleaner's latest pass, in percent",
            100.0 * max(&mut passes().map(|pass| pass.map_utilization)),
        ),
        (
            "kafka_log_logcleaner_cleaner_recopy_percent",
            "Bytes written by the latest compaction passes, as a percentage of the bytes read",
            100.0 * written as f64 / read.max(1) as f64,
        ),
    ]
}

impl Collector for Statuses {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let statuses = self.lock();
        encode_gauges(&mut encoder, gauges(&statuses))?;

        let mut awaited: BTreeMap<NodeId, i64> = BTreeMap::new();
        for node in statuses.values().flat_map(|status| status.logs.values()).flat_map(|log| &log.awaited) {
            *awaited.entry(*node).or_default() += 1;
        }

        let help = "Partitions led here whose tombstones are kept until the replica on the labelled node is \
             compacted";
        let mut family =
            encoder.encode_descriptor("norn_cleaner_awaited_replicas", help, None, MetricType::Gauge)?;
        for (node, count) in awaited {
            ConstGauge::new(count).encode(family.encode_family(&[("node", node.to_string())])?)?;
        }
        Ok(())
    }
}
