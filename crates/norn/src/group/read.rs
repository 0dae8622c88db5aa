//! Reads groups of any type from their coordinators, many in each request. Each group type has its own describe API, which reports
//! groups of other types as not found.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId, ListGroupsRequest,
    ShareGroupDescribeRequest, TopicName,
};
use kafka_protocol::protocol::Request;
use norn_core::{acl::Operation, group::GroupType};
use norn_protocol::{ErrorCode, StrBytes};

use super::start_offsets;
use crate::client::assignment::assigned_partitions;
use crate::client::offsets::Offsets;
use crate::client::{
    Brokers, ByCoordinator, Client, ClientError, Coordinated, Grant, Partition, call_all, call_in_batches,
    committed_by_group, str_bytes, until_complete,
};
use crate::preview::is_authorized;

/// The state of a group that does not exist.
const DEAD: &str = "Dead";
/// The state of a group without members.
const EMPTY: &str = "Empty";
/// A broker limits the size of a response, and a group may have thousands of members.
const GROUPS_PER_REQUEST: usize = 250;

/// Groups by their names.
pub type Groups = BTreeMap<String, Group>;

/// A group's state, as reported by its coordinator.
#[derive(Default)]
pub struct Group {
    pub coordinator: i32,
    /// The name of the group's type. Kafka has types besides those of [`GroupType`].
    pub kind: String,
    pub state: String,
    /// The protocol type in ListGroups, such as `consumer` or `connect`.
    pub protocol: String,
    /// The assignor's name. Empty while the group has no assignor.
    pub assignor: String,
    pub members: Vec<Member>,
    /// The committed offsets, or the start offsets of a share group.
    pub committed: Offsets,
    /// Whether `members` has been read.
    pub is_described: bool,
    /// Whether `committed` has been read.
    pub has_offsets: bool,
    /// The operations that this client may perform on the group, if the coordinator has reported them.
    pub operations: Option<i32>,
}

pub struct Member {
    pub id: String,
    pub host: String,
    pub client: String,
    pub partitions: Vec<Partition>,
}

impl Group {
    pub fn exists(&self) -> bool {
        self.state != DEAD || !self.committed.is_empty()
    }

    pub fn is_share(&self) -> bool {
        self.kind == GroupType::Share.name()
    }

    pub fn is_complete(&self) -> bool {
        self.is_described && self.has_offsets
    }

    /// Returns the number of members, if it is known.
    pub fn member_count(&self) -> Option<usize> {
        self.is_described.then_some(self.members.len())
    }

    /// Returns what the group's offsets are called.
    pub fn offset_noun(&self) -> &'static str {
        if self.is_share() { "start offset" } else { "committed offset" }
    }

    /// Fails unless the group exists. `what` is the beginning of the error message, as in the following checks.
    pub fn check_exists(&self, what: &str) -> Result<(), ClientError> {
        if self.exists() { Ok(()) } else { Err(rejected(what, ErrorCode::GroupIdNotFound)) }
    }

    /// Fails if the group has members.
    pub fn check_empty(&self, what: &str) -> Result<(), ClientError> {
        if self.members.is_empty() { Ok(()) } else { Err(rejected(what, ErrorCode::NonEmptyGroup)) }
    }

    /// Fails as a change would if the client may not perform this operation on the group.
    pub fn check_grant(&self, name: &str, operation: Operation, what: &str) -> Result<(), ClientError> {
        if self.operations.is_some_and(|operations| !is_authorized(operations, operation)) {
            return Err(Grant::group(operation, name).denied(what.to_owned()));
        }
        Ok(())
    }
}

fn rejected(what: &str, code: ErrorCode) -> ClientError {
    ClientError::Rejected { what: what.to_owned(), code, message: None }
}

/// Returns the partitions in which any of the groups has an offset or a member.
pub fn partitions_of(groups: &Groups) -> BTreeSet<Partition> {
    let mut partitions = BTreeSet::new();
    for group in groups.values() {
        partitions.extend(group.committed.keys());
        partitions.extend(group.members.iter().flat_map(|member| &member.partitions));
    }
    partitions.into_iter().cloned().collect()
}

