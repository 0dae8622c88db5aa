//! Producer state for batches that exist only in the object store, and not on this replica. Without that state, a retry of such a
//! batch would be appended again.

use std::collections::btree_map::Entry;

use norn_protocol::types::Offset;

use super::entry::{BATCHES_KEPT, ProducerEntry};
use super::table::ProducerTable;

impl ProducerTable {
    /// The table for an empty log that begins at the batch boundary `start`. It needs no transactions: the store has the outcome of
    /// the records before, and a later batch of an open transaction opens it again.
    pub fn before(&self, start: Offset) -> ProducerTable {
        let producers = self.producers.iter().filter_map(|(id, entry)| Some((*id, entry.before(start)?)));
        let mut foreign = self.foreign.clone();
        foreign.retain(|batch| batch.span.last_offset < start);
        ProducerTable {
            producers: producers.collect(),
            end: start,
            expired_marker: self.expired_marker.filter(|marker| *marker < start),
            unknown_below: self.unknown_below.map(|below| below.min(start)),
            foreign,
            ..ProducerTable::default()
        }
    }

    /// Returns the offset below which the table lacks producer state. The table cannot check batches until it inherits that
    /// state.
    pub fn unknown_below(&self) -> Option<Offset> {
        self.unknown_below
    }

    /// Sets [`ProducerTable::unknown_below`]. A snapshot keeps that offset, and then needs feature level 7.
    pub fn set_unknown_below(&mut self, below: Option<Offset>) {
        self.unknown_below = below;
    }

    /// Takes the unknown producers from another table of the same log, if there are any. No transaction is opened.
    pub fn inherit(&mut self, other: &ProducerTable) {
        let Some(below) = self.unknown_below.take() else { return };
        let mut earlier = other.before(below.min(other.end));
        if other.end < below {
            earlier.accept_gaps();
        }
        self.prepend(earlier);
        self.end = self.end.max(below);
    }

    /// Adds the producers of the batches that precede this table's. Below the end of `earlier`, its states win.
    pub(super) fn prepend(&mut self, earlier: ProducerTable) {
        for (id, entry) in earlier.producers {
            match self.producers.entry(id) {
                Entry::Occupied(mut later) => later.get_mut().prepend(entry, earlier.end),
                Entry::Vacant(unknown) => {
                    unknown.insert(entry);
                }
            }
        }
        self.foreign.edit(|batches| batches.extend(earlier.foreign.iter()));
        self.expired_marker = self.expired_marker.max(earlier.expired_marker);
    }

    /// Completes a table that was rebuilt from the log, whose snapshot may be older than its first batch at `first_stored`. `former`
    /// is the table of the same log before. Returns whether anything was missing.
    pub fn keep_earlier(&mut self, former: ProducerTable, first_stored: Offset) -> bool {
        let extent = |entry: &ProducerEntry| (entry.last_offset(), entry.batches.len(), !entry.may_have_gap);
        let mut was_missing = self.unknown_below < former.unknown_below;
        self.unknown_below = self.unknown_below.max(former.unknown_below);
        for (key, batch) in former.foreign.iter() {
            self.end = self.end.max(batch.span.last_offset.plus(1));
            was_missing |= self.foreign.insert(*key, *batch);
        }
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
    /// Adds the same producer's state at `end`.
    fn prepend(&mut self, earlier: ProducerEntry, end: Offset) {
        if self.last_offset() < end {
            *self = earlier;
            return;
        }
        self.batches.retain(|batch| batch.last_offset >= end);
        self.last_marker = self.last_marker.filter(|marker| marker.offset >= end).or(earlier.last_marker);

        match self.batches.front().copied() {
            // A marker started this epoch, so there is no earlier sequence in it.
            None if self.epoch > earlier.epoch => self.may_have_gap = false,
            None => {
                self.epoch = earlier.epoch;
                self.batches = earlier.batches;
                self.may_have_gap = earlier.may_have_gap;
            }
            Some(oldest)
                if self.epoch == earlier.epoch && oldest.first_sequence == earlier.next_sequence() =>
            {
                let missing = BATCHES_KEPT - self.batches.len();
                for batch in earlier.batches.into_iter().rev().take(missing) {
                    self.batches.push_front(batch);
                }
            }
            // The producer has begun its sequences again, in a new epoch or after its expiry.
            Some(_) => {}
        }
    }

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
