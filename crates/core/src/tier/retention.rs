//! Retention of a tiered partition. One rule serves objects and segments, so that each offset counts once.

use norn_protocol::types::Offset;
use serde::{Deserialize, Serialize};

use super::ObjectEntry;
use crate::metadata::{Tier, TopicConfig};

/// Records that expire together: an object or a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Span {
    /// The offset after the last record.
    pub next: Offset,
    pub bytes: u64,
    /// The time of the newest record, in Unix ms.
    pub newest_ms: i64,
}

impl Span {
    pub fn of(object: &ObjectEntry) -> Span {
        Span { next: object.next, bytes: object.bytes, newest_ms: object.max_timestamp.max(object.copied_ms) }
    }
}

/// Limits on age and size. `None` is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Retention {
    pub ms: Option<i64>,
    pub bytes: Option<i64>,
}

impl Retention {
    /// The limits on all records of a partition, wherever they are.
    pub fn total(config: &TopicConfig) -> Retention {
        if config.cleanup_policy.delete {
            Retention { ms: config.retention_ms, bytes: config.retention_bytes }
        } else {
            Retention::default()
        }
    }

    /// Whether `bytes` is more than the limit.
    pub fn is_exceeded_by(&self, bytes: u64) -> bool {
        self.bytes.is_some_and(|keep| bytes > keep.unsigned_abs())
    }

    /// The end of the leading `spans` that have expired and end at `limit` at most; `None` if the first one stays.
    pub fn expired(&self, spans: &[Span], now_ms: i64, limit: Offset) -> Option<Offset> {
        let mut left = spans.iter().fold(0, |sum: u64, span| sum.saturating_add(span.bytes));
        let expired = spans.iter().take_while(|span| {
            let was_exceeded = self.is_exceeded_by(left);
            left = left.saturating_sub(span.bytes);
            let is_surplus = was_exceeded && self.bytes.is_some_and(|keep| left >= keep.unsigned_abs());
            let is_old = self.ms.is_some_and(|keep| now_ms.saturating_sub(span.newest_ms) > keep);
            span.next <= limit && (is_old || is_surplus)
        });
        expired.last().map(|span| span.next)
    }
}

impl Tier {
    /// One span for the oldest object, and one for all others. Records that expire by these spans would also expire by the
    /// manifest.
    pub fn spans(&self) -> Vec<Span> {
        let rest = Span {
            next: self.end,
            bytes: self.bytes.saturating_sub(self.oldest.bytes),
            newest_ms: self.newest_ms,
        };
        [self.oldest, rest].into_iter().filter(|span| span.next > self.start).collect()
    }
}
