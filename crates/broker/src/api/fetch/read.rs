//! Reads one partition for a Fetch: checks the client's epoch and offset against the published view, and locates the file range
//! to send. The read does not go through the partition's task.

use norn_core::replica::{Bounds, FetchAt, check_epoch};
use norn_env::disk::File;
use norn_log::{FilePosition, ReadError};
use norn_partition::{
    partition::{Partition, View},
    remote::{RemoteLog, is_remote},
};
use norn_protocol::{
    ErrorCode,
    fetch::{FetchedPartition, Part},
    types::{Offset, PartitionIndex},
};

use super::{
    gaps::{Batches, GapReader, in_file},
    isolation,
    subscription::{PartitionKey, PartitionRequest},
    tiered::{Loads, TierReader, Tiered},
};
use crate::api::{Replicas, common::partitions::new_leader::new_leader};

/// The space that is left in a response for one partition.
#[derive(Clone, Copy)]
pub(super) struct Space {
    pub bytes: u64,
    /// Whether the first batch may exceed `bytes` (KIP-74).
    pub at_least_one_batch: bool,
    /// Whether one short read may be copied although the memory for copies is exhausted.
    pub may_exceed_memory: bool,
    /// The length of the file range that an earlier round of this response has found for the partition.
    pub located_bytes: u64,
}

impl Space {
    /// Whether a batch of `len` bytes may follow those that are collected.
    pub fn admits(&self, collected: u64, len: u64) -> bool {
        collected + len <= self.bytes || (collected == 0 && self.at_least_one_batch)
    }
}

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

fn serves_as_follower(view: &View, request: PartitionRequest) -> bool {
    let following = view.reads.following;
    request.reads_followers
        && following.is_some_and(|following| check_epoch(following.epoch, request.leader_epoch).is_ok())
}

/// The response if this replica does not serve the request.
pub(super) fn refusal(
    replicas: &Replicas,
    view: &View,
    key: &PartitionKey,
    request: PartitionRequest,
) -> Option<FetchedPartition<File>> {
    if serves_as_follower(view, request) {
        return None;
    }
    let error = view.unavailable.or_else(|| check_epoch(view.epoch, request.leader_epoch).err())?;
    let index = PartitionIndex(key.index);
    let current_leader = new_leader(replicas, error, key.name.as_deref(), key.id, index);
    Some(FetchedPartition { current_leader, ..FetchedPartition::failed(index, error) })
}

/// Reads as much as the response has space for. Also returns how many bytes the partition has for the client in total.
pub(super) async fn read(
    replicas: &Replicas,
    partition: &Partition,
    view: &View,
    key: &PartitionKey,
    mut request: PartitionRequest,
    space: Space,
    loads: &mut Loads,
) -> (FetchedPartition<File>, u64) {
    let index = PartitionIndex(key.index);
    if let Some(refusal) = refusal(replicas, view, key, request) {
        return (refusal, 0);
    }

    // Only the leader may return OFFSET_OUT_OF_RANGE, because a client may reset its position on that error.
    let is_follower = serves_as_follower(view, request);
    let out_of_range = if is_follower { ErrorCode::OffsetNotAvailable } else { ErrorCode::OffsetOutOfRange };
    let aborted = request.reads_committed.then(Vec::new);
    let empty = FetchedPartition { aborted, ..without_records(key.index, view) };
    let failed = |error| (FetchedPartition { error: Some(error), ..without_records(key.index, view) }, 0);
    let end = match isolation::readable_end(partition, view, request) {
        Ok(end) => end,
        // Send the error without offsets, because librdkafka ignores it if the last stable offset equals its position.
        Err(error) => return (FetchedPartition::failed(index, error), 0),
    };
    let bounds = Bounds { start: view.log_start, high_watermark: end, end: view.log_end };
    let space = Space { bytes: space.bytes.min(request.max_bytes), ..space };
    match bounds.fetch_at(request.offset) {
        FetchAt::OutOfRange => return failed(out_of_range),
        FetchAt::Waits => return (empty, 0),
        FetchAt::Readable if space.bytes == 0 && !space.at_least_one_batch => return (empty, 0),
        FetchAt::Readable => {}
    }
    if is_remote(view, request.offset) {
        let log = RemoteLog { cache: &replicas.remote, partition, view };
        // Boxed, so that the futures of all other reads stay small.
        match Box::pin(TierReader::new(log, replicas.budgets.decoding(), request, end, space).read(loads))
            .await
        {
            Ok(Tiered::Batches { parts, aborted }) => {
                // As for an older local segment, `min_bytes` counts as reached. So a Fetch never waits while it holds a cached
                // chunk.
                let available = if parts.is_empty() { 0 } else { u64::MAX };
                let aborted = request.reads_committed.then_some(aborted);
                return (FetchedPartition { records: parts, aborted, ..empty }, available);
            }
            Ok(Tiered::GapUpTo(local)) => request.offset = local,
            Err(error) => return failed(error),
        }
    }

    let error = match records(replicas, partition, view, request, end, space).await {
        Ok((found, limit)) => {
            let (records, from) = found.unwrap_or((vec![], request.offset));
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

/// The first batches of the request below `end`, and the file position of `end`.
async fn records(
    replicas: &Replicas,
    partition: &Partition,
    view: &View,
    request: PartitionRequest,
    end: Offset,
    space: Space,
) -> Result<(Option<Batches>, FilePosition), ReadError> {
    let offset = request.offset;
    let limit = isolation::limit(view, request.offset, end).await?;
    let log = &view.log;
    let hides_markers = request.hides_markers;
    let sparse_end = view.compaction.cleaned.sparse_end.max(log.cleaning.reach);
    // The source of a mirror may have compacted its log beyond `sparse_end`.
    let is_copy = || {
        replicas.controller.image().topic(partition.topic_id()).is_some_and(|topic| topic.origin().is_some())
    };
    let is_sparse = offset < sparse_end || (view.compaction.rules.is_some() && is_copy());
    let found = if request.reads_batches && (is_sparse || log.has_empty_batches(offset)) {
        let budgets = &replicas.budgets;
        let dir = partition.dir();
        let reader = GapReader { log, budgets, dir, end, limit, space, hides_markers };
        // Boxed, so that the futures of all other reads stay small.
        Box::pin(reader.read(offset)).await?
    } else {
        let Space { bytes, at_least_one_batch, located_bytes, .. } = space;
        log.locate_to_send(offset, bytes, limit, at_least_one_batch, located_bytes).await?.map(in_file)
    };
    if let Some((_, from)) = &found {
        partition.verify_if_refetched(&view.log, *from).await?;
    }
    Ok((found, limit))
}

/// Returns the bytes that count towards `min_bytes`, computed as in Kafka: from the start of the read range up to the reader's
/// `limit`, capped at the partition's `max_bytes`. The last batch need not fit. If the read starts in an earlier segment than the
/// limit, the result is unlimited.
fn available_bytes(read: &FetchedPartition<File>, limit: FilePosition, request: PartitionRequest) -> u64 {
    match read.records.first() {
        Some(_) if request.offset < limit.segment => u64::MAX,
        Some(Part::File { pos, len, .. }) => {
            let readable = limit.byte.saturating_sub(*pos).min(request.max_bytes);
            readable.max(*len)
        }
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
