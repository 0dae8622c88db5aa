//! Finds the producers' states at an earlier offset of a log, such as the end of a manifest.
//!
//! The live table has them for each producer that has not written since. For the others it may have forgotten batches, an epoch or
//! a marker. The log is searched for these backwards, in growing windows, so a busy producer costs a few batches.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use norn_protocol::batch::{BatchIter, EndMarker};
use norn_protocol::types::{Offset, ProducerEpoch, ProducerId, Sequence};

use super::entry::{BATCHES_KEPT, ProducerEntry};
use super::table::ProducerTable;
use crate::Millis;

/// The offsets in the first window. Each further window doubles the searched range.
const FIRST_WINDOW_LEN: i64 = 16;

/// A search for the states at `end`. The caller reads the log at [`Rewind::next_offset`], and may give up at any time.
#[derive(Debug)]
pub struct Rewind {
    live: ProducerTable,
    base: ProducerTable,
    end: Offset,
    /// The lowest offset that the search reads.
    floor: Offset,
    /// The producers whose states need earlier batches.
    wanted: BTreeSet<ProducerId>,
    /// The state of the wanted producers according to the batches from the window's end up to `end`.
    found: ProducerTable,
    window: Range<Offset>,
    /// The state of the wanted producers according to the window's batches below `next`.
    in_window: ProducerTable,
    next: Offset,
}

impl Rewind {
    /// Starts the search. `live` has the states at or after `end`, and `base` has earlier ones, or is empty.
    pub fn new(mut live: ProducerTable, base: ProducerTable, log_start: Offset, end: Offset) -> Rewind {
        assert!(base.end <= end, "the base snapshot must not be beyond the rewind's end offset");
        live.inherit(&base);
        let ahead = live.producers.iter().filter(|(_, entry)| entry.last_offset() >= end);
        let wanted = ahead.filter(|(_, entry)| !has_whole_history(entry)).map(|(id, _)| *id).collect();
        let mut rewind = Rewind {
            floor: base.end.max(log_start).min(end),
            live,
            base,
            end,
            wanted,
            found: ProducerTable::new(),
            window: end..end,
            in_window: ProducerTable::new(),
            next: end,
        };
        rewind.open_window();
        rewind
    }

    /// The offset from which the search needs batches; `None` once it has ended.
    pub fn next_offset(&self) -> Option<Offset> {
        let has_ended = self.wanted.is_empty() || self.window.end <= self.floor;
        (!has_ended).then_some(self.next)
    }

    /// Processes whole, verified batches. The first must contain [`Rewind::next_offset`].
    pub fn push(&mut self, batches: &Bytes) {
        // The live table has the times of the appends.
        let unknown_time = Millis::default();
        for (header, batch) in BatchIter::new(batches).map_while(Result::ok) {
            self.next = header.next_offset();
            if self.next > self.window.end {
                break;
            }
            self.window.start = self.window.start.min(header.base_offset);
            if !self.wanted.contains(&header.producer_id) {
                continue;
            }
            match EndMarker::of_batch(&header, &batches.slice_ref(batch)) {
                Some(marker) => self.in_window.record_marker(&header, &marker, unknown_time),
                None => self.in_window.visit(&header, unknown_time),
            }
        }
        if self.next >= self.window.end {
            self.close_window();
            self.open_window();
        }
    }

    fn close_window(&mut self) {
        self.found.prepend(std::mem::take(&mut self.in_window));
        self.wanted.retain(|id| {
            let Some(found) = self.found.producers.get(id) else { return true };
            let latest_marker = self.live.producers.get(id).and_then(|live| live.last_marker);
            let lacks_marker =
                found.last_marker.is_none() && latest_marker.is_some_and(|marker| marker.offset >= self.end);
            lacks_marker || !has_last_batches(found)
        });
    }

    fn open_window(&mut self) {
        let searched_from = self.window.start;
        let len = (self.end.0 - searched_from.0).max(FIRST_WINDOW_LEN);
        self.next = searched_from.plus(-len).max(self.floor);
        self.window = self.next..searched_from;
    }

    /// The states at the end, without transactions and expired producers. After an incomplete search they still have each batch
    /// that the live table has, and so each that a client may send again.
    pub fn finish(mut self) -> ProducerTable {
        if self.window.end <= self.base.end {
            self.found.prepend(self.base);
        }

        let mut states = self.live.before(self.end);
        for (id, mut found) in self.found.producers {
            let Some(live) = self.live.producers.get(&id) else { continue };
            if live.last_offset() < self.end || has_whole_history(live) {
                continue;
            }
            if states.producers.get(&id).is_none_or(|known| known.batches.len() <= found.batches.len()) {
                found.appended_at = live.appended_at;
                found.last_marker =
                    live.last_marker.filter(|marker| marker.offset < self.end).or(found.last_marker);
                states.producers.insert(id, found);
            }
        }
        states
    }
}

/// Whether the entry still has its producer's first batch.
fn has_whole_history(entry: &ProducerEntry) -> bool {
    let has_first = entry.batches.front().is_some_and(|oldest| oldest.first_sequence == Sequence(0));
    has_first && entry.epoch == ProducerEpoch(0) && entry.last_marker.is_none()
}

/// Whether earlier batches would not change the entry's batches.
fn has_last_batches(entry: &ProducerEntry) -> bool {
    match entry.batches.front() {
        Some(oldest) => oldest.first_sequence == Sequence(0) || entry.batches.len() == BATCHES_KEPT,
        None => !entry.may_have_gap,
    }
}
