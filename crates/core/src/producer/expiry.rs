//! Forgets idle producers.
//!
//! A producer expires based on the time at which its last batch was appended. The log does not store that time, and the client
//! chooses a batch's timestamp. So a replica that copies or replays old batches counts from now. The exception is producers that
//! were already expired by a table that saw the original appends.

use norn_protocol::types::{Offset, ProducerId};

use super::entry::ProducerEntry;
use super::table::ProducerTable;
use crate::Millis;

/// The expiration on a node without memory for more producers. By default, clients retry a batch for at most five minutes.
pub(super) const SHORT_EXPIRATION_MS: i64 = 15 * 60_000;

impl ProducerTable {
    /// Removes the producers that a node without memory can do without, unless they have an open transaction. Returns their number.
    ///
    /// Beside idle producers, these are all that have no batch in their epoch. They have no duplicate to detect, and the
    /// coordinator fences their earlier epochs when it verifies a batch. Their marker must lie below `high_watermark`, since a
    /// truncation has to find the producers that it affects.
    pub fn expire_early(&mut self, high_watermark: Offset, now: Millis) -> usize {
        self.remove_expired(|entry| {
            let has_only_marker = entry.batches.is_empty() && entry.last_offset() < high_watermark;
            has_only_marker || now.since(entry.appended_at) >= SHORT_EXPIRATION_MS
        })
    }

    /// Removes producers that appended nothing for `ttl_ms`, unless they have an open transaction. Returns their number.
    pub fn expire(&mut self, now: Millis, ttl_ms: i64) -> usize {
        self.expire_below(Offset::ZERO, now, ttl_ms)
    }

    /// As [`ProducerTable::expire`], but also removes the producers whose last offset is below another table's
    /// [`ProducerTable::active_from`]. Their timestamps must have expired too, since the other table also lacks the producers of
    /// records that it has never seen.
    pub fn expire_below(&mut self, active_from: Offset, now: Millis, ttl_ms: i64) -> usize {
        self.foreign.retain(|batch| now.since(batch.appended_at) < ttl_ms);
        self.remove_expired(|entry| {
            let is_forgotten = entry.last_offset() < active_from && seems_idle(entry, now, ttl_ms);
            is_forgotten || now.since(entry.appended_at) >= ttl_ms
        })
    }

    fn remove_expired(&mut self, has_expired: impl Fn(&ProducerEntry) -> bool) -> usize {
        let before = self.producers.len();
        self.producers.retain(|id, entry| {
            let stays = !has_expired(entry) || self.transactions.open_of(*id).is_some();
            if !stays {
                self.expired_marker = self.expired_marker.max(entry.last_marker.map(|marker| marker.offset));
            }
            stays
        });
        before - self.producers.len()
    }

    /// Returns the lowest last offset of the table's producers, ignoring those with an open transaction.
    pub fn active_from(&self) -> Offset {
        self.outside_transactions().map(ProducerEntry::last_offset).fold(self.end, Offset::min)
    }

    /// Whether the table keeps a producer that has expired according to its timestamps.
    pub fn has_seemingly_idle(&self, now: Millis, ttl_ms: i64) -> bool {
        self.outside_transactions().any(|entry| seems_idle(entry, now, ttl_ms))
    }

    fn outside_transactions(&self) -> impl Iterator<Item = &ProducerEntry> {
        let is_outside = |id: ProducerId| self.transactions.open_of(id).is_none();
        self.producers.iter().filter(move |(id, _)| is_outside(**id)).map(|(_, entry)| entry)
    }
}

fn seems_idle(entry: &ProducerEntry, now: Millis, ttl_ms: i64) -> bool {
    now.since(entry.last_timestamp()) >= ttl_ms
}
