//! What `read_committed` changes in the read of a partition: it ends at the last stable offset, and names the aborted
//! transactions among its records, which the consumer skips.

use norn_env::disk::File;
use norn_log::{FilePosition, ReadError};
use norn_protocol::{
    batch::BatchIter,
    fetch::Part,
    types::{Offset, ProducerId},
    ErrorCode,
};

use super::subscription::PartitionRequest;
use crate::partition::{Partition, View};

/// The offset up to which the request may read.
pub(super) fn readable_end(
    partition: &Partition,
    view: &View,
    request: PartitionRequest,
) -> Result<Offset, ErrorCode> {
    if !request.reads_committed {
        return Ok(view.high_watermark);
    }
    let end = partition.committed_end(view, request.offset)?;
    // Upon an empty response, librdkafka would tell its application that it has read everything.
    if view.is_stable_lowered && (view.last_stable..view.high_watermark).contains(&request.offset) {
        Err(ErrorCode::KafkaStorageError)
    } else {
        Ok(end)
    }
}

/// The position of `end` in the log's files, for a read that begins at `from`.
pub(super) async fn limit(view: &View, from: Offset, end: Offset) -> Result<FilePosition, ReadError> {
    let committed = view.committed_limit(from).await?;
    if end >= view.high_watermark {
        return Ok(committed);
    }
    norn_env::sometimes!("fetch held back by an open transaction");
    Ok(view.log.position_of(end).await?.min(committed))
}

/// The aborted transactions among `records`, which were read at `offset` and lie below `end`. May name some after them.
pub(super) fn aborted(
    view: &View,
    offset: Offset,
    records: &[Part<File>],
    end: Offset,
) -> Vec<(ProducerId, Offset)> {
    if view.aborted.is_empty() {
        return vec![];
    }

    let next = match records.last() {
        None => return vec![],
        Some(Part::File { pos, len, .. }) => view.log.offset_above(offset, pos + len),
        Some(Part::Bytes(batches)) => {
            BatchIter::new(batches).map_while(Result::ok).last().map_or(end, |(last, _)| last.next_offset())
        }
    };
    let overlapping = view.aborted.overlapping(offset, next.min(end));
    let mut aborted: Vec<_> = overlapping.map(|aborted| (aborted.producer_id, aborted.first)).collect();
    if !aborted.is_empty() {
        norn_env::sometimes!("aborted transactions in a fetch");
    }
    // Not all clients sort them.
    aborted.sort_by_key(|(_, first)| *first);
    aborted
}
