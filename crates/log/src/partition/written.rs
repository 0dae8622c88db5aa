//! The batches that an append has written, so that the log's owner can forward them without reading them back.

use bytes::Bytes;
use norn_env::disk::File;
use norn_protocol::batch::BatchHeader;
use norn_protocol::types::{LeaderEpoch, Offset};

/// Consecutive batches of one append.
#[derive(Clone, Debug)]
pub enum Appended {
    /// The tail of the segment's file has these bytes, and its budget counts them.
    InTail {
        start: Offset,
        end: Offset,
        epoch: LeaderEpoch,
        bytes: Bytes,
    },
    Written(Vec<WrittenBatch>),
}

/// A batch as it is in the log.
#[derive(Clone, Debug)]
pub struct WrittenBatch {
    /// The batch's offsets, epoch and length.
    pub header: BatchHeader,
    /// The encoded header, and the rest.
    pub bytes: [Bytes; 2],
    pub file: File,
    /// The batch's first byte in the file.
    pub position: u64,
}

/// The batches of one write at `position`. `bytes` has two pieces for each.
pub(super) fn from_write(
    file: &File,
    mut position: u64,
    headers: &[BatchHeader],
    bytes: &[Bytes],
) -> Vec<WrittenBatch> {
    let batches = headers.iter().zip(bytes.as_chunks::<2>().0).map(|(header, bytes)| {
        let batch = WrittenBatch { header: *header, bytes: bytes.clone(), file: file.clone(), position };
        position += header.total_len() as u64;
        batch
    });
    batches.collect()
}
