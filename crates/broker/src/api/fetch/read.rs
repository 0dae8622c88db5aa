//! Reads one partition for a Fetch: checks the client's epoch and offset against the published view, and locates the file
//! range to send. The partition's task is not involved.

use norn_core::replica::{check_epoch, Bounds, FetchAt};
use norn_env::disk::File;
use norn_log::{FilePosition, ReadError};
use norn_protocol::{
    fetch::{FetchedPartition, Part},
    types::PartitionIndex,
    ErrorCode,
};

use super::subscription::{PartitionKey, PartitionRequest};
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

/// Reads at most `bytes_left`. With `at_least_one_batch`, the first batch is returned even if it is larger (KIP-74).
pub(super) async fn read(
    replicas: &Replicas,
    partition: &Partition,
    view: &View,
    key: &PartitionKey,
    request: PartitionRequest,
    bytes_left: u64,
    at_least_one_batch: bool,
) -> FetchedPartition<File> {
    let index = PartitionIndex(key.index);
    let is_follower = request.reads_followers
        && view.reads.following.is_some_and(|it| check_epoch(it.epoch, request.leader_epoch).is_ok());
    // A client may reset its position upon OFFSET_OUT_OF_RANGE, which the leader alone may cause.
    let out_of_range = if is_follower { ErrorCode::OffsetNotAvailable } else { ErrorCode::OffsetOutOfRange };
    let refusal = view.unavailable.or_else(|| check_epoch(view.epoch, request.leader_epoch).err());
    if let Some(error) = refusal.filter(|_| !is_follower) {
        let current_leader = new_leader(&replicas.controller, error, (key.name.as_deref(), key.id), index);
        return FetchedPartition { current_leader, ..FetchedPartition::failed(index, error) };
    }
    let bounds = Bounds { start: view.log_start, high_watermark: view.last_stable, end: view.log_end };
    let max = bytes_left.min(request.max_bytes);
    match bounds.fetch_at(request.offset) {
        FetchAt::OutOfRange => {
            return FetchedPartition { error: Some(out_of_range), ..without_records(key.index, view) };
        }
        FetchAt::Waits => return without_records(key.index, view),
        FetchAt::Readable if max == 0 && !at_least_one_batch => return without_records(key.index, view),
        FetchAt::Readable => {}
    }
    let located = match view.log.locate(request.offset, max, view.high_watermark_at, at_least_one_batch).await
    {
        Ok(Some(range)) => {
            partition.verify_if_refetched(&view.log, request.offset).await.map(|()| Some(range))
        }
        other => other,
    };
    let error = match located {
        Ok(Some(range)) => {
            let records = vec![Part::File { file: range.file, pos: range.pos, len: range.len }];
            return FetchedPartition { records, ..without_records(key.index, view) };
        }
        Ok(None) => return without_records(key.index, view),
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
    FetchedPartition { error: Some(error), ..without_records(key.index, view) }
}

/// How many bytes the partition has for the client, as Kafka counts them towards `min_bytes`: from the start of the read
/// range up to the high watermark, at most the partition's `max_bytes`. The last batch need not fit. In a segment before
/// that of the high watermark, the number counts as unlimited.
pub(super) fn available_bytes(
    read: &FetchedPartition<File>,
    limit: FilePosition,
    request: PartitionRequest,
) -> u64 {
    match read.records.first() {
        Some(Part::File { .. }) if request.offset < limit.segment => u64::MAX,
        Some(Part::File { pos, len, .. }) => limit.byte.saturating_sub(*pos).min(request.max_bytes).max(*len),
        _ => 0,
    }
}

pub(super) fn record_bytes(read: &FetchedPartition<File>) -> u64 {
    read.records.iter().map(Part::len).sum()
}
