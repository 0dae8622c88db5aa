//! The footer of an object with records: where its chunks are, and which of its transactions are aborted.
//!
//! Version 1 has one list of aborted transactions. Version 2 has one for each chunk, and is written only for a merged object whose
//! sources disagree.

use std::{collections::BTreeMap, ops::Range};

use bytes::{Buf, BufMut, Bytes};
use norn_protocol::{
    batch::BatchIter,
    types::{Offset, ProducerId},
};

use super::{
    envelope::{
        FormatError, get_id, get_list, get_offset, open_up_to, put_id, put_list, require, seal, seal_as,
    },
    manifest::ObjectEntry,
    name::ObjectId,
};
use crate::producer::{Aborted, AbortedTransaction};

const MAGIC: &[u8; 4] = b"NRNF";
const VERSION_BY_CHUNK: u16 = 2;

/// Adjacent batches that are loaded and verified together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The chunk's first batch contains this offset, and may begin below it.
    pub first: Offset,
    pub next: Offset,
    pub position: u64,
    pub len: u32,
    /// The largest timestamp in Unix ms; -1 if no record has one.
    pub max_timestamp: i64,
    /// The chunk's CRC. Unlike the CRCs of its batches, it also covers their offsets and leader epochs.
    pub crc: u32,
}

impl Chunk {
    /// The chunk's bytes in the object.
    pub fn range(&self) -> Range<u64> {
        self.position..self.position + u64::from(self.len)
    }

    /// Checks that `bytes` are this chunk: whole batches with its offsets, and no gap between them.
    pub fn verify(&self, bytes: &[u8]) -> Result<(), FormatError> {
        if bytes.len() != self.len as usize || crc32c::crc32c(bytes) != self.crc {
            return Err(FormatError::Checksum);
        }
        let mut next = self.first;
        for batch in BatchIter::new(bytes) {
            let (header, _) = batch.map_err(|_| FormatError::Invalid("batch"))?;
            let contains_first =
                next == self.first && (header.base_offset..header.next_offset()).contains(&next);
            require(header.base_offset == next || contains_first, "offset of a batch")?;
            next = header.next_offset();
        }
        require(next == self.next, "end of a chunk")
    }
}

/// The index at the end of an object: its chunks and its aborted transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Footer {
    /// The chunks in the order of their offsets. An offset of the object that no chunk has is lost.
    pub chunks: Vec<Chunk>,
    /// The aborted transactions that overlap the object, even if their markers are in a later object. The chunks of a merged
    /// object may disagree about them, so readers of records need [`Footer::aborted_by_chunk`].
    pub aborted: Aborted,
}

impl Footer {
    /// The index of the chunk with `offset`. `None` if that is lost.
    pub fn chunk_at(&self, offset: Offset) -> Option<usize> {
        let index = self.chunks.partition_point(|chunk| chunk.next <= offset);
        self.chunks.get(index).filter(|chunk| chunk.first <= offset).map(|_| index)
    }

    /// The offsets that no replica had when the object was written.
    pub fn lost(&self, entry: &ObjectEntry) -> Vec<Range<Offset>> {
        let starts = [entry.first].into_iter().chain(self.chunks.iter().map(|chunk| chunk.next));
        let ends = self.chunks.iter().map(|chunk| chunk.first).chain([entry.next]);
        starts.zip(ends).map(|(start, end)| start..end).filter(|gap| !gap.is_empty()).collect()
    }

    /// Encodes version 1.
    pub fn encode(&self, id: ObjectId) -> Bytes {
        seal(MAGIC, |out| {
            put_id(out, id);
            put_list(out, self.chunks.iter(), put_chunk);
            put_list(out, self.aborted.iter(), put_transaction);
        })
    }

    /// Encodes the lowest version in which each chunk has exactly its list of aborted transactions.
    pub(super) fn encode_by_chunk(
        id: ObjectId,
        chunks: Vec<Chunk>,
        lists: &[Vec<AbortedTransaction>],
    ) -> Bytes {
        assert_eq!(chunks.len(), lists.len(), "each chunk has a list of aborted transactions");
        let footer = Footer { chunks, aborted: united(lists.iter().flatten()) };
        let is_one_list_enough = footer.chunks.iter().zip(lists).all(|(chunk, own)| {
            let common = footer.aborted.overlapping(chunk.first, chunk.next);
            common.map(identity).eq(own.iter().map(identity))
        });
        if is_one_list_enough {
            return footer.encode(id);
        }
        seal_as(MAGIC, VERSION_BY_CHUNK, |out| {
            put_id(out, id);
            put_list(out, footer.chunks.iter(), put_chunk);
            for own in lists {
                put_list(out, united(own.iter()).iter(), put_transaction);
            }
        })
    }

