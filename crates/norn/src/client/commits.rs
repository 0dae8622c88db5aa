//! Reads and writes the committed offsets of a group.

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, OffsetFetchRequest};
use norn_core::acl::Operation;

use super::offsets::Offsets;
use super::{Client, ClientError, Grant, by_topic, str_bytes};

/// The sender of an offset commit: a member in one generation of the group, or a non-member. Only an empty group accepts commits
/// from a non-member.
#[derive(Clone, Debug)]
pub struct Committer {
    pub group: String,
    pub member_id: String,
    pub generation: i32,
}

impl Committer {
    pub fn outside(group: &str) -> Committer {
        Committer { group: group.to_owned(), member_id: String::new(), generation: -1 }
    }

    /// Commits the offsets.
    pub async fn commit(&self, client: &mut Client, offsets: &Offsets) -> Result<(), ClientError> {
        let partitions = offsets.iter().map(|((topic, index), offset)| {
            let partition = OffsetCommitRequestPartition::default().with_partition_index(*index);
            (topic.as_str(), partition.with_committed_offset(*offset))
        });
        let topic = |(name, partitions)| {
            OffsetCommitRequestTopic::default().with_name(name).with_partitions(partitions)
        };
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(str_bytes(&self.group)))
            .with_member_id(str_bytes(&self.member_id))
            .with_generation_id_or_member_epoch(self.generation)
            .with_topics(by_topic(partitions).into_iter().map(topic).collect());
        let coordinator = client.coordinator(&self.group, Operation::Read).await?;
        for topic in client.broker(coordinator).await?.call(&request).await?.topics {
            let name = topic.name.0.as_str();
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let code = partition.error_code;
                let what =
                    || format!("could not commit the offset of {name}-{index} for group {}", self.group);
                let grant =
                    Grant::group(Operation::Read, &self.group).or(Grant::topic(Operation::Read, name), code);
                grant.check(what, code, None)?;
            }
        }
        Ok(())
    }
}

/// Returns all committed offsets of a group.
pub async fn committed(client: &mut Client, name: &str) -> Result<Offsets, ClientError> {
    let coordinator = client.coordinator(name, Operation::Describe).await?;
    let connection = client.broker(coordinator).await?;
    let request = if connection.version_of::<OffsetFetchRequest>()? >= 8 {
        let group =
            OffsetFetchRequestGroup::default().with_group_id(GroupId(str_bytes(name))).with_topics(None);
        OffsetFetchRequest::default().with_groups(vec![group])
    } else {
        OffsetFetchRequest::default().with_group_id(GroupId(str_bytes(name))).with_topics(None)
    };
    let response = connection.call(&request).await?;
    let what = || format!("could not read the committed offsets of group {name}");
    let check = |code: i16| Grant::group(Operation::Describe, name).check(what, code, None);
    check(response.error_code)?;

    let mut offsets = Offsets::new();
    for topic in response.topics {
        for partition in topic.partitions {
            check(partition.error_code)?;
            offsets.insert((topic.name.0.to_string(), partition.partition_index), partition.committed_offset);
        }
    }
    for group in response.groups {
        check(group.error_code)?;
        for topic in group.topics {
            for partition in topic.partitions {
                check(partition.error_code)?;
                offsets.insert(
                    (topic.name.0.to_string(), partition.partition_index),
                    partition.committed_offset,
                );
            }
        }
    }
    offsets.retain(|_, offset| *offset >= 0);
    Ok(offsets)
}
