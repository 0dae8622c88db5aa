//! The fsync latency of each disk, and the work of its journal.

use std::fmt;

use norn_log::dir::{LogDir, SyncTimes};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, NoLabelSet},
    metrics::MetricType,
};

#[derive(Debug)]
pub(super) struct SyncMetrics(Vec<(String, SyncTimes)>);

impl SyncMetrics {
    pub fn new(dirs: &[LogDir]) -> SyncMetrics {
        let of_dir = |dir: &LogDir| (dir.disk().root().display().to_string(), dir.sync_times());
        SyncMetrics(dirs.iter().map(of_dir).collect())
    }

    fn encode_counter(
        &self,
        encoder: &mut DescriptorEncoder,
        name: &str,
        help: &str,
        value: fn(&SyncTimes) -> f64,
    ) -> fmt::Result {
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (dir, times) in &self.0 {
            let labels = [("log_directory", dir.as_str())];
            family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&value(times), None)?;
        }
        Ok(())
    }
}

impl Collector for SyncMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let help = "Time that a group commit waits for one fsync of a segment or of the journal";
        let mut family =
            encoder.encode_descriptor("norn_log_sync_seconds", help, None, MetricType::Histogram)?;
        for (dir, times) in &self.0 {
            let buckets: Vec<(f64, u64)> = times
                .buckets()
                .map(|(bound, count)| (bound.map_or(f64::INFINITY, |bound| bound.as_secs_f64()), count))
                .collect();
            let sum = times.sum().as_secs_f64();
            let count = buckets.iter().map(|(_, count)| count).sum();
            let labels = [("log_directory", dir.as_str())];
            family.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }

        let help = "Bytes of records that became durable through the journal, and so are written twice";
        self.encode_counter(&mut encoder, "norn_journal_copied_bytes", help, |times| {
            times.totals().copied_bytes as f64
        })?;
        let help = "Bytes of records that became durable through an fsync of their segment";
        self.encode_counter(&mut encoder, "norn_synced_in_place_bytes", help, |times| {
            times.totals().in_place_bytes as f64
        })?;
        let help = "Time for which group commits had to fsync segments because the journal was full";
        self.encode_counter(&mut encoder, "norn_journal_full_seconds", help, |times| {
            times.totals().journal_full.as_secs_f64()
        })
    }
}