    /// Fails unless the bytes are the footer of the object that `entry` describes.
    pub fn decode(bytes: &[u8], entry: &ObjectEntry) -> Result<Footer, FormatError> {
        let (chunks, lists) = get_fields(bytes, entry)?;
        let aborted = match lists {
            Lists::Common(aborted) => aborted,
            Lists::ByChunk(lists) => united(lists.iter().flat_map(|own| own.iter())),
        };
        Ok(Footer { chunks, aborted })
    }

    /// The aborted transactions of each chunk, from the same bytes as [`Footer::decode`].
    pub fn aborted_by_chunk(bytes: &[u8], entry: &ObjectEntry) -> Result<Vec<Aborted>, FormatError> {
        let (chunks, lists) = get_fields(bytes, entry)?;
        Ok(match lists {
            Lists::Common(aborted) => chunks.iter().map(|chunk| within(&aborted, chunk)).collect(),
            Lists::ByChunk(lists) => lists,
        })
    }
}

/// The fields of a transaction that readers see. Its last stable offset only shortens searches.
pub(super) fn identity(transaction: &AbortedTransaction) -> (ProducerId, Range<Offset>) {
    (transaction.producer_id, transaction.first..transaction.marker)
}

fn within(aborted: &Aborted, chunk: &Chunk) -> Aborted {
    let mut own = Aborted::default();
    for transaction in aborted.overlapping(chunk.first, chunk.next) {
        own.add(*transaction);
    }
    own
}

/// Merges the transactions into one entry per marker. They may come from different logs, so their last stable offsets are
/// recomputed.
fn united<'a>(transactions: impl Iterator<Item = &'a AbortedTransaction>) -> Aborted {
    let mut by_marker: BTreeMap<_, _> = transactions.map(|txn| (txn.marker, *txn)).collect();
    let mut lowest_first = Offset(i64::MAX);
    for transaction in by_marker.values_mut().rev() {
        transaction.last_stable = lowest_first.min(transaction.marker.plus(1));
        lowest_first = lowest_first.min(transaction.first);
    }

    let mut aborted = Aborted::default();
    for transaction in by_marker.into_values() {
        aborted.add(transaction);
    }
    aborted
}

/// The aborted transactions as a footer stores them.
enum Lists {
    Common(Aborted),
    ByChunk(Vec<Aborted>),
}

fn get_fields(bytes: &[u8], entry: &ObjectEntry) -> Result<(Vec<Chunk>, Lists), FormatError> {
    let (version, mut fields) = open_up_to(MAGIC, VERSION_BY_CHUNK, bytes)?;
    require(get_id(&mut fields)? == entry.id, "id")?;
    let chunks = get_chunks(&mut fields, entry)?;
    let lists = if version == VERSION_BY_CHUNK {
        Lists::ByChunk(chunks.iter().map(|_| get_aborted(&mut fields)).collect::<Result<_, _>>()?)
    } else {
        Lists::Common(get_aborted(&mut fields)?)
    };
    require(fields.is_empty(), "end")?;
    Ok((chunks, lists))
}

fn put_chunk(out: &mut Vec<u8>, chunk: &Chunk) {
    out.put_i64(chunk.first.0);
    out.put_i64(chunk.next.0);
    out.put_u32(chunk.len);
    out.put_i64(chunk.max_timestamp);
    out.put_u32(chunk.crc);
}

fn get_chunks(fields: &mut &[u8], entry: &ObjectEntry) -> Result<Vec<Chunk>, FormatError> {
    let mut position = 0;
    let mut next = entry.first;
    let chunks = get_list(fields, |fields| {
        let chunk = Chunk {
            first: get_offset(fields)?,
            next: get_offset(fields)?,
            position,
            len: fields.try_get_u32()?,
            max_timestamp: fields.try_get_i64()?,
            crc: fields.try_get_u32()?,
        };
        require(next <= chunk.first && chunk.first < chunk.next && chunk.len > 0, "chunk")?;
        position = chunk.range().end;
        next = chunk.next;
        Ok(chunk)
    })?;
    require(position == entry.bytes && next <= entry.next, "last chunk")?;
    Ok(chunks)
}

fn put_transaction(out: &mut Vec<u8>, aborted: &AbortedTransaction) {
    for field in [aborted.producer_id.0, aborted.first.0, aborted.marker.0, aborted.last_stable.0] {
        out.put_i64(field);
    }
}

fn get_aborted(fields: &mut &[u8]) -> Result<Aborted, FormatError> {
    let mut aborted = Aborted::default();
    let mut marker = Offset::NONE;
    for _ in 0..fields.try_get_u32()? {
        let transaction = AbortedTransaction {
            producer_id: ProducerId(fields.try_get_i64()?),
            first: Offset(fields.try_get_i64()?),
            marker: get_offset(fields)?,
            last_stable: Offset(fields.try_get_i64()?),
        };
        require(marker < transaction.marker, "order of aborted transactions")?;
        marker = transaction.marker;
        aborted.add(transaction);
    }
    Ok(aborted)
}
