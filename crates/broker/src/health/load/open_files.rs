//! The cache of open segment files on each disk.

use std::fmt;

use norn_env::disk::{CacheStats, Disk};
use norn_log::dir::LogDir;
use prometheus_client::{
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

pub(super) struct OpenFileMetrics(Vec<(String, Disk)>);

impl OpenFileMetrics {
    pub fn new(dirs: &[LogDir]) -> OpenFileMetrics {
        let of_disk = |disk: &Disk| (disk.root().display().to_string(), disk.clone());
        OpenFileMetrics(dirs.iter().map(LogDir::disk).map(of_disk).collect())
    }

    pub fn encode(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let stats: Vec<([(&str, &str); 1], CacheStats)> = self
            .0
            .iter()
            .map(|(dir, disk)| ([("log_directory", dir.as_str())], disk.cache_stats()))
            .collect();
        let help = "Segment and index files that are open";
        let mut family = encoder.encode_descriptor("norn_log_open_files", help, None, MetricType::Gauge)?;
        for (labels, stats) in &stats {
            ConstGauge::new(stats.open as i64).encode(family.encode_family(labels)?)?;
        }

        let mut counter = |name: &str, help: &str, value: fn(&CacheStats) -> u64| {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (labels, stats) in &stats {
                ConstCounter::new(value(stats)).encode(family.encode_family(labels)?)?;
            }
            Ok::<(), fmt::Error>(())
        };
        let help = "Closed segment files that were opened again";
        counter("norn_log_file_reopens", help, |stats| stats.reopens)?;
        let help = "Fsyncs of segment files so that the file cache can close them";
        counter("norn_log_file_write_backs", help, |stats| stats.write_backs)
    }
}
