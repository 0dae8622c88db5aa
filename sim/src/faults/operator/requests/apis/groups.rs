//! Requests that list and describe groups. A response must match the coordinators' state at the time of the query. For the
//! operator's own group, it must also match the effects of the operator's requests.

use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use norn_clients::workload::requests::subscription;
use norn_core::assignor::Assignment;
use norn_core::group::{GroupType, partition_for};
use norn_core::metadata::Image;
use norn_protocol::ErrorCode::*;
use norn_protocol::types::{NodeId, TopicId};
use uuid::Uuid;

use super::draw::{OFFSETS_TOPIC, UNKNOWN};
use super::membership::{PROTOCOL, TOPIC};
use super::witness::Group;
use super::{Api, Case, DESCRIPTION, Draw, Expected, Needs, OwnGroup, partition_of, sorted, text};

const STATES: [&str; 6] =
    ["Empty", "Stable", "stable", "PreparingRebalance", "CompletingRebalance", "Reconciling"];

/// A group of any type. Fields that its type lacks have their defaults.
#[derive(Debug, Default, PartialEq)]
struct GroupRow {
    state: String,
    /// The protocol of a classic group, or the assignor of a consumer group.
    protocol: String,
    /// The epochs of the group and of its assignment.
    epochs: [i32; 2],
    members: Vec<MemberRow>,
}

#[derive(Debug, Default, PartialEq)]
struct MemberRow {
    id: String,
    instance: Option<String>,
    /// The client's id and host.
    client: [String; 2],
    epoch: i32,
    is_classic: bool,
    topics: Vec<String>,
    assigned: Vec<(Uuid, i32)>,
    target: Vec<(Uuid, i32)>,
    /// The subscription and the assignment in a classic group.
    opaque: [Bytes; 2],
}

impl MemberRow {
    fn new(id: &str, client_id: &str, client_host: &str) -> Self {
        Self { id: id.to_owned(), client: [client_id.to_owned(), client_host.to_owned()], ..Self::default() }
    }
}

/// The expectation for a request to the coordinator of this id in an internal topic.
pub fn at_coordinator(image: &Image, topic: &str, id: &str, node: NodeId) -> Expected {
    let Some(count) = image.topic_by_name(topic).map(|topic| topic.partition_count()) else {
        return Expected::valid().must_fail(true);
    };
    let leader =
        partition_of(image, topic, partition_for(id, count).0).and_then(|partition| partition.leader);
    Expected::valid().may(leader != Some(node), NotCoordinator)
}

/// Requires that a listing queried the coordinator of each partition that the broker leads.
pub fn require_coordinators(case: &mut Case, topic: &str, queried: &[i32]) {
    let count = case.seen.images[0].topic_by_name(topic).map_or(0, |topic| topic.partition_count());
    let leads = |image: &Image, index: i32| {
        partition_of(image, topic, index).is_some_and(|partition| partition.leader == Some(case.node))
    };
    let skipped = (0..count)
        .find(|index| !queried.contains(index) && case.seen.images.iter().all(|image| leads(image, *index)));
    if let Some(index) = skipped {
        case.is_tolerable = true;
        case.report(DESCRIPTION, format!("the listing lacks the coordinator of {topic}-{index}"));
    }
}

impl Api for ListGroupsRequest {
    const NEEDS: Needs = Needs::Partitions;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let mut request = Self::default();
        if draw.version >= 4 {
            request.states_filter = draw.filter_of(|| text(draw.mostly(&STATES, &[UNKNOWN])));
        }
        if draw.version >= 5 {
            request.types_filter =
                draw.filter_of(|| text(draw.mostly(&["classic", "Consumer", "share"], &[UNKNOWN])));
        }
        Some(request)
    }

    fn check(&self, response: &ListGroupsResponse, case: &mut Case) {
        if !case.expect_success("the listing", response.error_code) {
            return;
        }
        // Version 4 has added the state, and version 5 the type.
        let field_count = case.version.clamp(3, 5) as usize - 1;
        let row = |fields: [&str; 4]| format!("the group {:?}", &fields[..field_count]);
        let admits = |filter: &[StrBytes], name: &str| {
            filter.is_empty() || filter.iter().any(|wanted| wanted.as_str().eq_ignore_ascii_case(name))
        };
        let select = |groups: &[Group]| -> BTreeSet<String> {
            let all = groups.iter().map(|group| &group.listed);
            let chosen = all.filter(|group| {
                admits(&self.states_filter, group.state) && admits(&self.types_filter, group.kind.name())
            });
            chosen
                .map(|group| row([&*group.group_id, &*group.protocol_type, group.state, group.kind.name()]))
                .collect()
        };
        let sources: Vec<Vec<_>> = case
            .seen
            .groups
            .values()
            .map(|states| states.iter().map(|groups| select(groups)).collect())
            .collect();
        let found: Vec<_> = response
            .groups
            .iter()
            .map(|group| {
                row([
                    group.group_id.as_str(),
                    group.protocol_type.as_str(),
                    group.group_state.as_str(),
                    group.group_type.as_str(),
                ])
            })
            .collect();
        case.lists(&found, &sources);

        let queried: Vec<i32> = case.seen.groups.keys().copied().collect();
        require_coordinators(case, OFFSETS_TOPIC, &queried);
        let known = case.seen.groups.values().filter_map(|states| states.last()).flatten();
        case.notes.ids = known.map(|group| group.listed.group_id.to_string()).collect();
    }
}

