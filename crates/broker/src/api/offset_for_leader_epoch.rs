//! OffsetForLeaderEpoch (key 23, KIP-320): the end offset of a leader epoch, with which clients detect a truncation.

use kafka_protocol::messages::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    offset_for_leader_epoch_request::OffsetForLeaderPartition,
    offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult},
};
use norn_core::{
    acl::{Operation, Resource},
    replica::check_epoch,
};
use norn_env::clock::{self, Duration, Instant};
use norn_partition::partition::{Partition, View};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, Offset, TopicId},
};

use super::{
    Call, Replicas, Yielder,
    common::{
        authorization::access::{Alternative, Denied, Need},
        partitions::lookup::PartitionLookup,
    },
};
use crate::server::Reply;

/// How long a request waits for the manifests of tiered partitions. The wait also delays its other partitions. After a timeout,
/// the client retries.
const MANIFESTS_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) async fn handle(call: Call, request: OffsetForLeaderEpochRequest, replicas: &Replicas) -> Reply {
    let denied = call.access.denied(&request.topics, |requested| {
        Need::new(Operation::Describe, Resource::topic(&requested.topic))
            .or(Alternative::OnCluster(Operation::ClusterAction))
    });
    let denied = denied.await;
    let responder = call.responder();
    let lookup = PartitionLookup::new(replicas);
    Reply::Pending(Box::pin(async move { responder.respond(&end_offsets(&lookup, &denied, request).await) }))
}

async fn end_offsets(
    lookup: &PartitionLookup,
    denied: &Denied,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut yielder = Yielder::default();
    let deadline = clock::now() + MANIFESTS_TIMEOUT;
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for requested in topic.partitions {
            yielder.tick().await;
            partitions.push(if denied.contains(&topic.topic) {
                EpochEndOffset::default()
                    .with_partition(requested.partition)
                    .with_error_code(ErrorCode::TopicAuthorizationFailed.code())
            } else {
                end_offset(lookup, topic.topic.as_str(), &requested, deadline).await
            });
        }
        let result = OffsetForLeaderTopicResult::default().with_topic(topic.topic);
        topics.push(result.with_partitions(partitions));
    }
    OffsetForLeaderEpochResponse::default().with_topics(topics)
}

async fn end_offset(
    lookup: &PartitionLookup,
    topic: &str,
    requested: &OffsetForLeaderPartition,
    deadline: Instant,
) -> EpochEndOffset {
    let current = LeaderEpoch(requested.current_leader_epoch);
    let epoch = LeaderEpoch(requested.leader_epoch);
    let response = EpochEndOffset::default().with_partition(requested.partition);
    match end_of_epoch(lookup, topic, requested.partition, current, epoch, deadline).await {
        Ok((epoch, end)) => response.with_leader_epoch(epoch.0).with_end_offset(end.0),
        Err(error) => response.with_error_code(error.code()),
    }
}

/// The response for `epoch`, which may be one of a mirror's source. `current` is the leader epoch that the client knows.
async fn end_of_epoch(
    lookup: &PartitionLookup,
    topic: &str,
    index: i32,
    current: LeaderEpoch,
    epoch: LeaderEpoch,
    deadline: Instant,
) -> Result<(LeaderEpoch, Offset), ErrorCode> {
    let partition = lookup.resolve(Some(topic), TopicId::NONE, index)?;
    let view = partition.view();
    if let Some(error) = view.unavailable {
        return Err(error);
    }
    check_epoch(view.epoch, current)?;

    let lineage = lookup.lineage(&partition);
    if lineage.is_some_and(|lineage| lineage.current() != view.epoch) {
        // The mirror may have been promoted between reading the image and reading the view.
        return Err(ErrorCode::NotLeaderOrFollower);
    }
    let Some(copied) = lineage.and_then(|lineage| lineage.copied(epoch)) else {
        return end_in_log(lookup, &partition, &view, epoch, deadline).await;
    };
    let (_, end) = end_in_log(lookup, &partition, &view, copied.ends_with, deadline).await?;
    // The log has no later epoch until it has recorded the current leader's epoch.
    let end = if end == Offset::NONE { view.epoch_start } else { end };
    Ok((copied.epoch, end))
}

/// The log's largest epoch up to `epoch`, with its end offset. (-1, -1) if none is known.
async fn end_in_log(
    lookup: &PartitionLookup,
    partition: &Partition,
    view: &View,
    epoch: LeaderEpoch,
    deadline: Instant,
) -> Result<(LeaderEpoch, Offset), ErrorCode> {
    if epoch == view.epoch {
        // The log end and not the high watermark, as in Kafka: after a failover, the high watermark may be below the
        // position of a consumer, which would then detect a truncation.
        return Ok((epoch, view.log_end));
    }
    match lookup.remote(partition, view) {
        Some(remote) => remote.end_of_epoch(epoch, deadline).await,
        None => Ok(view.log.end_of_epoch(epoch)),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderTopic;

    use super::*;

    #[test]
    fn very_many_partitions_are_processed_with_yields() {
        norn_env::testing::run(|| async {
            let partitions = vec![OffsetForLeaderPartition::default(); 1000];
            let topic = OffsetForLeaderTopic::default().with_partitions(partitions);
            let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
            let lookup = PartitionLookup::default();
            let denied = Denied::default();
            assert!(end_offsets(&lookup, &denied, request.clone()).now_or_never().is_none());
            assert_eq!(end_offsets(&lookup, &denied, request).await.topics[0].partitions.len(), 1000);
        });
    }
}
