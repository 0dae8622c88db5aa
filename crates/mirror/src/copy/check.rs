//! Asks a leader at the source for the bounds and the epochs of its logs, so that they can be compared with their copies.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::{
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic},
    ListOffsetsRequest, OffsetForLeaderEpochRequest,
};
use norn_client::{by_topic, ClientError, Connection};
use norn_core::mirror::SourceLog;
use norn_protocol::{
    types::{LeaderEpoch, NodeId, Offset, TopicId},
    ErrorCode,
};

use super::{
    exchange::{accept, Answer, RequestedPartition},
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
struct Found {
    code: i16,
    epoch: LeaderEpoch,
    offset: Offset,
}

const UNDEFINED: Found = Found { code: 0, epoch: LeaderEpoch::NONE, offset: Offset(-1) };

/// One partition's data from all responses.
struct Said {
    epoch_end: Found,
    start: Found,
    high_watermark: Found,
    end: Found,
    is_same_topic: bool,
}

/// Queries the epochs and bounds. The order of the requests matters: the start offset explains epochs that were missing before
/// it was read, and it cannot exceed an end offset that is read later.
pub(super) async fn check(
    connection: &mut Connection,
    asked: &[RequestedPartition],
) -> Result<Vec<Answer>, ClientError> {
    let epoch_ends = end_offsets(connection, asked, |asked| asked.at.epoch).await?;
    let starts = list_offsets(connection, asked, EARLIEST).await?;
    let mut ends = end_offsets(connection, asked, |asked| asked.leader_epoch).await?;
    let mut high_watermarks = vec![UNDEFINED; asked.len()];
    if ends.iter().any(|end| end.code == 0 && end.offset <= Offset::ZERO) {
        high_watermarks = list_offsets(connection, asked, LATEST).await?;
        // An empty log may just have received records, and must not be mistaken for a log without epochs.
        ends = end_offsets(connection, asked, |asked| asked.leader_epoch).await?;
    }

    // The requests above carry no topic id. The start offset of a recreated topic would delete the copy of the previous topic.
    let request = leaders::request(asked.iter().map(|asked| &asked.original.topic).collect::<BTreeSet<_>>());
    let metadata = connection.call(&request).await?;
    let ids: BTreeSet<_> =
        metadata.topics.iter().map(|topic| TopicId(topic.topic_id)).chain([TopicId::NONE]).collect();
    let answers = asked.iter().enumerate().map(|(at, asked)| {
        let said = Said {
            epoch_end: epoch_ends[at],
            start: starts[at],
            high_watermark: high_watermarks[at],
            end: ends[at],
            is_same_topic: ids.contains(&asked.original.topic_id),
        };
        answer(asked, said).unwrap_or_else(Answer::Failed)
    });
    Ok(answers.collect())
}

fn answer(asked: &RequestedPartition, said: Said) -> Result<Answer, ClientError> {
    let Said { epoch_end, start, high_watermark, end, is_same_topic } = said;
    let require = |holds: bool, code: ErrorCode| if holds { Ok(()) } else { accept(asked, code.code()) };
    for found in [epoch_end, start, end] {
        accept(asked, found.code)?;
    }
    require(is_same_topic, ErrorCode::InconsistentTopicId)?;
    // Once a source has reported leader epochs, it is not copied without the fencing that they provide.
    require(asked.leader_epoch.0 >= 0 || asked.at.epoch.0 < 0, ErrorCode::UnknownLeaderEpoch)?;

    let is_known = asked.at.epoch.0 >= 0 && epoch_end.epoch.0 >= 0 && epoch_end.offset >= Offset::ZERO;
    let named = SourceLog {
        leader_epoch: asked.leader_epoch,
        start: start.offset,
        end: end.offset,
        epoch_end: is_known.then_some((epoch_end.epoch, epoch_end.offset)),
    };
    let mut without_epochs = None;
    if named.end <= Offset::ZERO {
        // A new leader's high watermark may lie below the copy's end. Until it has caught up, Kafka answers with an error (KIP-207).
        accept(asked, high_watermark.code)?;
        require(high_watermark.offset >= Offset::ZERO, ErrorCode::OffsetNotAvailable)?;
        without_epochs = named.without_epochs(high_watermark.offset);
    }

    let log = without_epochs.unwrap_or(named);
    require((Offset::ZERO..=log.end).contains(&log.start), ErrorCode::OffsetNotAvailable)?;
    Ok(Answer::Log { log, has_epochs: without_epochs.is_none() })
}

fn in_order<'a>(asked: &'a [RequestedPartition], found: BTreeMap<(&'a str, i32), Found>) -> Vec<Found> {
    let missing = Found { code: ErrorCode::UnknownTopicOrPartition.code(), ..UNDEFINED };
    let keys = asked.iter().map(|asked| (&*asked.original.topic, asked.original.index));
    keys.map(|key| found.get(&key).copied().unwrap_or(missing)).collect()
}

async fn end_offsets(
    connection: &mut Connection,
    asked: &[RequestedPartition],
    epoch: fn(&RequestedPartition) -> LeaderEpoch,
) -> Result<Vec<Found>, ClientError> {
    let is_offered = connection.version_of::<OffsetForLeaderEpochRequest>().is_ok();
    if !is_offered || asked.iter().all(|asked| asked.leader_epoch.0 < 0) {
        return Ok(vec![UNDEFINED; asked.len()]);
    }

    let mut request = OffsetForLeaderEpochRequest::default().with_replica_id(NodeId::NONE.0.into());
    let partition = |asked: &RequestedPartition| {
        OffsetForLeaderPartition::default()
            .with_partition(asked.original.index)
            .with_current_leader_epoch(asked.leader_epoch.0)
            .with_leader_epoch(epoch(asked).0)
    };
    for (name, partitions) in by_topic(asked.iter().map(|asked| (&*asked.original.topic, partition(asked)))) {
        request.topics.push(OffsetForLeaderTopic::default().with_topic(name).with_partitions(partitions));
    }

    let response = connection.call(&request).await?;
    let mut found = BTreeMap::new();
    for topic in &response.topics {
        for partition in &topic.partitions {
            let end = match partition.error_code {
                code if NO_EPOCHS.contains(&code) => UNDEFINED,
                code => Found {
                    code,
                    epoch: LeaderEpoch(partition.leader_epoch),
                    offset: Offset(partition.end_offset),
                },
            };
            found.insert((topic.topic.as_str(), partition.partition), end);
        }
    }
    Ok(in_order(asked, found))
}

async fn list_offsets(
    connection: &mut Connection,
    asked: &[RequestedPartition],
    timestamp: i64,
) -> Result<Vec<Found>, ClientError> {
    let mut request =
        ListOffsetsRequest::default().with_replica_id(NodeId::NONE.0.into()).with_timeout_ms(LIST_TIMEOUT_MS);
    let partition = |asked: &RequestedPartition| {
        ListOffsetsPartition::default()
            .with_partition_index(asked.original.index)
            .with_current_leader_epoch(asked.leader_epoch.0)
            .with_timestamp(timestamp)
    };
    for (name, partitions) in by_topic(asked.iter().map(|asked| (&*asked.original.topic, partition(asked)))) {
        request.topics.push(ListOffsetsTopic::default().with_name(name).with_partitions(partitions));
    }

    let response = connection.call(&request).await?;
    let mut found = BTreeMap::new();
    for topic in &response.topics {
        for partition in &topic.partitions {
            let listed = Found { code: partition.error_code, offset: Offset(partition.offset), ..UNDEFINED };
            found.insert((topic.name.as_str(), partition.partition_index), listed);
        }
    }
    Ok(in_order(asked, found))
}
