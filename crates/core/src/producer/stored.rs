//! The producer state that a manifest contains, and how far a cluster may rely on it.
//!
//! The stored state has no transactions. A manifest ends at or below the last stable offset, so its objects have the outcome of
//! all their records. A log that begins within a transaction therefore must not wait for a marker.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_protocol::batch::BatchHeader;
use norn_protocol::types::Offset;
use prost::Message;

use super::entry::{BATCHES_KEPT, ProducerEntry};
use super::foreign::ForeignBatch;
use super::snapshot::SnapshotError;
use super::table::ProducerTable;
use crate::Millis;
use crate::metadata::{TierOwner, TierStore};
use crate::tier::OwnerEpoch;

/// The maximum number of producers in a manifest, which keeps those that wrote last. Each takes 60 to 250 bytes.
pub(super) const PRODUCERS_MAX: usize = 10_000;

/// Selects the stored producers whose ids and epochs are valid in this cluster. The batches of all others are treated as foreign.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trust {
    All,
    /// Only non-transactional producers are valid. A recovery skips the used producer ids, but a transactional producer may get
    /// its old epochs again.
    NonTransactional,
    Nobody,
}

/// The producers' states at the end of a manifest.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StoredProducers {
    table: ProducerTable,
    /// The owner epoch of the cluster that has written the states.
    writer: OwnerEpoch,
    /// The digests of the table's batches, by their first offsets.
    digests: BTreeMap<Offset, u32>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StoredFields {
    /// A producer snapshot.
    #[prost(bytes = "vec", tag = "1")]
    table: Vec<u8>,
    #[prost(uint64, tag = "2")]
    writer_number: u64,
    #[prost(fixed64, tag = "3")]
    writer_nonce: u64,
    #[prost(int64, repeated, tag = "4")]
    digest_offsets: Vec<i64>,
    #[prost(fixed32, repeated, tag = "5")]
    digests: Vec<u32>,
}

impl StoredProducers {
    /// The offset after the last batch that the states cover.
    pub fn end(&self) -> Offset {
        self.table.end
    }

    /// The states without the batches from `end` on.
    pub fn ending_at(mut self, end: Offset) -> StoredProducers {
        if end < self.end() {
            self.table = self.table.before(end);
            self.digests.retain(|offset, _| *offset < end);
        }
        self
    }

    /// The states for a later manifest of the same log. They still lack the digests of the batches since.
    pub fn followed_by(&self, mut table: ProducerTable, writer: OwnerEpoch) -> StoredProducers {
        assert!(
            !table.transactions.is_used() && table.unknown_below.is_none(),
            "the producer table must be complete and have no transaction state"
        );
        keep_latest(&mut table.producers, PRODUCERS_MAX, ProducerEntry::last_offset);
        table.foreign.edit(|batches| {
            keep_latest(batches, PRODUCERS_MAX * BATCHES_KEPT, |batch| batch.span.last_offset)
        });
        let digests =
            digestible(&table).filter_map(|offset| Some((offset, *self.digests.get(&offset)?))).collect();
        StoredProducers { table, writer, digests }
    }

    /// The offsets from `from` on of the batches that lack a digest. The latest come first, since their retry is the most likely.
    pub fn without_digest(&self, from: Offset) -> Vec<Offset> {
        let is_missing = |offset: &Offset| *offset >= from && !self.digests.contains_key(offset);
        let mut offsets: Vec<_> = digestible(&self.table).filter(is_missing).collect();
        offsets.sort_unstable();
        offsets.reverse();
        offsets
    }

    /// Records one of the [`Digests`](super::Digests) of a batch, unless the batch is transactional.
    pub fn add_digest(&mut self, header: &BatchHeader, digest: u32) {
        if !header.is_transactional() {
            self.digests.insert(header.base_offset, digest);
        }
    }