/// The round's own group if it has this type, or else all groups of the broker, whatever their types.
fn draw_ids(draw: &mut Draw, kind: GroupType) -> Option<Vec<GroupId>> {
    if draw.notes.group.is_some() {
        return Some(vec![OwnGroup::aimed_at(draw, &[kind])?.group_id()]);
    }
    draw.needs = Some(Needs::Partitions);
    let mut ids = draw.notes.ids.clone();
    if draw.is_odd() {
        ids.push(UNKNOWN.to_owned());
    }
    (!ids.is_empty()).then(|| ids.iter().map(|id| GroupId(text(id))).collect())
}

/// Checks the description of one group. `describe` returns the expected row for a group of the API's type.
fn check_group(
    case: &mut Case,
    id: &str,
    code: i16,
    found: GroupRow,
    describe: impl Fn(&Group, &Image) -> Option<GroupRow>,
) {
    let node = case.node;
    let rule = |image: &Image| at_coordinator(image, OFFSETS_TOPIC, id, node);
    let is_missing = code == GroupIdNotFound.code();
    if !is_missing && !case.expect(id, code, rule) {
        return;
    }

    // Old versions of DescribeGroups call a missing group dead.
    let is_alive = |row: &GroupRow| row.state != "Dead";
    let found = if is_missing { None } else { Some(found).filter(is_alive) };
    let mut known = vec![];
    for image in &case.seen.images {
        let Some(topic) = image.topic_by_name(OFFSETS_TOPIC) else { continue };
        let index = partition_for(id, topic.partition_count());
        for groups in case.seen.groups.get(&index.0).into_iter().flatten() {
            let group = groups.iter().find(|group| &*group.listed.group_id == id);
            known.push(group.and_then(|group| describe(group, image)).filter(is_alive));
        }
    }
    known.dedup();
    let members: Vec<String> =
        found.iter().flat_map(|row| &row.members).map(|member| member.id.clone()).collect();
    case.among(&format!("the group {id}"), found, &known);

    if case.notes.group.is_some() {
        let own = OwnGroup::for_case(case).member.clone();
        case.equal("the members of the operator's group", members, own.into_iter().collect());
    }
}

/// The partitions of an assignment, without those of deleted topics.
fn assigned(assignment: &Assignment, image: &Image) -> Vec<(Uuid, i32)> {
    let mut partitions = vec![];
    for (TopicId(id), indexes) in assignment.iter().filter(|(id, _)| image.topic(**id).is_some()) {
        partitions.extend(indexes.iter().map(|index| (*id, index.0)));
    }
    partitions
}

fn flattened<'a>(topics: impl Iterator<Item = (Uuid, &'a Vec<i32>)>) -> Vec<(Uuid, i32)> {
    sorted(topics.flat_map(|(id, indexes)| indexes.iter().map(move |index| (id, *index))))
}

impl Api for DescribeGroupsRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        Some(Self::default().with_groups(draw_ids(draw, GroupType::Classic)?))
    }

    fn check(&self, response: &DescribeGroupsResponse, case: &mut Case) {
        case.responds_to_each(response.groups.iter().map(|group| &group.group_id), self.groups.iter());
        let version = case.version;
        for group in &response.groups {
            let members = group.members.iter().map(|member| MemberRow {
                instance: member.group_instance_id.as_deref().map(str::to_owned),
                opaque: [member.member_metadata.clone(), member.member_assignment.clone()],
                ..MemberRow::new(&member.member_id, &member.client_id, &member.client_host)
            });
            let found = GroupRow {
                state: group.group_state.to_string(),
                protocol: group.protocol_data.to_string(),
                members: members.collect(),
                ..GroupRow::default()
            };
            check_group(case, &group.group_id, group.error_code, found, |known, _| {
                classic_row(known, version)
            });

            if version < 6 && group.error_code == GroupIdNotFound.code() {
                case.report(
                    DESCRIPTION,
                    "the response has GROUP_ID_NOT_FOUND, but this API version must not return that error"
                        .to_owned(),
                );
            }
            if let (Some(_), Some(member)) = (&case.notes.group, group.members.first()) {
                let found = (
                    group.group_state.as_str(),
                    group.protocol_data.as_str(),
                    member.member_metadata.clone(),
                );
                case.equal(
                    "the state, protocol and subscription",
                    found,
                    ("Stable", PROTOCOL, subscription(TOPIC)),
                );
            }
        }
    }
}

