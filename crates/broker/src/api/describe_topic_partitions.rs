//! DescribeTopicPartitions (key 75, KIP-966): the partitions of topics in pages, sorted by topic name.

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    BrokerId, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, TopicName,
    describe_topic_partitions_request::Cursor as RequestCursor,
    describe_topic_partitions_response::{
        Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
    },
};
use norn_config::Config;
use norn_core::{
    acl::{Operation, Resource},
    admin::Pager,
    metadata::{Partition, Topic},
};
use norn_node::controller::Controller;
use norn_protocol::{ErrorCode, topic, types::PartitionIndex};

use super::{
    Call, Yielder,
    common::{partitions::listener_view::ListenerView, request::strings::str_bytes},
};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: DescribeTopicPartitionsRequest,
    controller: &Controller,
    config: &Config,
) -> Reply {
    controller.refresh().await;
    // Use the plain image: no client routes requests by this response, and an isolated node's guess of the leader would
    // contradict the ISR.
    let image = controller.image();
    let start = match page_start(&request) {
        Ok(start) => start,
        Err(error) => return call.ready(&error_response(&request, error)),
    };
    let view = ListenerView { image: &image, listener: &call.client.listener };
    let operations = |name: &str| call.access.operations(true, Resource::topic(name));
    let first = start.as_ref().map_or_else(String::new, |(name, _)| name.clone());
    let limit = request.response_partition_limit.min(config.network.described_partitions_max);
    let mut pager = Pager::new(start, limit);
    let mut topics = vec![];
    let mut yielder = Yielder::default();
    if request.topics.is_empty() {
        for topic in image.topics_by_name_from(&first) {
            yielder.tick().await;
            if !call.access.permits(Operation::Describe, Resource::topic(&topic.name)) {
                continue;
            }
            if !pager.begin(&topic.name) {
                break;
            }
            topics.push(
                existing_topic(topic, &mut pager, view)
                    .with_topic_authorized_operations(operations(&topic.name)),
            );
        }
    } else {
        let names: BTreeSet<&str> = request.topics.iter().map(|topic| topic.name.as_str()).collect();
        for name in names.range(first.as_str()..) {
            yielder.tick().await;
            if !pager.begin(name) {
                break;
            }
            let allowed = call.access.check(Operation::Describe, Resource::topic(name)).await;
            topics.push(match (allowed, image.topic_by_name(name)) {
                (Err(error), _) => failed_topic(name, error),
                (Ok(()), Some(topic)) => {
                    existing_topic(topic, &mut pager, view).with_topic_authorized_operations(operations(name))
                }
                (Ok(()), None) => unknown_topic(name).with_topic_authorized_operations(operations(name)),
            });
        }
    }

    let next = pager.next().map(|(name, index)| {
        Cursor::default().with_topic_name(TopicName(str_bytes(&name))).with_partition_index(index as i32)
    });
    call.ready(&DescribeTopicPartitionsResponse::default().with_topics(topics).with_next_cursor(next))
}

/// The topic and partition with which the page starts. The cursor must name one of the requested topics.
fn page_start(request: &DescribeTopicPartitionsRequest) -> Result<Option<(String, usize)>, ErrorCode> {
    let Some(RequestCursor { topic_name, partition_index, .. }) = &request.cursor else { return Ok(None) };
    let index = usize::try_from(*partition_index).map_err(|_| ErrorCode::InvalidRequest)?;
    let is_requested =
        request.topics.is_empty() || request.topics.iter().any(|topic| topic.name == *topic_name);
    if is_requested {
        Ok(Some((topic_name.as_str().to_owned(), index)))
    } else {
        Err(ErrorCode::InvalidRequest)
    }
}

/// The response has no error code of its own, so each requested topic contains the error.
fn error_response(
    request: &DescribeTopicPartitionsRequest,
    error: ErrorCode,
) -> DescribeTopicPartitionsResponse {
    let topics = request.topics.iter().map(|topic| {
        DescribeTopicPartitionsResponseTopic::default()
            .with_name(Some(topic.name.clone()))
            .with_error_code(error.code())
    });
    DescribeTopicPartitionsResponse::default().with_topics(topics.collect())
}

fn unknown_topic(name: &str) -> DescribeTopicPartitionsResponseTopic {
    let error = match topic::validate(name) {
        Ok(()) => ErrorCode::UnknownTopicOrPartition,
        Err(_) => ErrorCode::InvalidTopicException,
    };
    failed_topic(name, error)
}

fn failed_topic(name: &str, error: ErrorCode) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic::default()
        .with_name(Some(TopicName(str_bytes(name))))
        .with_error_code(error.code())
}

fn existing_topic(
    topic: &Topic,
    pager: &mut Pager,
    view: ListenerView<'_>,
) -> DescribeTopicPartitionsResponseTopic {
    let range = pager.take(&topic.name, topic.partition_count() as usize);
    let page = topic.partitions_from(PartitionIndex(range.start as i32)).take(range.len());
    let partitions = page.map(|(index, p)| partition(index.0, p, view));
    DescribeTopicPartitionsResponseTopic::default()
        .with_name(Some(TopicName(str_bytes(&topic.name))))
        .with_topic_id(topic.id.0)
        .with_is_internal(topic.is_internal())
        .with_partitions(partitions.collect())
}

fn partition(
    index: i32,
    partition: &Partition,
    view: ListenerView<'_>,
) -> DescribeTopicPartitionsResponsePartition {
    DescribeTopicPartitionsResponsePartition::default()
        .with_partition_index(index)
        .with_leader_id(view.leader(partition).unwrap_or(BrokerId(-1)))
        .with_leader_epoch(partition.leader_epoch.0)
        .with_replica_nodes(partition.replicas.iter().map(|node| BrokerId(node.0)).collect())
        .with_isr_nodes(partition.isr.iter().map(|node| BrokerId(node.0)).collect())
        .with_eligible_leader_replicas(Some(partition.elr.iter().map(|node| BrokerId(node.0)).collect()))
        .with_last_known_elr(Some(vec![]))
        .with_offline_replicas(view.offline_replicas(partition))
}
