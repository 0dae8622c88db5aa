//! Reads one partition for a Fetch: checks the client's epoch and offset against the published view, and locates the file
//! range to send. The partition's task is not involved.

use norn_core::replica::{check_epoch, Bounds, FetchAt};
use norn_env::disk::File;
use norn_log::{FilePosition, ReadError};
use norn_protocol::{
    fetch::{FetchedPartition, Part},
    types::{Offset, PartitionIndex},
    ErrorCode,
};

use super::{
    gaps::{in_file, read_over_gaps, Batches, Extent},
    isolation,
    subscription::{PartitionKey, PartitionRequest},
};
use crate::{
    api::{new_leader::new_leader, Replicas},
    partition::{Partition, View},
};

/// A partition's response without records.
pub(super) fn without_records(index: i32, view: &View) -> FetchedPartition<File> {
    FetchedPartition {
        error: None,
        high_watermark: view.high_watermark,
        last_stable_offset: view.last_stable,
        log_start: view.log_start,
        ..FetchedPartition::failed(PartitionIndex(index), ErrorCode::UnknownServerError)
    }
}

/// Reads at most `bytes_left`. With `at_least_one_batch`, the first batch is returned even if it is larger (KIP-74). Also returns how
/// many bytes the partition has for the client in total.
pub(super) async fn read(
    replicas: &Replicas,
    partition: &Partition,
    view: &View,
    key: &PartitionKey,
    request: PartitionRequest,
    bytes_left: u64,
    at_least_one_batch: bool,
) -> (FetchedPartition<File>, u64) {
    let index = PartitionIndex(key.index);
    let is_follower = request.reads_followers
        && view.reads.following.is_some_and(|it| check_epoch(it.epoch, request.leader_epoch).is_ok());
    // A client may reset its position upon OFFSET_OUT_OF_RANGE, which the leader alone may cause.
    let out_of_range = if is_follower { ErrorCode::OffsetNotAvailable } else { ErrorCode::OffsetOutOfRange };
    let refusal = view.unavailable.or_else(|| check_epoch(view.epoch, request.leader_epoch).err());
    if let Some(error) = refusal.filter(|_| !is_follower) {
        let current_leader = new_leader(&replicas.controller, error, (key.name.as_deref(), key.id), index);
        return (FetchedPartition { current_leader, ..FetchedPartition::failed(index, error) }, 0);
    }
    let aborted = request.reads_committed.then(Vec::new);
    let empty = FetchedPartition { aborted, ..without_records(key.index, view) };
    let failed = |error| (FetchedPartition { error: Some(error), ..without_records(key.index, view) }, 0);
    let end = match isolation::readable_end(partition, view, request) {
        Ok(end) => end,
        Err(error) => return failed(error),
    };
    let bounds = Bounds { start: view.log_start, high_watermark: end, end: view.log_end };
    let max = bytes_left.min(request.max_bytes);
    match bounds.fetch_at(request.offset) {
        FetchAt::OutOfRange => return failed(out_of_range),
        FetchAt::Waits => return (empty, 0),
        FetchAt::Readable if max == 0 && !at_least_one_batch => return (empty, 0),
        FetchAt::Readable => {}
    }
    let error = match records(partition, view, request, end, max, at_least_one_batch).await {
        Ok((found, limit)) => {
            let (records, from) = found.map_or((vec![], request.offset), |(part, from)| (vec![part], from));
            let aborted = request.reads_committed.then(|| isolation::aborted(view, from, &records, end));
            let read = FetchedPartition { records, aborted, ..empty };
            let available = available_bytes(&read, limit, request);
            return (read, available);
        }
        Err(ReadError::OutOfRange { .. }) => out_of_range,
        // The partition has another leader.
        Err(ReadError::Truncated) => ErrorCode::NotLeaderOrFollower,
        Err(cause @ ReadError::Corrupt { first, .. }) => {
            replicas.metrics.corrupt_batch();
            partition.log_read_error(&cause);
            view.corrupt_code(first)
        }
        Err(cause @ ReadError::Io { .. }) => {
            partition.log_read_error(&cause);
            ErrorCode::KafkaStorageError
        }
    };
    failed(error)
}

/// The first batches of the request below `end`, and the position of that.
async fn records(
    partition: &Partition,
    view: &View,
    request: PartitionRequest,
    end: Offset,
    max_bytes: u64,
    at_least_one_batch: bool,
) -> Result<(Option<Batches>, FilePosition), ReadError> {
    let (offset, limit) = (request.offset, isolation::limit(view, end).await?);
    let found = if request.reads_batches && view.log.has_empty_batches(offset) {
        // Boxed, so that the futures of all other reads stay small.
        Box::pin(read_over_gaps(&view.log, offset, Extent { end, limit, max_bytes, at_least_one_batch }))
            .await?
    } else {
        view.log.locate(offset, max_bytes, limit, at_least_one_batch).await?.map(in_file)
    };
    if let Some((_, from)) = &found {
        partition.verify_if_refetched(&view.log, *from).await?;
    }
    Ok((found, limit))
}

/// How many bytes the partition has for the client, as Kafka counts them towards `min_bytes`: from the start of the read
/// range up to the reader's `limit`, at most the partition's `max_bytes`. The last batch need not fit. In a segment before
/// that of the limit, the number counts as unlimited.
fn available_bytes(read: &FetchedPartition<File>, limit: FilePosition, request: PartitionRequest) -> u64 {
    match read.records.first() {
        Some(_) if request.offset < limit.segment => u64::MAX,
        Some(Part::File { pos, len, .. }) => limit.byte.saturating_sub(*pos).min(request.max_bytes).max(*len),
        Some(Part::Bytes(batches)) => batches.len() as u64,
        None => 0,
    }
}

/// The bytes of records that are in memory.
pub(super) fn copied_bytes(read: &FetchedPartition<File>) -> u64 {
    read.records.iter().filter(|part| matches!(part, Part::Bytes(_))).map(Part::len).sum()
}

pub(super) fn record_bytes(read: &FetchedPartition<File>) -> u64 {
    read.records.iter().map(Part::len).sum()
}
