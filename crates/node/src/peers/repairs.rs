//! Counts the repairs of this node's metadata files, for `/metrics`.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter},
};

/// The repairs since the start of this process. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct MetadataRepairs {
    logs: Arc<AtomicU64>,
    snapshots: Arc<AtomicU64>,
}

impl MetadataRepairs {
    pub fn count_replaced_log(&self) {
        self.logs.fetch_add(1, Relaxed);
    }

    pub fn count_unreadable_snapshot(&self) {
        self.snapshots.fetch_add(1, Relaxed);
    }
}

impl Collector for MetadataRepairs {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let counters = [
            (
                "norn_metadata_log_repairs",
                "Corrupt or missing metadata logs that were restored from the quorum",
                &self.logs,
            ),
            (
                "norn_metadata_snapshot_repairs",
                "Metadata snapshots that were rewritten because they were unreadable when another node \
                 needed them",
                &self.snapshots,
            ),
        ];
        for (name, help, value) in &counters {
            let counter = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            ConstCounter::new(value.load(Relaxed)).encode(counter)?;
        }
        Ok(())
    }
}
