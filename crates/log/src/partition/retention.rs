//! Retention: decides which of a log's oldest segments expire, by age, by size, and below the log start offset
//! (Kafka's `UnifiedLog.deleteOldSegments`).

use norn_protocol::types::Offset;

use super::LogView;
use crate::config::LogConfig;
use crate::segment::Segment;

/// An early roll must make at least this many bytes removable. The value is Kafka's lowest `segment.bytes`.
const EARLY_ROLL_BYTES_MIN: u64 = 1 << 20;

/// What one run of retention has removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deleted {
    pub segments: usize,
    pub bytes: u64,
    /// The log start offset afterwards.
    pub start: Offset,
}

/// Returns whether the active segment alone exceeds `retention.bytes`. Only whole segments are deleted, so without a roll the log
/// would grow to `segment.bytes`.
pub(super) fn is_oversized(active: &Segment, config: &LogConfig) -> bool {
    let Some(keep) = config.retention_bytes else { return false };
    config.cleanup.deletes() && active.size() > keep.max(EARLY_ROLL_BYTES_MIN)
}

/// Returns whether a log start offset within the active segment is worth a roll. Each further append would postpone the removal of
/// the deleted records.
pub(super) fn has_deleted_bytes(active: &Segment, start: Offset) -> bool {
    start > active.base() && active.cached_boundary(start) >= EARLY_ROLL_BYTES_MIN
}

/// The number of expired segments, and their bytes. Records at or above `limit` stay.
pub(super) fn expired(log: &LogView, config: &LogConfig, now_ms: i64, limit: Offset) -> (usize, u64) {
    let deletes = config.cleanup.deletes();
    let mut size: u64 = log.segments.iter().map(|s| s.size()).sum();
    let total = size;
    let mut count = 0;
    let mut bytes = 0;
    for (at, segment) in log.segments.iter().enumerate() {
        let next = log.segments.get(at + 1);
        let segment_end = next.map_or(log.end, |next| next.base());
        let segment_size = segment.size();
        let empty_end = next.is_none() && segment_size == 0;
        if segment_end > limit || empty_end {
            break;
        }

        let before_start = segment_end <= log.start;
        let too_old = deletes
            && config
                .retention_ms
                .is_some_and(|keep_ms| now_ms.saturating_sub(segment.newest_time()) > keep_ms);
        let too_much = deletes
            && config
                .retention_bytes
                .is_some_and(|keep| size.saturating_sub(segment_size) >= keep && size > keep);
        let is_expired = before_start || too_old || too_much;

        // A segment that compaction has emptied has no age. It is deleted together with the next segment that expires.
        let is_ageless = deletes && segment.is_ageless();
        if !is_expired && !is_ageless {
            break;
        }
        size -= segment_size;
        if is_expired {
            count = at + 1;
            bytes = total - size;
        }
    }
    (count, bytes)
}
