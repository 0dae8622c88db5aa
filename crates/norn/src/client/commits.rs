//! Reads and writes the committed offsets of groups.

use std::collections::BTreeMap;

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, OffsetFetchRequest, TopicName};
use norn_core::acl::Operation;

use super::offsets::Offsets;
use super::{
    Batch, Brokers, ByCoordinator, Client, ClientError, Grant, by_topic, call_in_batches, str_bytes,
};

/// From this version on, OffsetFetch takes several groups.
const BATCHES_SINCE: i16 = 8;
/// A broker limits the size of a response, and a group may have thousands of offsets.
const GROUPS_PER_REQUEST: usize = 250;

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
    let names = ByCoordinator::from([(coordinator, vec![name.to_owned()])]);
    let mut errors = Vec::new();
    let mut groups = committed_by_group(client, names, &mut errors).await;
    match errors.pop() {
        Some(error) => Err(error),
        None => Ok(groups.remove(name).unwrap_or_default()),
    }
}

/// Returns all committed offsets of these groups. A group whose offsets cannot be read is missing, and leaves an error.
pub async fn committed_by_group(
    brokers: &mut impl Brokers,
    names: ByCoordinator,
    errors: &mut Vec<ClientError>,
) -> BTreeMap<String, Offsets> {
    let mut batched = ByCoordinator::new();
    let mut single = ByCoordinator::new();
    for (coordinator, names) in names {
        match brokers.version_of::<OffsetFetchRequest>(coordinator).await {
            Ok(BATCHES_SINCE..) => batched.entry(coordinator).or_default().extend(names),
            Ok(_) => single.entry(coordinator).or_default().extend(names),
            Err(error) => errors.push(error),
        }
    }

    let mut outcomes = Vec::new();
    let batches = call_in_batches(brokers, &batched, GROUPS_PER_REQUEST, request_of_batch, errors).await;
    for group in batches.into_iter().flat_map(|batch| batch.response.groups) {
        let name = group.group_id.0.to_string();
        let partitions = group.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions
                .map(|found| (&topic.name, found.partition_index, found.committed_offset, found.error_code))
        });
        let outcome = collect_offsets(&name, group.error_code, partitions);
        outcomes.push((name, outcome));
    }
    let batches = call_in_batches(brokers, &single, 1, request_of_one, errors).await;
    for Batch { names, response, .. } in batches {
        let name = names.concat();
        let partitions = response.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions
                .map(|found| (&topic.name, found.partition_index, found.committed_offset, found.error_code))
        });
        let outcome = collect_offsets(&name, response.error_code, partitions);
        outcomes.push((name, outcome));
    }

    let mut groups = BTreeMap::new();
    for (name, outcome) in outcomes {
        match outcome {
            Ok(offsets) => {
                groups.insert(name, offsets);
            }
            Err(error) => errors.push(error),
        }
    }
    groups
}

fn request_of_batch(names: &[String]) -> OffsetFetchRequest {
    let group = |name: &String| {
        OffsetFetchRequestGroup::default().with_group_id(GroupId(str_bytes(name))).with_topics(None)
    };
    OffsetFetchRequest::default().with_groups(names.iter().map(group).collect())
}

fn request_of_one(names: &[String]) -> OffsetFetchRequest {
    OffsetFetchRequest::default().with_group_id(GroupId(str_bytes(&names[0]))).with_topics(None)
}

/// Checks the error codes of a group's response. Each partition has its topic, index, offset and error code.
fn collect_offsets<'a>(
    name: &str,
    code: i16,
    partitions: impl Iterator<Item = (&'a TopicName, i32, i64, i16)>,
) -> Result<Offsets, ClientError> {
    let what = || format!("could not read the committed offsets of group {name}");
    let check = |code: i16| Grant::group(Operation::Describe, name).check(what, code, None);
    check(code)?;

    let mut offsets = Offsets::new();
    for (topic, index, offset, code) in partitions {
        check(code)?;
        if offset >= 0 {
            offsets.insert((topic.0.to_string(), index), offset);
        }
    }
    Ok(offsets)
}
