//! Merges several objects into one, and finds the objects that have replaced a missing one.
//!
//! Objects can disagree about a transaction, since a restore or an unclean election may have lost its marker between them. So
//! each chunk keeps the aborted transactions of its source, and two chunks become one only if that makes no difference to
//! readers.

use std::{collections::BTreeSet, ops::Range};

use bytes::Bytes;
use norn_protocol::{
    batch::{Batch, EndMarker},
    types::Offset,
};

use super::{
    envelope::{FormatError, require},
    footer::{Chunk, Footer, identity},
    manifest::{EpochStart, Manifest, ObjectEntry},
    name::ObjectId,
    object::{BuiltObject, verify_object},
};
use crate::producer::{Aborted, AbortedTransaction};

/// Verifies whole adjacent objects, and makes one with exactly `offsets`. Their end must not lie within a batch.
///
/// Chunks are joined up to `chunk_bytes`, and never split.
pub fn merge_objects(
    sources: &[(ObjectEntry, Bytes)],
    offsets: Range<Offset>,
    id: ObjectId,
    chunk_bytes: u64,
) -> Result<BuiltObject, FormatError> {
    let entries: Vec<_> = sources.iter().map(|(entry, _)| *entry).collect();
    require(entries.is_sorted_by(|one, next| one.next == next.first), "order of objects")?;
    let has_start = entries.first().is_some_and(|first| first.first <= offsets.start);
    let has_end = entries.last().is_some_and(|last| offsets.end <= last.next);
    require(has_start && has_end && !offsets.is_empty(), "range of offsets")?;

    let mut merged = Merged { chunk_bytes: chunk_bytes.min(u32::MAX.into()), ..Merged::default() };
    for (entry, object) in sources {
        let footer = verify_object(object, entry)?;
        let lists = Footer::aborted_by_chunk(&object[entry.bytes as usize..], entry)?;
        for (chunk, aborted) in footer.chunks.iter().zip(&lists) {
            let kept = chunk.first.max(offsets.start)..chunk.next.min(offsets.end);
            if !kept.is_empty() {
                let bytes = object.slice(chunk.position as usize..chunk.range().end as usize);
                merged.add(Piece::new(&bytes, kept, aborted)?);
            }
        }
    }

    let bytes = merged.bytes();
    require(bytes <= u64::from(u32::MAX), "length")?;
    let Merged { mut parts, chunks, aborted, epochs, .. } = merged;
    let max_timestamp = chunks.iter().map(|chunk| chunk.max_timestamp).max().unwrap_or(-1);
    let footer = Footer::encode_by_chunk(id, chunks, &aborted);
    let entry = ObjectEntry {
        id,
        origin: 0,
        first: offsets.start,
        next: offsets.end,
        bytes,
        footer_bytes: footer.len() as u32,
        max_timestamp,
        copied_ms: overlapping(&entries, offsets).iter().map(|entry| entry.copied_ms).max().unwrap_or(0),
    };
    assert!(Footer::decode(&footer, &entry).is_ok(), "the footer of a merged object is valid");
    parts.push(footer);
    Ok(BuiltObject { parts, entry, epochs })
}

impl Manifest {
    /// The objects that now have the offsets of `missing`, which an older manifest lists. Empty if there are none, or if this
    /// manifest lists that object too.
    ///
    /// The replacements may have further offsets, with the records of another cluster. They lack the offsets that were deleted
    /// since.
    pub fn replacement_of(&self, missing: &ObjectEntry) -> &[ObjectEntry] {
        let found = overlapping(&self.objects, missing.first..missing.next);
        if found.iter().any(|object| object.id == missing.id) {
            return &[];
        }
        found
    }
}

/// The `sorted` objects with any of these offsets.
pub(super) fn overlapping(sorted: &[ObjectEntry], offsets: Range<Offset>) -> &[ObjectEntry] {
    let later = &sorted[sorted.partition_point(|object| object.next <= offsets.start)..];
    &later[..later.partition_point(|object| object.first < offsets.end)]
}

/// The part of a source's chunk that the merged object gets.
struct Piece {
    offsets: Range<Offset>,
    bytes: Bytes,
    /// At least one. The first may begin below the offsets.
    batches: Vec<Batch>,
    aborted: Vec<AbortedTransaction>,
}

