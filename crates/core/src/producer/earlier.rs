//! The producers of batches that a replica does not have, since only the object store keeps them. Without their states, a retry
//! of such a batch would be appended again.

use norn_protocol::types::Offset;

use super::entry::ProducerEntry;
use super::table::ProducerTable;

impl ProducerTable {
    /// The table for an empty log that begins at the batch boundary `start`. It needs no transactions: the store has the outcome of
    /// the records before, and a later batch of an open transaction opens it again.
    pub fn before(&self, start: Offset) -> ProducerTable {
        let producers = self.producers.iter().filter_map(|(id, entry)| Some((*id, entry.before(start)?)));
        ProducerTable {
            producers: producers.collect(),
            end: start,
            expired_marker: self.expired_marker.filter(|marker| *marker < start),
            ..ProducerTable::default()
        }
    }

    /// Completes a table that was rebuilt from the log, whose snapshot may be older than its first batch at `first_stored`. `former`
    /// is the table of the same log before. Returns whether anything was missing.
    pub fn keep_earlier(&mut self, former: ProducerTable, first_stored: Offset) -> bool {
        let extent = |entry: &ProducerEntry| (entry.last_offset(), entry.batches.len(), !entry.may_have_gap);
        let mut was_missing = false;
        for (id, entry) in former.producers {
            let is_early = entry.batches.front().is_some_and(|oldest| oldest.first_offset < first_stored);
            if is_early && self.producers.get(&id).is_none_or(|rebuilt| extent(rebuilt) < extent(&entry)) {
                self.end = self.end.max(entry.last_offset().plus(1));
                self.producers.insert(id, entry);
                was_missing = true;
            }
        }
        was_missing
    }
}

impl ProducerEntry {
    fn before(&self, start: Offset) -> Option<ProducerEntry> {
        let mut earlier = self.clone();
        earlier.batches.retain(|batch| batch.last_offset < start);
        earlier.last_marker = self.last_marker.filter(|marker| marker.offset < start);
        if earlier.batches.is_empty() && !self.batches.is_empty() {
            // The producer's epoch and sequence at `start` are unknown. The batches that follow have both.
            return None;
        }
        if earlier.batches.is_empty() && earlier.last_marker.is_none() {
            return None;
        }
        Some(earlier)
    }
}
