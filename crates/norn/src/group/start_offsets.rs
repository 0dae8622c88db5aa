//! Reads and sets the start offsets of a share group. The group has finished processing all records before a start offset.

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseGroup;
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest, GroupId};
use norn_core::acl::Operation;

use crate::client::offsets::Offsets;
use crate::client::{
    Brokers, ByCoordinator, Client, ClientError, Grant, by_topic, call_in_batches, str_bytes,
};

/// A coordinator reads the groups of a request one after the other, each from several brokers.
const GROUPS_PER_REQUEST: usize = 100;

/// Reads the start offsets of these groups. A partition that no member has read yet has no start offset. A group whose offsets
/// cannot be read is missing, and leaves an error.
pub async fn read(
    brokers: &mut impl Brokers,
    names: &ByCoordinator,
    errors: &mut Vec<ClientError>,
) -> BTreeMap<String, Offsets> {
    let batches = call_in_batches(brokers, names, GROUPS_PER_REQUEST, request_of_batch, errors).await;
    let mut groups = BTreeMap::new();
    for group in batches.into_iter().flat_map(|batch| batch.response.groups) {
        match collect_offsets(&group) {
            Ok(offsets) => {
                groups.insert(group.group_id.0.to_string(), offsets);
            }
            Err(error) => errors.push(error),
        }
    }
    groups
}

fn request_of_batch(names: &[String]) -> DescribeShareGroupOffsetsRequest {
    let group = |name: &String| {
        DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(GroupId(str_bytes(name)))
            .with_topics(None)
    };
    DescribeShareGroupOffsetsRequest::default().with_groups(names.iter().map(group).collect())
}

fn collect_offsets(group: &DescribeShareGroupOffsetsResponseGroup) -> Result<Offsets, ClientError> {
    let name = group.group_id.0.as_str();
    let what = || format!("could not read the start offsets of group {name}");
    let check =
        |code, message: Option<&str>| Grant::group(Operation::Describe, name).check(what, code, message);
    check(group.error_code, group.error_message.as_deref())?;

    let mut offsets = Offsets::new();
    for topic in &group.topics {
        for partition in &topic.partitions {
            check(partition.error_code, partition.error_message.as_deref())?;
            offsets
                .insert((topic.topic_name.0.to_string(), partition.partition_index), partition.start_offset);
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
