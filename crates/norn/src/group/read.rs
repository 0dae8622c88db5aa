//! Reads a group of any type from its coordinator. Each group type has its own describe API, which reports groups of other types
//! as not found.

use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId, ShareGroupDescribeRequest, TopicName,
};
use norn_core::{acl::Operation, group::GroupType};
use norn_protocol::{ErrorCode, StrBytes};

use super::start_offsets;
use crate::client::assignment::assigned_partitions;
use crate::client::offsets::Offsets;
use crate::client::{Client, ClientError, Connection, Grant, Partition, committed, str_bytes, until_ready};

/// The state of a group that does not exist.
const DEAD: &str = "Dead";

/// A group's state, as reported by its coordinator.
pub(super) struct Group {
    pub coordinator: i32,
    pub described: Described,
    /// The committed offsets, or the start offsets of a share group.
    pub committed: Offsets,
}

pub(super) struct Described {
    pub kind: GroupType,
    pub state: String,
    /// The assignor's name. Empty while the group has no assignor.
    pub assignor: String,
    pub members: Vec<Member>,
}

pub(super) struct Member {
    pub id: String,
    pub host: String,
    pub client: String,
    pub partitions: Vec<Partition>,
}

impl Group {
    /// Reads the group from its coordinator. An authorization error names `operation`, the operation that the caller is about to
    /// perform.
    pub async fn read(client: &mut Client, name: &str, operation: Operation) -> Result<Group, ClientError> {
        until_ready(async || {
            let coordinator = client.coordinator(name, operation).await?;
            let described = describe(client.broker(coordinator).await?, name).await?;
            let committed = match described.kind {
                GroupType::Share => start_offsets::read(client.broker(coordinator).await?, name).await?,
                GroupType::Classic | GroupType::Consumer => committed(client, name).await?,
            };
            Ok(Group { coordinator, described, committed })
        })
        .await
    }

    pub fn exists(&self) -> bool {
        self.described.state != DEAD || !self.committed.is_empty()
    }
}

async fn describe(coordinator: &mut Connection, name: &str) -> Result<Described, ClientError> {
    let mut found = classic(coordinator, name).await?;
    if found.is_none() && coordinator.version_of::<ConsumerGroupDescribeRequest>().is_ok() {
        found = consumer(coordinator, name).await?;
    }
    if found.is_none() && coordinator.version_of::<ShareGroupDescribeRequest>().is_ok() {
        found = share(coordinator, name).await?;
    }
    let kind = GroupType::Classic;
    let state = DEAD.to_owned();
    Ok(found.unwrap_or(Described { kind, state, assignor: String::new(), members: vec![] }))
}

/// Returns whether a describe response found the group, which means that the group has the type of that API.
fn is_found(name: &str, code: i16, message: &Option<StrBytes>) -> Result<bool, ClientError> {
    let what = || format!("group {name}");
    match ErrorCode::try_from_code(code) {
        Some(ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion) => Ok(false),
        Some(code @ ErrorCode::TopicAuthorizationFailed) => Err(ClientError::Denied {
            what: what(),
            code,
            grant: "DESCRIBE permission is required on each of the group's topics".to_owned(),
        }),
        _ => Grant::group(Operation::Describe, name).check(what, code, message.as_deref()).map(|()| true),
    }
}

async fn classic(coordinator: &mut Connection, name: &str) -> Result<Option<Described>, ClientError> {
    let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(str_bytes(name))]);
    let group = coordinator.call(&request).await?.groups.into_iter().next().unwrap_or_default();
    // Before version 6, the state of a group that does not exist is "Dead" without an error.
    let exists =
        is_found(name, group.error_code, &group.error_message)? && group.group_state.as_str() != DEAD;
    let members = group.members.iter().map(|member| Member {
        id: member.member_id.to_string(),
        host: member.client_host.to_string(),
        client: member.client_id.to_string(),
        partitions: assigned_partitions(&member.member_assignment),
    });
    let state = group.group_state.to_string();
    let assignor = group.protocol_data.to_string();
    Ok(exists.then(|| Described { kind: GroupType::Classic, state, assignor, members: members.collect() }))
}

/// Generates the describe functions for consumer groups and share groups, whose messages are different types with the same
/// fields.
macro_rules! describe_with {
    ($function:ident, $request:ident, $kind:expr) => {
        async fn $function(
            coordinator: &mut Connection,
            name: &str,
        ) -> Result<Option<Described>, ClientError> {
            let request = $request::default().with_group_ids(vec![GroupId(str_bytes(name))]);
            let group = coordinator.call(&request).await?.groups.into_iter().next().unwrap_or_default();
            let exists = is_found(name, group.error_code, &group.error_message)?;
            let members = group.members.iter().map(|member| {
                let topics = member.assignment.topic_partitions.iter();
                Member {
                    id: member.member_id.to_string(),
                    host: member.client_host.to_string(),
                    client: member.client_id.to_string(),
                    partitions: topics
                        .flat_map(|topic| partitions(&topic.topic_name, &topic.partitions))
                        .collect(),
                }
            });
            let state = group.group_state.to_string();
            let assignor = group.assignor_name.to_string();
            Ok(exists.then(|| Described { kind: $kind, state, assignor, members: members.collect() }))
        }
    };
}

describe_with!(consumer, ConsumerGroupDescribeRequest, GroupType::Consumer);
describe_with!(share, ShareGroupDescribeRequest, GroupType::Share);

fn partitions(topic: &TopicName, indexes: &[i32]) -> Vec<Partition> {
    indexes.iter().map(|index| (topic.0.to_string(), *index)).collect()
}
