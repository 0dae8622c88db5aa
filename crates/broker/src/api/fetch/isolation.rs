//! Applies `read_committed` to a partition read: the read ends at the last stable offset, and lists the aborted transactions
//! among its records, which the consumer skips.

use norn_env::disk::File;
use norn_log::{FilePosition, ReadError};
use norn_partition::partition::{Partition, View};
use norn_protocol::{
    ErrorCode,
    batch::BatchIter,
    fetch::Part,
    types::{Offset, ProducerId},
};

use super::subscription::PartitionRequest;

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
    // Return an error, because after an empty response librdkafka would report the end of the partition to its application.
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

/// Returns the aborted transactions among `records`, which were read at `offset` and lie below `end`. The result may include
/// later transactions.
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
