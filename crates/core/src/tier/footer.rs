//! The footer of an object with records: where its chunks are, and which of its transactions are aborted.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use norn_protocol::{
    batch::BatchIter,
    types::{Offset, ProducerId},
};

use super::{
    envelope::{get_id, get_list, get_offset, open, put_id, put_list, require, seal, FormatError},
    manifest::ObjectEntry,
    name::ObjectId,
};
use crate::producer::{Aborted, AbortedTransaction};

const MAGIC: &[u8; 4] = b"NRNF";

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
    /// The aborted transactions that overlap the object, even if their markers are in a later object.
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

    pub fn encode(&self, id: ObjectId) -> Bytes {
        seal(MAGIC, |out| {
            put_id(out, id);
            put_list(out, self.chunks.iter(), |out, chunk| {
                out.put_i64(chunk.first.0);
                out.put_i64(chunk.next.0);
                out.put_u32(chunk.len);
                out.put_i64(chunk.max_timestamp);
                out.put_u32(chunk.crc);
            });
            put_list(out, self.aborted.iter(), |out, aborted| {
                for field in [aborted.producer_id.0, aborted.first.0, aborted.marker.0, aborted.last_stable.0]
                {
                    out.put_i64(field);
                }
            });
        })
    }

    /// Fails unless the bytes are the footer of the object that `entry` describes.
    pub fn decode(bytes: &[u8], entry: &ObjectEntry) -> Result<Footer, FormatError> {
        let fields = &mut open(MAGIC, bytes)?;
        require(get_id(fields)? == entry.id, "id")?;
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
        require(fields.is_empty(), "end").map(|()| Footer { chunks, aborted })
    }
}
