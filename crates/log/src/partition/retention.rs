//! Retention: removes a log's oldest segments by age, by size, and below the log start offset (Kafka's
//! `UnifiedLog.deleteOldSegments`).

use norn_protocol::types::Offset;

use super::PartitionLog;
use crate::error::LogError;

/// What one run of retention has removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deleted {
    pub segments: usize,
    pub bytes: u64,
    /// The log start offset afterwards.
    pub start: Offset,
}

impl PartitionLog {
    /// Removes the oldest segments that the configuration no longer retains, but no records at or above `limit`, the
    /// high watermark. If all segments expire, the log continues in a new, empty one. `now_ms` is the wall clock.
    ///
    /// Also unloads indexes that no reader has used since the last run.
    pub async fn retain(&mut self, now_ms: i64, limit: Offset) -> Result<Deleted, LogError> {
        self.begin_operation()?;
        let (count, bytes) = self.expired(now_ms, limit);
        if count == self.segments.len() {
            norn_env::sometimes!("all segments expired");
            self.roll_segment().await?;
        }
        self.remove_first_segments(count).await?;
        let closed = self.segments.len() - 1;
        self.segments[..closed].iter().for_each(|segment| segment.unload_idle_index());
        self.in_operation = false;
        Ok(Deleted { segments: count, bytes, start: self.start })
    }

    /// The number of expired segments, and their bytes.
    fn expired(&self, now_ms: i64, limit: Offset) -> (usize, u64) {
        let deletes = self.config.cleanup.deletes();
        let mut size: u64 = self.segments.iter().map(|s| s.size()).sum();
        let (total, mut count, mut bytes) = (size, 0, 0);
        for (at, segment) in self.segments.iter().enumerate() {
            let next = self.segments.get(at + 1);
            let segment_end = next.map_or(self.end, |next| next.base());
            let segment_size = segment.size();
            let empty_end = next.is_none() && segment_size == 0;
            if segment_end > limit || empty_end {
                break;
            }
            let before_start = next.is_some() && segment_end <= self.start;
            let too_old = deletes
                && self
                    .config
                    .retention_ms
                    .is_some_and(|keep_ms| now_ms.saturating_sub(segment.newest_time()) > keep_ms);
            let too_much = deletes
                && self
                    .config
                    .retention_bytes
                    .is_some_and(|keep| size.saturating_sub(segment_size) >= keep && size > keep);
            let is_expired = before_start || too_old || too_much;
            // A segment that compaction has emptied has no age. It goes with the next one that expires.
            let is_ageless = deletes && segment.is_ageless();
            if !is_expired && !is_ageless {
                break;
            }
            size -= segment_size;
            if is_expired {
                (count, bytes) = (at + 1, total - size);
            }
        }
        (count, bytes)
    }
}