fn classic_row(group: &Group, version: i16) -> Option<GroupRow> {
    let group = group.classic.as_ref()?;
    let members = group.members.iter().map(|member| MemberRow {
        instance: if version >= 4 { member.instance_id.as_deref().map(str::to_owned) } else { None },
        opaque: [member.metadata.clone(), member.assignment.clone()],
        ..MemberRow::new(&member.member_id, &member.client_id, &member.client_host)
    });
    Some(GroupRow {
        state: group.state.to_owned(),
        protocol: group.protocol.to_string(),
        members: members.collect(),
        ..GroupRow::default()
    })
}

impl Api for ConsumerGroupDescribeRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        Some(Self::default().with_group_ids(draw_ids(draw, GroupType::Consumer)?))
    }

    fn check(&self, response: &ConsumerGroupDescribeResponse, case: &mut Case) {
        case.responds_to_each(response.groups.iter().map(|group| &group.group_id), self.group_ids.iter());
        let version = case.version;
        let partitions = |assignment: &consumer_group_describe_response::Assignment| {
            flattened(assignment.topic_partitions.iter().map(|topic| (topic.topic_id, &topic.partitions)))
        };
        for group in &response.groups {
            let members = group.members.iter().map(|member| MemberRow {
                instance: member.instance_id.as_deref().map(str::to_owned),
                epoch: member.member_epoch,
                is_classic: member.member_type == 0,
                topics: member.subscribed_topic_names.iter().map(|name| name.to_string()).collect(),
                assigned: partitions(&member.assignment),
                target: partitions(&member.target_assignment),
                ..MemberRow::new(&member.member_id, &member.client_id, &member.client_host)
            });
            let found = GroupRow {
                state: group.group_state.to_string(),
                protocol: group.assignor_name.to_string(),
                epochs: [group.group_epoch, group.assignment_epoch],
                members: members.collect(),
            };
            check_group(case, &group.group_id, group.error_code, found, |known, image| {
                consumer_row(known, image, version)
            });
        }
    }
}

fn consumer_row(group: &Group, image: &Image, version: i16) -> Option<GroupRow> {
    let group = group.consumer.as_ref()?;
    let members = group.members.iter().map(|member| MemberRow {
        instance: member.instance_id.as_deref().map(str::to_owned),
        epoch: member.epoch,
        is_classic: version >= 1 && member.is_classic,
        topics: member.topic_names.iter().map(|name| name.to_string()).collect(),
        assigned: assigned(&member.assigned, image),
        target: assigned(&member.target, image),
        ..MemberRow::new(&member.member_id, &member.client_id, &member.client_host)
    });
    Some(GroupRow {
        state: group.state.to_owned(),
        protocol: group.assignor.name().to_owned(),
        epochs: [group.epoch, group.assignment_epoch],
        members: members.collect(),
    })
}

impl Api for ShareGroupDescribeRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        Some(Self::default().with_group_ids(draw_ids(draw, GroupType::Share)?))
    }

    fn check(&self, response: &ShareGroupDescribeResponse, case: &mut Case) {
        case.responds_to_each(response.groups.iter().map(|group| &group.group_id), self.group_ids.iter());
        for group in &response.groups {
            let members = group.members.iter().map(|member| MemberRow {
                epoch: member.member_epoch,
                topics: member.subscribed_topic_names.iter().map(|name| name.to_string()).collect(),
                assigned: flattened(
                    member
                        .assignment
                        .topic_partitions
                        .iter()
                        .map(|topic| (topic.topic_id, &topic.partitions)),
                ),
                ..MemberRow::new(&member.member_id, &member.client_id, &member.client_host)
            });
            let found = GroupRow {
                state: group.group_state.to_string(),
                epochs: [group.group_epoch, group.assignment_epoch],
                members: members.collect(),
                ..GroupRow::default()
            };
            check_group(case, &group.group_id, group.error_code, found, share_row);
        }
    }
}

fn share_row(group: &Group, image: &Image) -> Option<GroupRow> {
    let group = group.share.as_ref()?;
    let members = group.members.iter().map(|member| MemberRow {
        epoch: member.current.epoch,
        topics: member.metadata.topic_names.iter().map(|name| name.to_string()).collect(),
        assigned: assigned(&member.current.partitions, image),
        ..MemberRow::new(&member.id, &member.metadata.client_id, &member.metadata.client_host)
    });
    Some(GroupRow {
        state: group.state.to_owned(),
        epochs: [group.epoch, group.assignment_epoch],
        members: members.collect(),
        ..GroupRow::default()
    })
}