    /// Decides which producers of the committed manifest are valid in a cluster with this metadata. A cluster restored from a
    /// backup commits its original's manifests, and the original has already allocated the ids that the backup allocates next.
    pub fn trust(&self, store: &TierStore, owner: &TierOwner) -> Trust {
        let may_have_adopted = store.is_superseded || store.is_inherited || owner.has_yielded;
        if !may_have_adopted {
            Trust::All
        } else if self.writer != owner.epoch || (store.is_superseded && owner.has_yielded) {
            Trust::Nobody
        } else if store.is_superseded {
            Trust::NonTransactional
        } else {
            Trust::All
        }
    }

    /// The table for a log that continues the manifest.
    pub fn table(&self, trust: Trust) -> ProducerTable {
        let mut table = self.table.clone();
        if trust == Trust::All {
            return table;
        }
        for (id, entry) in std::mem::take(&mut table.producers) {
            let has_digest =
                entry.batches.back().is_some_and(|last| self.digests.contains_key(&last.first_offset));
            if trust == Trust::NonTransactional && has_digest {
                table.producers.insert(id, entry);
                continue;
            }
            for span in entry.batches {
                let Some(&digest) = self.digests.get(&span.first_offset) else { continue };
                let batch = ForeignBatch { span, digest, appended_at: entry.appended_at };
                table.foreign.insert((id, entry.epoch, span.first_sequence), batch);
            }
        }
        table
    }

    /// The states for a restored partition, whose batches are all foreign. That also holds within one cluster, since a producer
    /// may begin its sequences again in a topic that was deleted.
    pub fn restored(&self, now: Millis, ttl_ms: i64) -> StoredProducers {
        let mut table = self.table(Trust::Nobody);
        table.expire(now, ttl_ms);
        self.followed_by(table, OwnerEpoch::default())
    }

    /// Encodes the states as tagged fields. The manifest's checksum covers them.
    pub fn encode(&self) -> Bytes {
        let fields = StoredFields {
            table: self.table.encode().to_vec(),
            writer_number: self.writer.number,
            writer_nonce: self.writer.nonce,
            digest_offsets: self.digests.keys().map(|offset| offset.0).collect(),
            digests: self.digests.values().copied().collect(),
        };
        fields.encode_to_vec().into()
    }

    /// Decodes what [`StoredProducers::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<StoredProducers, SnapshotError> {
        let fields = StoredFields::decode(bytes)?;
        let table = ProducerTable::decode(&fields.table)?;
        if table.transactions.is_used() || table.unknown_below.is_some() || table.end < Offset::ZERO {
            return Err(SnapshotError::Inconsistent("its states do not belong to a manifest"));
        }
        if fields.digest_offsets.len() != fields.digests.len() {
            return Err(SnapshotError::Inconsistent("a digest has no offset"));
        }
        if table.producers.values().flat_map(|entry| &entry.batches).any(|span| span.last_offset >= table.end)
        {
            return Err(SnapshotError::Inconsistent("a batch lies beyond the manifest's end"));
        }

        let writer = OwnerEpoch::new(fields.writer_number, fields.writer_nonce);
        let digests = fields.digest_offsets.into_iter().map(Offset).zip(fields.digests).collect();
        Ok(StoredProducers { table, writer, digests })
    }
}

/// The first offsets of the table's batches, except for producers that are known to be transactional.
fn digestible(table: &ProducerTable) -> impl Iterator<Item = Offset> {
    let entries = table.producers.values().filter(|entry| entry.last_marker.is_none());
    entries.flat_map(|entry| &entry.batches).map(|span| span.first_offset)
}

/// Keeps the `most` values with the highest offsets.
fn keep_latest<K: Ord, V>(all: &mut BTreeMap<K, V>, most: usize, offset_of: impl Fn(&V) -> Offset) {
    if all.len() <= most {
        return;
    }
    let mut offsets: Vec<_> = all.values().map(&offset_of).collect();
    offsets.sort_unstable();
    let last_dropped = offsets[offsets.len() - most - 1];
    all.retain(|_, value| offset_of(value) > last_dropped);
}