/// Lists the groups of these brokers, without their members and offsets.
pub async fn list(brokers: &mut impl Brokers, ids: &[i32], errors: &mut Vec<ClientError>) -> Groups {
    let mut groups = Groups::new();
    let responses = call_all(brokers, ids, ListGroupsRequest::default(), errors).await;
    for (coordinator, response) in responses {
        let what = || format!("could not list the groups of broker {coordinator}");
        errors.extend(ClientError::check(what, response.error_code, None).err());
        for listed in response.groups {
            // A broker that reports no group type supports only one type.
            let kind = match listed.group_type.as_str() {
                "" => GroupType::Classic.name(),
                kind => kind,
            };
            let group = Group {
                coordinator,
                kind: kind.to_lowercase(),
                state: listed.group_state.to_string(),
                protocol: listed.protocol_type.to_string(),
                is_described: listed.group_state.as_str() == EMPTY,
                ..Group::default()
            };
            groups.insert(listed.group_id.0.to_string(), group);
        }
    }
    groups
}

/// Adds the members and offsets to groups that [`list`] has returned. A group stays incomplete if its coordinator fails.
pub async fn complete(brokers: &mut impl Brokers, groups: &mut Groups, errors: &mut Vec<ClientError>) {
    let classic = undescribed(groups, GroupType::Classic);
    describe::<DescribeGroupsRequest>(brokers, groups, classic, errors).await;
    let consumer = undescribed(groups, GroupType::Consumer);
    describe::<ConsumerGroupDescribeRequest>(brokers, groups, consumer, errors).await;
    let share = undescribed(groups, GroupType::Share);
    describe::<ShareGroupDescribeRequest>(brokers, groups, share, errors).await;
    read_offsets(brokers, groups, errors).await;
}

/// Reads the groups with these names, also those that do not exist. A group that cannot be read is missing, and leaves an error.
/// An authorization error names `operation`, the operation that the caller is about to perform.
pub async fn named(
    client: &mut Client,
    names: &[String],
    operation: Operation,
) -> Result<(Groups, Vec<ClientError>), ClientError> {
    until_complete(async |errors: &mut Vec<ClientError>| {
        let names = Coordinated::Group.find(client, names, operation, errors).await?;
        let mut groups = Groups::new();
        for (&coordinator, names) in &names {
            groups.extend(names.iter().map(|name| (name.clone(), Group { coordinator, ..Group::default() })));
        }

        let names = describe::<DescribeGroupsRequest>(client, &mut groups, names, errors).await;
        let names = describe::<ConsumerGroupDescribeRequest>(client, &mut groups, names, errors).await;
        let names = describe::<ShareGroupDescribeRequest>(client, &mut groups, names, errors).await;
        for (coordinator, names) in names {
            for name in names {
                let kind = GroupType::Classic.name().to_owned();
                let state = DEAD.to_owned();
                groups
                    .insert(name, Group { coordinator, kind, state, is_described: true, ..Group::default() });
            }
        }

        groups.retain(|_, group| group.is_described);
        read_offsets(client, &mut groups, errors).await;
        groups.retain(|_, group| group.has_offsets);
        Ok(groups)
    })
    .await
}

/// Reads one group, like [`named`].
pub async fn one(client: &mut Client, name: &str, operation: Operation) -> Result<Group, ClientError> {
    let (mut groups, mut errors) = named(client, &[name.to_owned()], operation).await?;
    let omitted = || rejected(&format!("could not read group {name}"), ErrorCode::UnknownServerError);
    groups.remove(name).ok_or_else(|| errors.pop().unwrap_or_else(omitted))
}

fn undescribed(groups: &Groups, kind: GroupType) -> ByCoordinator {
    by_coordinator(groups, |group| !group.is_described && group.kind == kind.name())
}

fn by_coordinator(groups: &Groups, is_selected: impl Fn(&Group) -> bool) -> ByCoordinator {
    let mut names = ByCoordinator::new();
    for (name, group) in groups.iter().filter(|(_, group)| is_selected(group)) {
        names.entry(group.coordinator).or_default().push(name.clone());
    }
    names
}

async fn read_offsets(brokers: &mut impl Brokers, groups: &mut Groups, errors: &mut Vec<ClientError>) {
    let sharing = by_coordinator(groups, Group::is_share);
    let committing = by_coordinator(groups, |group| !group.is_share());
    let commits = committed_by_group(brokers, committing, errors).await;
    // Start offsets come last. A coordinator gets them from other brokers, so a healthy one may time out here.
    let starts = start_offsets::read(brokers, &sharing, errors).await;
    for (name, offsets) in starts.into_iter().chain(commits) {
        if let Some(group) = groups.get_mut(&name) {
            group.committed = offsets;
            group.has_offsets = true;
        }
    }
}

