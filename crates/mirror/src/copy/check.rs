//! Asks a leader at the source for the bounds and the epochs of its logs, so that they can be compared with their copies.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::{
    ListOffsetsRequest, OffsetForLeaderEpochRequest,
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic},
};
use norn_client::{ClientError, Connection, by_topic};
use norn_core::mirror::SourceLog;
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, NodeId, Offset, TopicId},
};

use super::{
    exchange::{RequestedPartition, SourceResponse, accept},
    leaders,
};

/// The timestamps in ListOffsets that request the log start and the high watermark.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;
const LIST_TIMEOUT_MS: i32 = 15_000;
/// The error codes with which a broker may report that it does not track leader epochs.
const NO_EPOCHS: [i16; 2] =
    [ErrorCode::UnsupportedVersion.code(), ErrorCode::UnsupportedForMessageFormat.code()];

/// One partition's data in a single response.
#[derive(Clone, Copy)]
struct SourcePosition {
    code: i16,
    epoch: LeaderEpoch,
    offset: Offset,
}

const UNDEFINED: SourcePosition = SourcePosition { code: 0, epoch: LeaderEpoch::NONE, offset: Offset(-1) };

/// One partition's data from all responses.
struct Said {
    epoch_end: SourcePosition,
    start: SourcePosition,
    high_watermark: SourcePosition,
    end: SourcePosition,
    is_same_topic: bool,
}

/// Queries the epochs and bounds. The order of the requests matters: the start offset explains epochs that were missing before
/// it was read, and it cannot exceed an end offset that is read later.
pub(super) async fn check(
    connection: &mut Connection,
    requested: &[RequestedPartition],
) -> Result<Vec<SourceResponse>, ClientError> {
    let epoch_ends = end_offsets(connection, requested, |requested| requested.at.epoch).await?;
    let starts = list_offsets(connection, requested, EARLIEST).await?;
    let mut ends = end_offsets(connection, requested, |requested| requested.leader_epoch).await?;
    let mut high_watermarks = vec![UNDEFINED; requested.len()];
    if ends.iter().any(|end| end.code == 0 && end.offset <= Offset::ZERO) {
        high_watermarks = list_offsets(connection, requested, LATEST).await?;
        // An empty log may just have received records, and must not be mistaken for a log without epochs.
        ends = end_offsets(connection, requested, |requested| requested.leader_epoch).await?;
    }

    // The requests above carry no topic id. The start offset of a recreated topic would delete the copy of the previous topic.
    let request = leaders::request(
        requested.iter().map(|requested| &requested.original.topic).collect::<BTreeSet<_>>(),
    );
    let metadata = connection.call(&request).await?;
    let ids: BTreeSet<_> =
        metadata.topics.iter().map(|topic| TopicId(topic.topic_id)).chain([TopicId::NONE]).collect();
    let responses = requested.iter().enumerate().map(|(at, requested)| {
        let said = Said {
            epoch_end: epoch_ends[at],
            start: starts[at],
            high_watermark: high_watermarks[at],
            end: ends[at],
            is_same_topic: ids.contains(&requested.original.topic_id),
        };
        source_response(requested, said).unwrap_or_else(SourceResponse::Failed)
    });
    Ok(responses.collect())
}

fn source_response(requested: &RequestedPartition, said: Said) -> Result<SourceResponse, ClientError> {
    let Said { epoch_end, start, high_watermark, end, is_same_topic } = said;
    let require = |holds: bool, code: ErrorCode| if holds { Ok(()) } else { accept(requested, code.code()) };
    for found in [epoch_end, start, end] {
        accept(requested, found.code)?;
    }
    require(is_same_topic, ErrorCode::InconsistentTopicId)?;
    // Once a source has reported leader epochs, it is not copied without the fencing that they provide.
    require(requested.leader_epoch.0 >= 0 || requested.at.epoch.0 < 0, ErrorCode::UnknownLeaderEpoch)?;

    let is_known = requested.at.epoch.0 >= 0 && epoch_end.epoch.0 >= 0 && epoch_end.offset >= Offset::ZERO;
    let named = SourceLog {
        leader_epoch: requested.leader_epoch,
        start: start.offset,
        end: end.offset,
        epoch_end: is_known.then_some((epoch_end.epoch, epoch_end.offset)),
    };
    let mut without_epochs = None;
    if named.end <= Offset::ZERO {
        // A new leader's high watermark may lie below the copy's end. Until it has caught up, Kafka answers with an error (KIP-207).
        accept(requested, high_watermark.code)?;
        require(high_watermark.offset >= Offset::ZERO, ErrorCode::OffsetNotAvailable)?;
        without_epochs = named.without_epochs(high_watermark.offset);
    }

    let log = without_epochs.unwrap_or(named);
    require((Offset::ZERO..=log.end).contains(&log.start), ErrorCode::OffsetNotAvailable)?;
    Ok(SourceResponse::Log { log, has_epochs: without_epochs.is_none() })
}

