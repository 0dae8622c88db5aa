//! An object with records: batches as they are in the log, and then a [`Footer`].

use bytes::Bytes;
use norn_protocol::{
    batch::{BatchHeader, BatchIter, verify_crc},
    types::Offset,
};

use super::{
    envelope::{FormatError, require},
    footer::{Chunk, Footer},
    manifest::{EpochStart, ObjectEntry},
    name::ObjectId,
};
use crate::producer::Aborted;

/// Collects the batches of one object, without copying them.
#[derive(Debug)]
pub struct ObjectBuilder {
    first: Offset,
    next: Offset,
    chunk_bytes: u64,
    parts: Vec<Bytes>,
    chunks: Vec<Chunk>,
    epochs: Vec<EpochStart>,
}

/// An object that is ready for its put, and what a manifest needs to know of it.
#[derive(Clone, Debug)]
pub struct BuiltObject {
    pub parts: Vec<Bytes>,
    pub entry: ObjectEntry,
    pub epochs: Vec<EpochStart>,
}

impl ObjectBuilder {
    /// Begins an object at offset `first`. Only a chunk with a single batch gets longer than `chunk_bytes`.
    pub fn new(first: Offset, chunk_bytes: u64) -> Self {
        let chunk_bytes = chunk_bytes.min(u32::MAX.into());
        ObjectBuilder { first, next: first, chunk_bytes, parts: vec![], chunks: vec![], epochs: vec![] }
    }

    /// The offset after those that the object has so far.
    pub fn next(&self) -> Offset {
        self.next
    }

    /// The bytes of its batches.
    pub fn bytes(&self) -> u64 {
        self.chunks.last().map_or(0, |chunk| chunk.range().end)
    }

    /// Whether it has no offsets, not even lost ones.
    pub fn is_empty(&self) -> bool {
        self.next == self.first
    }

    /// Adds whole batches, which the caller has verified. The first contains [`Self::next`]. An error changes nothing.
    pub fn push(&mut self, batches: Bytes) -> Result<(), FormatError> {
        // A log may start within a batch.
        let mut may_begin_earlier = self.chunks.last().is_none_or(|chunk| chunk.next < self.next);
        let mut next = self.next;
        for batch in BatchIter::new(&batches) {
            let (header, _) = batch.map_err(|_| FormatError::Invalid("batch"))?;
            let contains_next = (header.base_offset..header.next_offset()).contains(&next);
            require(header.base_offset == next || (may_begin_earlier && contains_next), "offset of a batch")?;
            next = header.next_offset();
            may_begin_earlier = false;
        }
        for (header, batch) in BatchIter::new(&batches).map_while(Result::ok) {
            self.add_batch(&header, batch);
        }
        self.parts.push(batches);
        Ok(())
    }

    fn add_batch(&mut self, header: &BatchHeader, batch: &[u8]) {
        let first = self.next;
        let position = self.bytes();
        let continues = |chunk: &Chunk| {
            chunk.next == first && u64::from(chunk.len) + batch.len() as u64 <= self.chunk_bytes
        };
        if !self.chunks.last().is_some_and(continues) {
            self.chunks.push(Chunk { first, next: first, position, len: 0, max_timestamp: -1, crc: 0 });
        }
        self.next = header.next_offset();

        let chunk = self.chunks.last_mut().expect("there is a chunk for the batch");
        chunk.next = self.next;
        chunk.len += batch.len() as u32;
        chunk.max_timestamp = chunk.max_timestamp.max(header.records_max_timestamp());
        chunk.crc = crc32c::crc32c_append(chunk.crc, batch);
        if self.epochs.last().is_none_or(|last| last.epoch < header.leader_epoch) {
            self.epochs.push(EpochStart { epoch: header.leader_epoch, start: first });
        }
    }

    /// Records that no replica has the offsets up to `next`.
    pub fn skip_lost(&mut self, next: Offset) {
        self.next = self.next.max(next);
    }

    /// Completes the object, which must end at or below the last stable offset. `aborted` has the partition's aborted
    /// transactions.
    pub fn finish(self, id: ObjectId, aborted: &Aborted) -> BuiltObject {
        let bytes = self.bytes();
        let ObjectBuilder { first, next, mut parts, chunks, epochs, .. } = self;
        let max_timestamp = chunks.iter().map(|chunk| chunk.max_timestamp).max().unwrap_or(-1);
        let mut footer = Footer { chunks, aborted: Aborted::default() };
        for transaction in aborted.overlapping(first, next) {
            footer.aborted.add(*transaction);
        }
        let footer = footer.encode(id);
        let footer_bytes = footer.len() as u32;
        parts.push(footer);
        let entry =
            ObjectEntry { id, origin: 0, first, next, bytes, footer_bytes, max_timestamp, copied_ms: 0 };
        BuiltObject { parts, entry, epochs }
    }
}

/// Checks the footer, the chunks and the batches of the object that `entry` describes.
pub fn verify_object(object: &[u8], entry: &ObjectEntry) -> Result<Footer, FormatError> {
    require(object.len() as u64 == entry.object_bytes(), "length")?;
    let (mut batches, footer) = object.split_at(entry.bytes as usize);
    let footer = Footer::decode(footer, entry)?;
    for chunk in &footer.chunks {
        let bytes = batches.split_off(..chunk.len as usize).ok_or(FormatError::Truncated)?;
        chunk.verify(bytes)?;
        for (_, batch) in BatchIter::new(bytes).map_while(Result::ok) {
            verify_crc(batch).map_err(|_| FormatError::Checksum)?;
        }
    }
    Ok(footer)
}
