//! Converts a topic's settings to those of its logs and replicas.

use norn_core::{
    metadata::{self, CleanupPolicy, TopicConfig},
    replica::Settings,
};
use norn_env::clock::Duration;
use norn_log::{Cleanup, FlushMode, LogConfig};

/// The size of an index entry in Kafka's files, by which `segment.index.bytes` limits their number.
const KAFKA_INDEX_ENTRY_BYTES: i32 = 8;
/// How long a new high watermark waits for records that carry it to the followers.
const HIGH_WATERMARK_DELAY: Duration = Duration::from_millis(250);

pub(super) fn log_config(config: &TopicConfig) -> LogConfig {
    LogConfig {
        segment_bytes: config.segment_bytes.max(1) as u64,
        segment_ms: config.segment_ms,
        index_interval_bytes: config.index_interval_bytes.max(0) as u32,
        index_entries_max: (config.segment_index_bytes.max(KAFKA_INDEX_ENTRY_BYTES) / KAFKA_INDEX_ENTRY_BYTES)
            as usize,
        retention_ms: config.retention_ms,
        retention_bytes: config.retention_bytes.map(|bytes| bytes.max(0) as u64),
        cleanup: match config.cleanup_policy {
            CleanupPolicy { delete: true, compact: true } => Cleanup::CompactDelete,
            CleanupPolicy { delete: false, compact: true } => Cleanup::Compact,
            CleanupPolicy { delete: true, compact: false } => Cleanup::Delete,
            CleanupPolicy { delete: false, compact: false } => Cleanup::Keep,
        },
        flush: match config.flush_mode {
            metadata::FlushMode::Sync => FlushMode::Sync,
            metadata::FlushMode::Async => FlushMode::Async,
        },
    }
}

/// The broker's settings that apply to all of its replicas.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaLimits {
    /// `log.dir.stall.timeout.ms`, after which a leader resigns if its disk does not respond.
    pub stall: Duration,
    /// `replica.lag.time.max.ms`, after which a follower that lags leaves the ISR.
    pub lag: Duration,
    /// `log.dir.slow.factor`, by which a disk may be slower than those of the other replicas.
    pub slow_factor: u32,
    /// Whether leaders send consumers to the followers in their racks (`replica.selector.class`).
    pub is_rack_aware: bool,
}

impl ReplicaLimits {
    /// Returns how long a new high watermark waits for records to carry it to the followers. Consumers that read from followers
    /// would be delayed by the same time.
    pub fn high_watermark_delay(&self) -> Duration {
        if self.is_rack_aware { Duration::ZERO } else { HIGH_WATERMARK_DELAY }
    }
}

pub(super) fn replica_settings(config: &TopicConfig, limits: ReplicaLimits) -> Settings {
    Settings {
        flush_mode: config.flush_mode,
        min_insync_replicas: config.min_insync_replicas.max(1) as usize,
        lag_time_max: limits.lag,
        write_time_max: limits.stall,
        slow_disk_factor: limits.slow_factor,
    }
}
