//! Metrics of this broker's record copying, per mirror.

use std::collections::BTreeMap;

use norn_env::sync::Mutex;
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use prometheus_client::registry::Registry;

/// The name of a mirror.
pub type MirrorLabel = [(&'static str, String); 1];

#[derive(Default)]
pub struct CopyMetrics {
    pub bytes: Family<MirrorLabel, Counter>,
    pub records: Family<MirrorLabel, Counter>,
    pub skipped: Family<MirrorLabel, Counter>,
    pub errors: Family<MirrorLabel, Counter>,
    pub failing: Family<MirrorLabel, Gauge>,
    pub unusable_files: Family<MirrorLabel, Gauge>,
    pub lag: Family<MirrorLabel, Gauge>,
    /// The current problem of each mirror. Never locked across an await.
    health_issues: Mutex<BTreeMap<MirrorLabel, String>>,
}

impl CopyMetrics {
    pub fn register(&self, registry: &mut Registry) {
        for (name, help, counters) in [
            ("norn_mirror_copied_bytes", "Bytes that this broker has copied from the source", &self.bytes),
            (
                "norn_mirror_copied_records",
                "Records that this broker has copied from the source",
                &self.records,
            ),
            (
                "norn_mirror_skipped_offsets",
                "Offsets that the source deleted before they were copied",
                &self.skipped,
            ),
            ("norn_mirror_copy_errors", "Failed attempts to copy a partition", &self.errors),
        ] {
            registry.register(name, help, counters.clone());
        }
        for (name, help, gauges) in [
            (
                "norn_mirror_failing_partitions",
                "Partitions led here whose copying has failed for six sync intervals",
                &self.failing,
            ),
            (
                "norn_mirror_unusable_files",
                "1 if the mirror's changed credentials have not worked here for six sync intervals",
                &self.unusable_files,
            ),
            (
                "norn_mirror_lag_offsets",
                "Offsets that the partitions led here lack, as of their last fetch",
                &self.lag,
            ),
        ] {
            registry.register(name, help, gauges.clone());
        }
    }

    pub fn set_health_issue(&self, mirror: &MirrorLabel, health_issue: Option<String>) {
        let mut health_issues = self.health_issues.lock();
        match health_issue {
            Some(health_issue) => health_issues.insert(mirror.clone(), health_issue),
            None => health_issues.remove(mirror),
        };
    }

    /// Lines for the node's health.
    pub fn health_issues(&self) -> Vec<String> {
        self.health_issues.lock().values().cloned().collect()
    }

    pub fn forget(&self, mirror: &MirrorLabel) {
        for counters in [&self.bytes, &self.records, &self.skipped, &self.errors] {
            counters.remove(mirror);
        }
        self.failing.remove(mirror);
        self.unusable_files.remove(mirror);
        self.lag.remove(mirror);
        self.set_health_issue(mirror, None);
    }
}
