//! Builds the administrative requests that several kinds of clients send.

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::*;

use crate::check::TopicPartition;
use crate::client::topic_name;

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

/// A topic with the default number of replicas.
pub fn topic(name: &str, partitions: i32) -> CreatableTopic {
    CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(partitions)
        .with_replication_factor(-1)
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
        let value = value.map(|value| value.to_owned().into());
        AlterableConfig::default()
            .with_config_operation(operation)
            .with_name(name.to_owned().into())
            .with_value(value)
    };
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(resource_name.to_owned().into())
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
        .with_resource_name(resource_name.to_owned().into())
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
