//! The parts of objects that the cache holds, and their verification. Only verified data enters the cache.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use norn_core::{
    producer::{Aborted, AbortedTransaction},
    tier::{Chunk, Footer, FormatError},
};
use norn_protocol::{batch::BatchIter, types::Offset};

use super::{
    catalog::{Catalog, Place},
    error::LoadError,
    memory::Charge,
};

/// The memory overhead of an entry, and the memory of each aborted transaction.
pub(super) const ENTRY_BYTES: u64 = 512;
const TRANSACTION_BYTES: u64 = 32;
/// A slice keeps its whole chunk in memory, so a part below this fraction of it is copied.
const SLICED_FRACTION_MIN: usize = 8;

/// An object with records, without its batches.
pub(super) struct Object {
    pub place: Place,
    /// The chunks that overlap the place's offsets, each with its aborted transactions. A short [`Aborted`] would take far more
    /// memory than is charged for the footer.
    pub chunks: Vec<(Chunk, Box<[AbortedTransaction]>)>,
}

impl Object {
    fn decode(footer: &[u8], place: &Place) -> Result<Object, FormatError> {
        let chunks = Footer::decode(footer, &place.entry)?.chunks;
        let lists = Footer::aborted_by_chunk(footer, &place.entry)?;
        let readable = chunks.into_iter().zip(lists).filter(|(chunk, _)| !place.offsets_of(chunk).is_empty());
        let chunks = readable
            .map(|(chunk, own)| (chunk, own.overlapping(chunk.first, chunk.next).copied().collect()))
            .collect();
        Ok(Object { place: place.clone(), chunks })
    }
}

/// A verified chunk.
pub struct Records {
    /// The chunk's description. Its offsets and timestamp describe `batches`, which may be only part of the stored chunk.
    pub chunk: Chunk,
    pub batches: Bytes,
    /// The aborted transactions that overlap the chunk. They are evicted with it, so no reader gets one without the other.
    pub aborted: Aborted,
}

impl Records {
    /// Verifies a chunk, and keeps the batches that may be read from its place.
    fn verified(
        chunk: Chunk,
        transactions: &[AbortedTransaction],
        batches: Bytes,
        place: &Place,
    ) -> Result<Records, LoadError> {
        chunk.verify(&batches).map_err(|cause| LoadError::invalid(place.name(), cause, &batches))?;
        let mut aborted = Aborted::default();
        for transaction in transactions {
            aborted.add(*transaction);
        }
        let records = Records { chunk, batches, aborted }.within(place.offsets_of(&chunk));
        let own =
            records.filter(|records| records.chunk.max_timestamp <= place.newest_ms.unwrap_or(i64::MAX));
        own.ok_or_else(|| LoadError::Foreign(place.name()))
    }

    /// Returns the batches within these offsets, or `None` if a batch extends beyond them.
    fn within(self, offsets: Range<Offset>) -> Option<Records> {
        if offsets == (self.chunk.first..self.chunk.next) {
            return Some(self);
        }
        let mut chunk = Chunk { first: offsets.start, next: offsets.start, max_timestamp: -1, ..self.chunk };
        let mut skipped = 0;
        let mut len = 0;
        for (header, batch) in BatchIter::new(&self.batches).map_while(Result::ok) {
            if header.next_offset() <= offsets.start {
                skipped += batch.len();
            } else if header.base_offset < offsets.end {
                len += batch.len();
                chunk.next = header.next_offset();
                chunk.max_timestamp = chunk.max_timestamp.max(header.records_max_timestamp());
            }
        }
        let batches = self.batches.slice(skipped..skipped + len);
        (chunk.next == offsets.end).then_some(Records { chunk, batches, aborted: self.aborted })
    }

    /// Some of the batches, for a response.
    pub fn part(&self, range: Range<usize>) -> Bytes {
        if range.len() * SLICED_FRACTION_MIN < self.chunk.len as usize {
            Bytes::copy_from_slice(&self.batches[range])
        } else {
            self.batches.slice(range)
        }
    }
}

/// The content of an entry.
#[derive(Clone)]
pub(super) enum Value {
    Manifest(Arc<Catalog>),
    Footer(Arc<Object>),
    /// One chunk, or all chunks of a small object. Any offsets below `next` that they lack are lost.
    Chunks {
        chunks: Arc<[Arc<Records>]>,
        next: Offset,
    },
}

/// A cached value with its memory charge.
pub(super) type Cached = (Value, Arc<Charge>);

/// The part of an object that one entry is made of.
pub(super) enum Piece {
    Footer,
    Chunk(Chunk, Box<[AbortedTransaction]>),
    /// The chunks and the footer of an object that does not exceed the maximum chunk size.
    Whole,
}

impl Piece {
    /// The piece's bytes in the object.
    pub fn range(&self, place: &Place) -> Range<u64> {
        match self {
            Piece::Footer => place.entry.footer_range(),
            Piece::Chunk(chunk, _) => chunk.range(),
            Piece::Whole => 0..place.entry.object_bytes(),
        }
    }

