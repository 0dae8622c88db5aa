//! Reads and sets the start offsets of a share group. The group has finished processing all records before a start offset.

use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest, GroupId};
use norn_core::acl::Operation;

use crate::client::offsets::Offsets;
use crate::client::{Client, ClientError, Connection, Grant, by_topic, str_bytes};

/// Reads the group's start offsets. A partition that no member has read yet has no start offset.
pub async fn read(coordinator: &mut Connection, name: &str) -> Result<Offsets, ClientError> {
    let requested = DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(GroupId(str_bytes(name)))
        .with_topics(None);
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![requested]);
    let what = || format!("could not read the start offsets of group {name}");
    let check =
        |code, message: Option<&str>| Grant::group(Operation::Describe, name).check(what, code, message);
    let mut offsets = Offsets::new();
    for group in coordinator.call(&request).await?.groups {
        check(group.error_code, group.error_message.as_deref())?;
        for topic in &group.topics {
            for partition in &topic.partitions {
                check(partition.error_code, partition.error_message.as_deref())?;
                offsets.insert(
                    (topic.topic_name.0.to_string(), partition.partition_index),
                    partition.start_offset,
                );
            }
        }
    }
    offsets.retain(|_, offset| *offset >= 0);
    Ok(offsets)
}

/// Sets the start offsets. The group forgets its acknowledgements and delivery counts in these partitions.
pub async fn set(client: &mut Client, name: &str, offsets: &Offsets) -> Result<(), ClientError> {
    let partitions = offsets.iter().map(|((topic, index), offset)| {
        let partition = AlterShareGroupOffsetsRequestPartition::default().with_partition_index(*index);
        (topic.as_str(), partition.with_start_offset(*offset))
    });
    let topic = |(name, partitions)| {
        AlterShareGroupOffsetsRequestTopic::default().with_topic_name(name).with_partitions(partitions)
    };
    let request = AlterShareGroupOffsetsRequest::default()
        .with_group_id(GroupId(str_bytes(name)))
        .with_topics(by_topic(partitions).into_iter().map(topic).collect());
    let coordinator = client.coordinator(name, Operation::Read).await?;
    let response = client.broker(coordinator).await?.call(&request).await?;
    let what = || format!("could not reset the offsets of group {name}");
    Grant::group(Operation::Read, name).check(
        what,
        response.error_code,
        response.error_message.as_deref(),
    )?;
    for result in &response.responses {
        let topic = result.topic_name.0.as_str();
        for partition in &result.partitions {
            let index = partition.partition_index;
            let code = partition.error_code;
            let what = || format!("could not reset the offset of {topic}-{index} for group {name}");
            Grant::topic(Operation::Read, topic).check(what, code, partition.error_message.as_deref())?;
        }
    }
    Ok(())
}
