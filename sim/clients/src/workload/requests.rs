//! Builds the requests that several kinds of clients send.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::*;
use uuid::Uuid;

use crate::check::TopicPartition;
use crate::client::{FetchFrom, FetchLimits, Fetcher, group_id, text, topic_name};

/// The time limit for a change by the broker, in ms.
pub const TIMEOUT_MS: i32 = 3_000;

/// The type and the name of a resource with settings.
pub type Resource<'a> = (i8, &'a str);
pub const TOPIC: i8 = 2;
pub const BROKER: i8 = 4;
pub const GROUP: i8 = 32;

/// An operation of IncrementalAlterConfigs, the name of a setting, and a value.
pub type Edit<'a> = (i8, &'a str, Option<&'a str>);
pub const SET: i8 = 0;
pub const DELETE: i8 = 1;
pub const APPEND: i8 = 2;
pub const SUBTRACT: i8 = 3;

/// The types of elections. An unclean one may lose records.
pub const PREFERRED: i8 = 0;
pub const UNCLEAN: i8 = 1;

/// The isolation level of a reader that gets only committed transactions.
pub const READ_COMMITTED: i8 = 1;

/// The key types of FindCoordinator.
pub const OF_GROUP: i8 = 0;
pub const OF_TRANSACTION: i8 = 1;

/// A partition and its target replicas. `None` cancels its reassignment.
pub type Move = (i32, Option<Vec<i32>>);

/// A topic with the default number of replicas.
pub fn topic(name: &str, partitions: i32) -> CreatableTopic {
    CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(partitions)
        .with_replication_factor(-1)
}

/// A topic whose partitions have these replicas.
pub fn assigned(name: &str, partitions: &[&[i32]]) -> CreatableTopic {
    let assignment = |(index, brokers): (i32, &&[i32])| {
        let brokers = brokers.iter().copied().map(BrokerId).collect();
        CreatableReplicaAssignment::default().with_partition_index(index).with_broker_ids(brokers)
    };
    topic(name, -1).with_assignments((0..).zip(partitions).map(assignment).collect())
}

/// One setting of a new topic.
pub fn config(name: &str, value: Option<&str>) -> CreatableTopicConfig {
    CreatableTopicConfig::default().with_name(text(name)).with_value(value.map(text))
}

pub fn configs(settings: &[(&str, &str)]) -> Vec<CreatableTopicConfig> {
    settings.iter().map(|&(name, value)| config(name, Some(value))).collect()
}

pub fn create(topic: CreatableTopic) -> CreateTopicsRequest {
    CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS)
}

/// Raises the number of a topic's partitions to `count`.
pub fn grow(topic: &str, count: i32) -> CreatePartitionsRequest {
    let topic = CreatePartitionsTopic::default()
        .with_name(topic_name(topic))
        .with_count(count)
        .with_assignments(None);
    CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS)
}

/// Deletes topics by their names.
pub fn delete(version: i16, topics: &[&str]) -> DeleteTopicsRequest {
    let request = DeleteTopicsRequest::default().with_timeout_ms(TIMEOUT_MS);
    let names = topics.iter().copied().map(topic_name);
    match version {
        6.. => {
            request.with_topics(names.map(|name| DeleteTopicState::default().with_name(Some(name))).collect())
        }
        _ => request.with_topic_names(names.collect()),
    }
}

pub fn alter(resource: Resource<'_>, edits: &[Edit<'_>]) -> IncrementalAlterConfigsRequest {
    let (kind, resource_name) = resource;
    let config = |&(operation, name, value): &Edit<'_>| {
        AlterableConfig::default()
            .with_config_operation(operation)
            .with_name(text(name))
            .with_value(value.map(text))
    };
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(resource_name))
        .with_configs(edits.iter().map(config).collect());
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

/// Sets one setting, or removes it.
pub fn set(resource: Resource<'_>, name: &str, value: Option<&str>) -> IncrementalAlterConfigsRequest {
    alter(resource, &[(if value.is_some() { SET } else { DELETE }, name, value)])
}

/// Describes one setting.
pub fn describe(resource: Resource<'_>, name: &'static str) -> DescribeConfigsRequest {
    let (kind, resource_name) = resource;
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(resource_name))
        .with_configuration_keys(Some(vec![name.into()]));
    DescribeConfigsRequest::default().with_resources(vec![resource])
}

pub fn list_offset(tp: &TopicPartition, time: i64) -> ListOffsetsRequest {
    let part = ListOffsetsPartition::default().with_partition_index(tp.partition).with_timestamp(time);
    let topic = ListOffsetsTopic::default().with_name(topic_name(&tp.topic)).with_partitions(vec![part]);
    ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic])
}

pub fn listed_offset(response: &ListOffsetsResponse) -> Option<i64> {
    response.topics.first()?.partitions.first().filter(|part| part.error_code == 0).map(|part| part.offset)
}

pub fn delete_records(tp: &TopicPartition, before: i64) -> DeleteRecordsRequest {
    let part = DeleteRecordsPartition::default().with_partition_index(tp.partition).with_offset(before);
    let topic = DeleteRecordsTopic::default().with_name(topic_name(&tp.topic)).with_partitions(vec![part]);
    DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS)
}

