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
        let ProducerTable {
            producers,
            transactions: _,
            end: _,
            expired_marker: _,
            unknown_below: _,
            foreign: _,
        } = self;
        let mut recent = BTreeMap::new();
        for (id, entry) in producers {
            if !entry.has_any_from(from) {
                continue;
            }
            let ProducerEntry { epoch, batches, last_marker, appended_at: _, may_have_gap: _ } = entry;
            let batches = batches.iter().filter(|batch| batch.first_offset >= from);
            let batches: Vec<_> = batches.map(|batch| (*epoch, *batch)).collect();
            let marker = last_marker.filter(|marker| marker.offset >= from);
            recent.insert(*id, (batches, marker));
        }
        recent
    }
}

impl ProducerEntry {
    fn has_any_from(&self, from: Offset) -> bool {
        let has_batch = self.batches.back().is_some_and(|newest| newest.first_offset >= from);
        let has_marker = self.last_marker.is_some_and(|marker| marker.offset >= from);
        has_batch || has_marker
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
            all.aborted
                .iter()
                .map(|txn| ((txn.producer_id, txn.marker), txn.first))
                .collect::<BTreeMap<_, _>>()
        };
        let kinds = [
            ("the first offset of an open transaction", open(self), open(replayed)),
            ("the first offset of an aborted transaction", aborted(self), aborted(replayed)),
        ];
        for (what, live, replayed) in kinds {
            let mut expected = BTreeMap::new();
            for (key, first) in live {
                if first >= from {
                    expected.insert(key, first);
                } else if let Some(later) = replayed.get(&key) {
                    expected.insert(key, *later);
                }
            }
            same_entries(what, &expected, &replayed)?;
        }
        Ok(())
    }
}