impl Piece {
    fn new(chunk: &Bytes, offsets: Range<Offset>, aborted: &Aborted) -> Result<Piece, FormatError> {
        let mut batches = Batch::split_all(chunk.clone()).map_err(|_| FormatError::Invalid("batch"))?;
        batches.retain(|batch| batch.header.base_offset < offsets.end);
        let last_end = batches.last().map(|last| last.header.next_offset());
        require(last_end == Some(offsets.end), "end within a batch")?;

        let end: usize = batches.iter().map(|batch| batch.bytes.len()).sum();
        batches.retain(|batch| offsets.start < batch.header.next_offset());
        let len: usize = batches.iter().map(|batch| batch.bytes.len()).sum();
        let aborted = aborted.overlapping(offsets.start, offsets.end).copied().collect();
        Ok(Piece { offsets, bytes: chunk.slice(end - len..end), batches, aborted })
    }

    /// Whether each aborted transaction that ends here has its marker. A client skips a producer's records until it sees that marker,
    /// or until the response ends.
    fn has_its_markers(&self) -> bool {
        let abort = |batch: &Batch| {
            let marker =
                EndMarker::of_batch(&batch.header, &batch.bytes).filter(|marker| !marker.is_commit)?;
            Some((batch.header.last_offset(), marker.producer_id))
        };
        let markers: BTreeSet<_> = self.batches.iter().filter_map(abort).collect();
        let mut ended = self.aborted.iter().filter(|txn| txn.marker < self.offsets.end);
        ended.all(|txn| markers.contains(&(txn.marker, txn.producer_id)))
    }
}

/// The merged object so far.
#[derive(Default)]
struct Merged {
    chunk_bytes: u64,
    parts: Vec<Bytes>,
    chunks: Vec<Chunk>,
    /// The aborted transactions of each chunk, in the order of their markers.
    aborted: Vec<Vec<AbortedTransaction>>,
    epochs: Vec<EpochStart>,
    /// Whether the last chunk lacks the marker of an aborted transaction that ends in it.
    lacks_marker: bool,
}

impl Merged {
    fn bytes(&self) -> u64 {
        self.chunks.last().map_or(0, |chunk| chunk.range().end)
    }

    fn add(&mut self, piece: Piece) {
        let first = piece.offsets.start;
        if !self.may_join(&piece) {
            let position = self.bytes();
            self.chunks.push(Chunk { first, next: first, position, len: 0, max_timestamp: -1, crc: 0 });
            self.aborted.push(vec![]);
        }
        self.lacks_marker = !piece.has_its_markers();

        let chunk = self.chunks.last_mut().expect("there is a chunk for the piece");
        chunk.next = piece.offsets.end;
        chunk.len += piece.bytes.len() as u32;
        chunk.crc = crc32c::crc32c_append(chunk.crc, &piece.bytes);
        for Batch { header, .. } in &piece.batches {
            chunk.max_timestamp = chunk.max_timestamp.max(header.records_max_timestamp());
            if self.epochs.last().is_none_or(|last| last.epoch < header.leader_epoch) {
                self.epochs
                    .push(EpochStart { epoch: header.leader_epoch, start: header.base_offset.max(first) });
            }
        }

        // The piece lists the chunk's unfinished transactions again.
        let aborted = self.aborted.last_mut().expect("each chunk has a list of aborted transactions");
        let ended = aborted.partition_point(|txn| txn.marker < first);
        aborted.truncate(ended);
        aborted.extend(piece.aborted);
        self.parts.push(piece.bytes);
    }

    /// Whether the last chunk has space for the piece, and both say the same about the transactions between them.
    fn may_join(&self, piece: &Piece) -> bool {
        let (Some(chunk), Some(aborted)) = (self.chunks.last(), self.aborted.last()) else { return false };
        let boundary = chunk.next;
        let is_adjacent = piece.offsets.start == boundary && piece.batches[0].header.base_offset == boundary;
        let fits = u64::from(chunk.len) + piece.bytes.len() as u64 <= self.chunk_bytes;

        let unfinished = &aborted[aborted.partition_point(|txn| txn.marker < boundary)..];
        let continued = piece.aborted.iter().filter(|txn| txn.first < boundary);
        let agrees = unfinished.iter().map(identity).eq(continued.map(identity));
        is_adjacent && fits && agrees && !self.lacks_marker
    }
}

#[cfg(test)]
mod tests;
