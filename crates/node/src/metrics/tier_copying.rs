//! What this broker copies to the object store, and deletes there.

use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

#[derive(Default)]
pub struct TierMetrics {
    pub copied_bytes: Counter,
    pub copied_objects: Counter,
    pub deleted_objects: Counter,
    pub merged_objects: Counter,
    pub repaired_objects: Counter,
    pub errors: Counter,
    pub lost_offsets: Counter,
    pub failing: Gauge,
    pub owner: Gauge,
    pub lag: Gauge,
    pub bytes: Gauge,
    pub waiting_bytes: Gauge,
    pub forks: Gauge,
    pub unknown_topics: Gauge,
}

impl TierMetrics {
    pub fn register(&self, registry: &mut Registry) {
        let counters = [
            ("norn_tier_copied_bytes", "Bytes of records copied to the remote storage", &self.copied_bytes),
            (
                "norn_tier_copied_objects",
                "Objects with records put into the remote storage",
                &self.copied_objects,
            ),
            ("norn_tier_deleted_objects", "Objects deleted in the remote storage", &self.deleted_objects),
            ("norn_tier_merged_objects", "Small objects merged into larger ones", &self.merged_objects),
            (
                "norn_tier_repaired_objects",
                "Missing or corrupt objects uploaded again",
                &self.repaired_objects,
            ),
            (
                "norn_tier_errors",
                "Failed attempts to check the remote storage, copy to it or delete in it",
                &self.errors,
            ),
            (
                "norn_tier_lost_offsets",
                "Offsets that the remote storage lacks, and that no replica could provide",
                &self.lost_offsets,
            ),
        ];
        let gauges = [
            (
                "norn_tier_owner",
                "1 while this broker has confirmed that its cluster owns the remote storage, and so may modify it",
                &self.owner,
            ),
            (
                "norn_tier_failing",
                "Led partitions and other tasks of tiered storage whose last attempt has failed",
                &self.failing,
            ),
            (
                "norn_tier_copy_lag_offsets",
                "Committed offsets of partitions led here that are not uploaded yet",
                &self.lag,
            ),
            (
                "norn_tier_bytes",
                "Bytes of records that led partitions have in the remote storage",
                &self.bytes,
            ),
            (
                "norn_tier_waiting_bytes",
                "Bytes of deleted or replaced records that await their deletion in the remote storage",
                &self.waiting_bytes,
            ),
            ("norn_tier_forks", "Forks found by the last scan of the remote storage", &self.forks),
            (
                "norn_tier_unknown_topics",
                "Folders of this cluster in the remote storage that belong to no topic, or contain partitions that the topic lacks",
                &self.unknown_topics,
            ),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
        for (name, help, gauge) in gauges {
            registry.register(name, help, gauge.clone());
        }
    }
}