/// Asks for the metadata of a topic, without creating it.
pub fn metadata(topic: &str) -> MetadataRequest {
    let topic = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
    MetadataRequest::default().with_topics(Some(vec![topic])).with_allow_auto_topic_creation(false)
}

pub fn reassign(topic: &str, moves: &[Move]) -> AlterPartitionReassignmentsRequest {
    let partitions = moves.iter().map(|(index, target)| {
        let replicas = target.as_ref().map(|target| target.iter().copied().map(BrokerId).collect());
        ReassignablePartition::default().with_partition_index(*index).with_replicas(replicas)
    });
    let topic =
        ReassignableTopic::default().with_name(topic_name(topic)).with_partitions(partitions.collect());
    AlterPartitionReassignmentsRequest::default().with_topics(vec![topic])
}

pub fn elect(kind: i8, topic: &str, partitions: Vec<i32>) -> ElectLeadersRequest {
    let topic = TopicPartitions::default().with_topic(topic_name(topic)).with_partitions(partitions);
    ElectLeadersRequest::default().with_election_type(kind).with_topic_partitions(Some(vec![topic]))
}

pub fn describe_producers(topic: &str, partitions: Vec<i32>) -> DescribeProducersRequest {
    let topic = TopicRequest::default().with_name(topic_name(topic)).with_partition_indexes(partitions);
    DescribeProducersRequest::default().with_topics(vec![topic])
}

/// Fetches from one partition, without a session or a leader epoch.
pub fn fetch(version: i16, to: (&str, i32), id: Uuid, offset: i64, limits: FetchLimits) -> FetchRequest {
    let (topic, partition) = to;
    let from = FetchFrom { topic_id: id, offset, leader_epoch: -1 };
    Fetcher::without_sessions(version).request(&[((topic.to_owned(), partition), from)].into(), limits)
}

/// Asks where `epoch` ends, as a consumer that knows the leader epoch `current`.
pub fn epoch_end(tp: &TopicPartition, current: i32, epoch: i32) -> OffsetForLeaderEpochRequest {
    let part = OffsetForLeaderPartition::default()
        .with_partition(tp.partition)
        .with_current_leader_epoch(current)
        .with_leader_epoch(epoch);
    let topic = OffsetForLeaderTopic::default().with_topic(topic_name(&tp.topic)).with_partitions(vec![part]);
    OffsetForLeaderEpochRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic])
}

/// Joins a classic group whose metadata the coordinator does not interpret. The session lasts long, so it needs no heartbeats.
pub fn join(group: &str) -> JoinGroupRequest {
    JoinGroupRequest::default()
        .with_group_id(group_id(group))
        .with_session_timeout_ms(20_000)
        .with_rebalance_timeout_ms(5_000)
        .with_protocol_type("connect".into())
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name("default".into())])
}

/// The SyncGroup that follows a [`join`].
pub fn sync(group: &str, joined: &JoinGroupResponse) -> SyncGroupRequest {
    SyncGroupRequest::default()
        .with_group_id(group_id(group))
        .with_member_id(joined.member_id.clone())
        .with_generation_id(joined.generation_id)
        .with_protocol_type(Some("connect".into()))
        .with_protocol_name(Some("default".into()))
}

/// A classic consumer's subscription: version 0, one topic, and no user data.
pub fn subscription(topic: &str) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    bytes.put_i32(1);
    bytes.put_i16(topic.len() as i16);
    bytes.put_slice(topic.as_bytes());
    bytes.put_i32(-1);
    bytes.freeze()
}

/// A commit outside a membership, for the group and the topic of this name.
pub fn commit(name: &str, partition: i32) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition::default().with_partition_index(partition);
    let topic =
        OffsetCommitRequestTopic::default().with_name(topic_name(name)).with_partitions(vec![partition]);
    OffsetCommitRequest::default().with_group_id(group_id(name)).with_topics(vec![topic])
}

pub fn delete_offsets(group: &str, topic: &str, partitions: &[i32]) -> OffsetDeleteRequest {
    let part = |index: &i32| OffsetDeleteRequestPartition::default().with_partition_index(*index);
    let parts = partitions.iter().map(part).collect();
    let topic = OffsetDeleteRequestTopic::default().with_name(topic_name(topic)).with_partitions(parts);
    OffsetDeleteRequest::default().with_group_id(group_id(group)).with_topics(vec![topic])
}

/// Sets a share group's start offsets, which are given by partition.
pub fn set_share_starts(group: &str, topic: &str, starts: &[(i32, i64)]) -> AlterShareGroupOffsetsRequest {
    let mut topic = AlterShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name(topic));
    for &(index, offset) in starts {
        let partition = AlterShareGroupOffsetsRequestPartition::default().with_partition_index(index);
        topic.partitions.push(partition.with_start_offset(offset));
    }
    AlterShareGroupOffsetsRequest::default().with_group_id(group_id(group)).with_topics(vec![topic])
}

/// Asks for all start offsets of a share group.
pub fn share_starts(group: &str) -> DescribeShareGroupOffsetsRequest {
    let group = DescribeShareGroupOffsetsRequestGroup::default().with_group_id(group_id(group));
    DescribeShareGroupOffsetsRequest::default().with_groups(vec![group.with_topics(None)])
}