/// Describes groups with the API `R`. Returns the names of the groups that do not have that API's type.
async fn describe<R: DescribeApi>(
    brokers: &mut impl Brokers,
    groups: &mut Groups,
    names: ByCoordinator,
    errors: &mut Vec<ClientError>,
) -> ByCoordinator {
    let mut supported = ByCoordinator::new();
    let mut not_found = ByCoordinator::new();
    for (coordinator, names) in names {
        match brokers.version_of::<R>(coordinator).await {
            Ok(_) => supported.entry(coordinator).or_default().extend(names),
            Err(ClientError::Unsupported { .. }) => not_found.entry(coordinator).or_default().extend(names),
            Err(error) => errors.push(error),
        }
    }

    let batches = call_in_batches(brokers, &supported, GROUPS_PER_REQUEST, R::request, errors).await;
    for batch in batches {
        for described in R::descriptions(batch.response) {
            let Some(group) = groups.get_mut(&described.name) else { continue };
            match described.is_found() {
                Ok(true) => {
                    group.kind = R::KIND.name().to_owned();
                    group.state = described.state;
                    group.assignor = described.assignor;
                    group.members = described.members;
                    group.operations = (described.operations >= 0).then_some(described.operations);
                    group.is_described = true;
                }
                Ok(false) => not_found.entry(batch.coordinator).or_default().push(described.name),
                Err(error) => errors.push(error),
            }
        }
    }
    not_found
}

/// One group in the response of any describe API.
struct Description {
    name: String,
    code: i16,
    message: Option<StrBytes>,
    state: String,
    assignor: String,
    members: Vec<Member>,
    operations: i32,
}

impl Description {
    /// Returns whether the group was found, which means that it has the type of the API.
    fn is_found(&self) -> Result<bool, ClientError> {
        let what = || format!("group {}", self.name);
        match ErrorCode::try_from_code(self.code) {
            Some(ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion) => Ok(false),
            Some(code @ ErrorCode::TopicAuthorizationFailed) => Err(ClientError::Denied {
                what: what(),
                code,
                grant: "DESCRIBE permission is required on each of the group's topics".to_owned(),
            }),
            _ => {
                Grant::group(Operation::Describe, &self.name).check(
                    what,
                    self.code,
                    self.message.as_deref(),
                )?;
                // Before version 6 of DescribeGroups, a group that does not exist has this state and no error.
                Ok(self.state != DEAD)
            }
        }
    }
}

/// The request that describes the groups of one type.
trait DescribeApi: Request {
    const KIND: GroupType;

    fn request(names: &[String]) -> Self;

    fn descriptions(response: Self::Response) -> Vec<Description>;
}

/// Implements [`DescribeApi`]. The messages of the three APIs are different types, but most of their fields have the same names.
macro_rules! describe_with {
    ($request:ident, $kind:expr, $with_ids:ident, $assignor:ident, |$member:ident| $partitions:expr) => {
        impl DescribeApi for $request {
            const KIND: GroupType = $kind;

            fn request(names: &[String]) -> Self {
                let ids = names.iter().map(|name| GroupId(str_bytes(name))).collect();
                $request::default().$with_ids(ids).with_include_authorized_operations(true)
            }

            fn descriptions(response: Self::Response) -> Vec<Description> {
                let mut descriptions = Vec::new();
                for group in response.groups {
                    let members = group.members.iter().map(|$member| Member {
                        id: $member.member_id.to_string(),
                        host: $member.client_host.to_string(),
                        client: $member.client_id.to_string(),
                        partitions: $partitions,
                    });
                    descriptions.push(Description {
                        name: group.group_id.0.to_string(),
                        code: group.error_code,
                        state: group.group_state.to_string(),
                        assignor: group.$assignor.to_string(),
                        members: members.collect(),
                        message: group.error_message,
                        operations: group.authorized_operations,
                    });
                }
                descriptions
            }
        }
    };
}

describe_with!(DescribeGroupsRequest, GroupType::Classic, with_groups, protocol_data, |member| {
    assigned_partitions(&member.member_assignment)
});
describe_with!(ConsumerGroupDescribeRequest, GroupType::Consumer, with_group_ids, assignor_name, |member| {
    let topics = member.assignment.topic_partitions.iter();
    topics.flat_map(|topic| partitions(&topic.topic_name, &topic.partitions)).collect()
});
describe_with!(ShareGroupDescribeRequest, GroupType::Share, with_group_ids, assignor_name, |member| {
    let topics = member.assignment.topic_partitions.iter();
    topics.flat_map(|topic| partitions(&topic.topic_name, &topic.partitions)).collect()
});

fn partitions(topic: &TopicName, indexes: &[i32]) -> Vec<Partition> {
    indexes.iter().map(|index| (topic.0.to_string(), *index)).collect()
}