    pub fn memory(&self, place: &Place) -> u64 {
        let footer_bytes = u64::from(place.entry.footer_bytes);
        let content = match self {
            Piece::Footer => footer_bytes,
            Piece::Chunk(chunk, aborted) => u64::from(chunk.len) + aborted.len() as u64 * TRANSACTION_BYTES,
            // The footer stays in the same allocation, beside its decoded form.
            Piece::Whole => place.entry.object_bytes() + footer_bytes,
        };
        ENTRY_BYTES + content
    }

    /// Verifies and decodes the bytes that the store returned for [`Self::range`].
    pub fn decode(self, place: &Place, bytes: Bytes, charge: Charge) -> Result<Cached, LoadError> {
        let charge = Arc::new(charge);
        let bytes = charge.clone().attach(bytes);
        let invalid = |cause| LoadError::invalid(place.name(), cause, &bytes);
        let value = match self {
            Piece::Footer => Value::Footer(Arc::new(Object::decode(&bytes, place).map_err(invalid)?)),
            Piece::Chunk(chunk, aborted) => {
                let records = Records::verified(chunk, &aborted, bytes.clone(), place)?;
                let next = records.chunk.next;
                Value::Chunks { chunks: vec![Arc::new(records)].into(), next }
            }
            Piece::Whole => {
                // A valid footer places all chunks before itself.
                let footer = bytes.get(place.entry.bytes as usize..).unwrap_or_default();
                let object = Object::decode(footer, place).map_err(invalid)?;
                let mut chunks = vec![];
                for (chunk, aborted) in object.chunks {
                    let batches = bytes.slice(chunk.position as usize..chunk.range().end as usize);
                    chunks.push(Arc::new(Records::verified(chunk, &aborted, batches, place)?));
                }
                Value::Chunks { chunks: chunks.into(), next: place.offsets.end }
            }
        };
        Ok((value, charge))
    }
}

#[cfg(test)]
mod tests {
    use norn_core::{
        metadata::Tier,
        tier::{Manifest, ObjectBuilder, ObjectId, Prefix},
    };
    use norn_protocol::{
        batch::{BatchOptions, Record, build_batch},
        types::{ProducerId, TopicId},
    };
    use prometheus_client::metrics::gauge::Gauge;

    use super::*;
    use crate::remote::memory::Memory;

    /// Loads an object with four batches of two records, whose timestamps are their base offsets. A transaction from
    /// offset 2 to 5 is aborted.
    fn load_chunks(
        offsets: Range<i64>,
        newest_ms: i64,
        chunk_bytes: u64,
    ) -> Result<Arc<[Arc<Records>]>, LoadError> {
        let mut builder = ObjectBuilder::new(Offset::ZERO, chunk_bytes);
        for timestamp in [0, 2, 4, 6] {
            let record = Record { timestamp, ..Record::default() };
            let options = BatchOptions { base_offset: builder.next(), ..BatchOptions::default() };
            builder.push(build_batch(&[record.clone(), record], options).unwrap()).unwrap();
        }
        let mut aborted = Aborted::default();
        aborted.add(AbortedTransaction {
            producer_id: ProducerId(1),
            first: Offset(2),
            marker: Offset(5),
            last_stable: Offset(6),
        });
        let built = builder.finish(ObjectId::default(), &aborted);
        let prefix = Prefix { cluster: "a".into(), topic_id: TopicId::NONE, partition: 0 };
        let mut manifest = Manifest::new(prefix, Offset::ZERO);
        manifest.add(built.entry, &built.epochs);

        let tier = Tier::of(&manifest);
        let mut place = Catalog::committed(manifest, &tier).place_at(Offset::ZERO).unwrap();
        place.offsets = Offset(offsets.start)..Offset(offsets.end);
        place.newest_ms = Some(newest_ms);
        let charge = Memory::new(0, Gauge::default()).charge(0);
        let (value, _) = Piece::Whole.decode(&place, built.parts.concat().into(), charge)?;
        let Value::Chunks { chunks, .. } = value else { panic!("a whole object has chunks") };
        Ok(chunks)
    }

    /// The base offsets of the loaded batches.
    fn load(offsets: Range<i64>, newest_ms: i64, chunk_bytes: u64) -> Result<Vec<i64>, LoadError> {
        let chunks = load_chunks(offsets, newest_ms, chunk_bytes)?;
        let batches = chunks.iter().flat_map(|records| BatchIter::new(&records.batches));
        Ok(batches.map(|batch| batch.unwrap().0.base_offset.0).collect())
    }

    #[test]
    fn only_the_batches_of_the_place_enter_the_cache() {
        for chunk_bytes in [1, 200, 1000] {
            assert_eq!(load(0..8, 6, chunk_bytes).unwrap(), [0, 2, 4, 6]);
            assert_eq!(load(3..6, 4, chunk_bytes).unwrap(), [2, 4]);
        }
    }

    #[test]
    fn each_chunk_has_the_aborted_transactions_that_overlap_it() {
        let chunks = load_chunks(0..8, 6, 1).unwrap();
        let counts: Vec<_> = chunks.iter().map(|records| records.aborted.len()).collect();
        assert_eq!(counts, [0, 1, 1, 0]);
    }

    #[test]
    fn a_later_timestamp_or_a_batch_across_the_end_reveals_another_log() {
        assert!(matches!(load(2..6, 3, 1000), Err(LoadError::Foreign(_))));
        assert!(matches!(load(2..5, 4, 1000), Err(LoadError::Foreign(_))));
    }
}
