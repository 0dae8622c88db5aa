//! Compares a partition's producers with a replay of its batches. See [`crate::reload`].

use std::collections::BTreeMap;

use norn_protocol::types::{Offset, ProducerEpoch, ProducerId};

use super::entry::{BatchSpan, LastMarker, ProducerEntry};
use super::table::ProducerTable;
use super::transactions::Transactions;
use crate::reload::same_entries;

/// A producer's last batches with their epoch, and its last marker.
type Recent = (Vec<(ProducerEpoch, BatchSpan)>, Option<LastMarker>);

impl ProducerTable {
    /// Describes the first difference from `replayed`, which has visited all batches from `from` on. This table may know earlier ones
    /// too, and may have forgotten producers' batches below `expired_below`.
    pub fn compare_with_replay(
        &self,
        replayed: &ProducerTable,
        from: Offset,
        expired_below: Offset,
    ) -> Result<(), String> {
        let known = from.max(expired_below);
        same_entries("the last batches of a producer", &self.recent(known), &replayed.recent(known))?;
        self.transactions.compare_with_replay(&replayed.transactions, from)
    }

    fn recent(&self, from: Offset) -> BTreeMap<ProducerId, Recent> {
        let ProducerTable { producers, transactions: _, end: _, expired_marker: _ } = self;
        let recent = |(id, entry): (&ProducerId, &ProducerEntry)| {
            let ProducerEntry { epoch, batches, last_marker, appended_at: _, may_have_gap: _ } = entry;
            let batches =
                batches.iter().filter(|batch| batch.first_offset >= from).map(|batch| (*epoch, *batch));
            (*id, (batches.collect(), last_marker.filter(|marker| marker.offset >= from)))
        };
        producers.iter().filter(|(_, entry)| entry.has_any_from(from)).map(recent).collect()
    }
}

impl ProducerEntry {
    fn has_any_from(&self, from: Offset) -> bool {
        let batch = self.batches.back().map(|newest| newest.first_offset);
        batch.max(self.last_marker.map(|marker| marker.offset)) >= Some(from)
    }
}

impl Transactions {
    /// Describes the first difference from `replayed`. A transaction that began below `from` begins later in the
    /// replay, or is missing there.
    fn compare_with_replay(&self, replayed: &Transactions, from: Offset) -> Result<(), String> {
        let open = |all: &Transactions| {
            let open = all.open.iter().filter(|(_, open)| open.last >= from);
            open.map(|(id, open)| ((*id, open.last), open.first)).collect::<BTreeMap<_, _>>()
        };
        let aborted = |all: &Transactions| {
            all.aborted.iter().map(|it| ((it.producer_id, it.marker), it.first)).collect::<BTreeMap<_, _>>()
        };
        let kinds = [
            ("the first offset of an open transaction", open(self), open(replayed)),
            ("the first offset of an aborted transaction", aborted(self), aborted(replayed)),
        ];
        kinds.into_iter().try_for_each(|(what, live, replayed)| {
            let clip = |(key, first)| {
                if first < from {
                    Some((key, *replayed.get(&key)?))
                } else {
                    Some((key, first))
                }
            };
            same_entries(what, &live.into_iter().filter_map(clip).collect(), &replayed)
        })
    }
}