fn in_order<'a>(
    requested: &'a [RequestedPartition],
    found: BTreeMap<(&'a str, i32), SourcePosition>,
) -> Vec<SourcePosition> {
    let missing = SourcePosition { code: ErrorCode::UnknownTopicOrPartition.code(), ..UNDEFINED };
    let keys = requested.iter().map(|requested| (&*requested.original.topic, requested.original.index));
    keys.map(|key| found.get(&key).copied().unwrap_or(missing)).collect()
}

async fn end_offsets(
    connection: &mut Connection,
    requested: &[RequestedPartition],
    epoch: fn(&RequestedPartition) -> LeaderEpoch,
) -> Result<Vec<SourcePosition>, ClientError> {
    let is_offered = connection.version_of::<OffsetForLeaderEpochRequest>().is_ok();
    if !is_offered || requested.iter().all(|requested| requested.leader_epoch.0 < 0) {
        return Ok(vec![UNDEFINED; requested.len()]);
    }

    let mut request = OffsetForLeaderEpochRequest::default().with_replica_id(NodeId::NONE.0.into());
    let partition = |requested: &RequestedPartition| {
        OffsetForLeaderPartition::default()
            .with_partition(requested.original.index)
            .with_current_leader_epoch(requested.leader_epoch.0)
            .with_leader_epoch(epoch(requested).0)
    };
    for (name, partitions) in
        by_topic(requested.iter().map(|requested| (&*requested.original.topic, partition(requested))))
    {
        request.topics.push(OffsetForLeaderTopic::default().with_topic(name).with_partitions(partitions));
    }

    let response = connection.call(&request).await?;
    let mut found = BTreeMap::new();
    for topic in &response.topics {
        for partition in &topic.partitions {
            let end = match partition.error_code {
                code if NO_EPOCHS.contains(&code) => UNDEFINED,
                code => SourcePosition {
                    code,
                    epoch: LeaderEpoch(partition.leader_epoch),
                    offset: Offset(partition.end_offset),
                },
            };
            found.insert((topic.topic.as_str(), partition.partition), end);
        }
    }
    Ok(in_order(requested, found))
}

async fn list_offsets(
    connection: &mut Connection,
    requested: &[RequestedPartition],
    timestamp: i64,
) -> Result<Vec<SourcePosition>, ClientError> {
    let mut request =
        ListOffsetsRequest::default().with_replica_id(NodeId::NONE.0.into()).with_timeout_ms(LIST_TIMEOUT_MS);
    let partition = |requested: &RequestedPartition| {
        ListOffsetsPartition::default()
            .with_partition_index(requested.original.index)
            .with_current_leader_epoch(requested.leader_epoch.0)
            .with_timestamp(timestamp)
    };
    for (name, partitions) in
        by_topic(requested.iter().map(|requested| (&*requested.original.topic, partition(requested))))
    {
        request.topics.push(ListOffsetsTopic::default().with_name(name).with_partitions(partitions));
    }

    let response = connection.call(&request).await?;
    let mut found = BTreeMap::new();
    for topic in &response.topics {
        for partition in &topic.partitions {
            let listed =
                SourcePosition { code: partition.error_code, offset: Offset(partition.offset), ..UNDEFINED };
            found.insert((topic.name.as_str(), partition.partition_index), listed);
        }
    }
    Ok(in_order(requested, found))
}
