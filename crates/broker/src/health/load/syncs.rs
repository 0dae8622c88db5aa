//! The fsync latency of each disk.

use std::fmt;

use norn_log::dir::{LogDir, SyncTimes};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, NoLabelSet},
    metrics::MetricType,
};

use crate::budgets::label_value;

#[derive(Debug)]
pub(super) struct SyncMetrics(Vec<(String, SyncTimes)>);

impl SyncMetrics {
    pub fn new(dirs: &[LogDir]) -> SyncMetrics {
        let of_dir = |dir: &LogDir| (label_value(&dir.disk().root().display().to_string()), dir.sync_times());
        SyncMetrics(dirs.iter().map(of_dir).collect())
    }
}

impl Collector for SyncMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let help = "Time that a group commit waits for one fsync of a segment or of the journal";
        let mut family =
            encoder.encode_descriptor("norn_log_sync_seconds", help, None, MetricType::Histogram)?;
        for (dir, times) in &self.0 {
            // The encoder writes `f64::MAX` as infinity.
            let buckets: Vec<(f64, u64)> = times
                .buckets()
                .map(|(bound, count)| (bound.map_or(f64::MAX, |bound| bound.as_secs_f64()), count))
                .collect();
            let sum = times.sum().as_secs_f64();
            let count = buckets.iter().map(|(_, count)| count).sum();
            let labels = [("log_directory", dir.as_str())];
            family.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }
}
