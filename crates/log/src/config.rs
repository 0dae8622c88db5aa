//! The settings of one log, from its topic's configuration.

/// When written records count as durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushMode {
    /// After an fdatasync, which precedes the acknowledgement of every append.
    Sync,
    /// After the write. The operating system decides when they reach the disk (Kafka's default).
    Async,
}

/// `cleanup.policy`: how old records leave a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    /// Retention by time and size.
    Delete,
    /// Compaction only, without retention by time and size.
    Compact,
    /// Both compaction and retention apply.
    CompactDelete,
    /// Neither: all records stay.
    Keep,
}

impl Cleanup {
    /// Returns whether retention by time and size applies.
    pub fn deletes(self) -> bool {
        matches!(self, Cleanup::Delete | Cleanup::CompactDelete)
    }
}

/// Settings of one log. Durations in milliseconds, sizes in bytes; names are Kafka's topic configs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// `segment.bytes`: a segment is closed before it would grow beyond this.
    pub segment_bytes: u64,
    /// `segment.ms`: a segment is closed when a record is this much newer than its first.
    pub segment_ms: i64,
    /// `index.interval.bytes`: bytes between two index entries, at batch boundaries.
    pub index_interval_bytes: u32,
    /// `segment.index.bytes` in entries: a segment is closed when its index has this many.
    pub index_entries_max: usize,
    /// `retention.ms`; `None` keeps forever.
    pub retention_ms: Option<i64>,
    /// `retention.bytes`; `None` is without limit.
    pub retention_bytes: Option<u64>,
    pub cleanup: Cleanup,
    pub flush: FlushMode,
}

impl LogConfig {
    /// Returns whether retention may delete records that it keeps with the `former` settings.
    pub fn retains_less_than(&self, former: &LogConfig) -> bool {
        let is_shorter = self.retention_ms.unwrap_or(i64::MAX) < former.retention_ms.unwrap_or(i64::MAX);
        let is_smaller =
            self.retention_bytes.unwrap_or(u64::MAX) < former.retention_bytes.unwrap_or(u64::MAX);
        self.cleanup.deletes() && (is_shorter || is_smaller || !former.cleanup.deletes())
    }
}

impl Default for LogConfig {
    /// Kafka's defaults, with syncs.
    fn default() -> LogConfig {
        const DAY_MS: i64 = 24 * 60 * 60 * 1000;
        LogConfig {
            segment_bytes: 1 << 30,
            segment_ms: 7 * DAY_MS,
            index_interval_bytes: 4096,
            index_entries_max: 10 * 1024 * 1024 / 8,
            retention_ms: Some(7 * DAY_MS),
            retention_bytes: None,
            cleanup: Cleanup::Delete,
            flush: FlushMode::Sync,
        }
    }
}
