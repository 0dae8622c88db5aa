//! ConsumerGroupDescribe (key 69, KIP-848): epochs, members and assignments of consumer groups.

use std::{collections::BTreeSet, sync::Arc};

use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, TopicName,
    consumer_group_describe_response::{Assignment as Assigned, DescribedGroup, Member, TopicPartitions},
};
use kafka_protocol::protocol::StrBytes;
use norn_coordinators::coordinator::Coordinators;
use norn_core::{
    acl::{OPERATIONS_NOT_REQUESTED, Operation, Resource},
    assignor::Assignment,
    group::{Coordinator, DescribedConsumer, DescribedConsumerGroup, Refusal},
    metadata::Image,
};
use norn_node::{budgets::Budgets, controller::Controller};
use norn_protocol::ErrorCode;

use super::{
    Access, Call, Yielder,
    common::{
        coordinators::group::{COORDINATOR_TIMEOUT, query_group},
        limits::listing::{Listing, RESPONSE_FULL, response_full_message},
        request::strings::{borrowed_str_bytes, nullable_str_bytes, str_bytes},
    },
};
use crate::server::Reply;

/// From this version on, a member's description says which protocol it speaks.
const MEMBER_TYPE_SINCE: i16 = 1;

pub(super) async fn handle(
    call: Call,
    request: ConsumerGroupDescribeRequest,
    coordinators: &Arc<Coordinators>,
    controller: &Controller,
    budgets: &Budgets,
) -> Reply {
    let responder = call.responder();
    let deadline = call.received + COORDINATOR_TIMEOUT;
    let access = call.access.clone();
    let coordinators = coordinators.clone();
    let controller = controller.clone();
    let mut groups = Listing::new(responder, budgets);
    Reply::Pending(Box::pin(async move {
        for id in &request.group_ids {
            let failed = |code: ErrorCode, message| {
                let response =
                    DescribedGroup::default().with_group_id(id.clone()).with_error_code(code.code());
                response.with_error_message(message).with_authorized_operations(OPERATIONS_NOT_REQUESTED)
            };
            let described = async {
                let found =
                    query_group(&access, &coordinators, deadline, id, Coordinator::describe_consumer_group);
                let described = match found.await.unwrap_or_else(|error| Err(error.into())) {
                    Ok(group) => describe(&group, &controller.image(), &access, responder.version).await,
                    Err(refusal) => Err(refusal),
                };
                match described {
                    Ok(response) => response.with_group_id(id.clone()).with_authorized_operations(
                        access.operations(request.include_authorized_operations, Resource::group(id)),
                    ),
                    Err(Refusal { code, message }) => failed(code, message.map(StrBytes::from_string)),
                }
            };
            groups.add(described, || failed(RESPONSE_FULL, response_full_message())).await;
        }
        groups.respond(ConsumerGroupDescribeResponse::default(), ConsumerGroupDescribeResponse::with_groups)
    }))
}

/// Describes one group. As in Kafka, the client must be allowed to describe each assigned topic.
async fn describe(
    group: &DescribedConsumerGroup,
    image: &Image,
    access: &Access,
    version: i16,
) -> Result<DescribedGroup, Refusal> {
    let mut members = vec![];
    let mut checked = BTreeSet::new();
    let mut yielder = Yielder::default();
    for member in &group.members {
        yielder.tick().await;
        for id in member.assigned.keys().chain(member.target.keys()) {
            yielder.tick().await;
            let Some(topic) = image.topic(*id) else { continue };
            let is_new = checked.insert(*id);
            if !is_new {
                continue;
            }
            if access.check(Operation::Describe, Resource::topic(&topic.name)).await.is_err() {
                let message =
                    "The group has described topic(s) that the client is not authorized to describe.";
                return Err(Refusal {
                    code: ErrorCode::TopicAuthorizationFailed,
                    message: Some(message.to_owned()),
                });
            }
        }
        let described = describe_member(member, image);
        members.push(if version >= MEMBER_TYPE_SINCE {
            described.with_member_type(i8::from(!member.is_classic))
        } else {
            described
        });
    }
    Ok(DescribedGroup::default()
        .with_group_state(str_bytes(group.state))
        .with_group_epoch(group.epoch)
        .with_assignment_epoch(group.assignment_epoch)
        .with_assignor_name(str_bytes(group.assignor.name()))
        .with_members(members))
}

fn describe_member(member: &DescribedConsumer, image: &Image) -> Member {
    Member::default()
        .with_member_id(str_bytes(&member.member_id))
        .with_instance_id(nullable_str_bytes(&member.instance_id))
        .with_rack_id(nullable_str_bytes(&member.rack_id))
        .with_member_epoch(member.epoch)
        .with_client_id(str_bytes(&member.client_id))
        .with_client_host(str_bytes(&member.client_host))
        .with_subscribed_topic_names(
            member.topic_names.iter().map(|name| TopicName(borrowed_str_bytes(name))).collect(),
        )
        .with_subscribed_topic_regex(Some(nullable_str_bytes(&member.pattern).unwrap_or_default()))
        .with_assignment(named(&member.assigned, image))
        .with_target_assignment(named(&member.target, image))
}

/// An assignment with the names of its topics. Deleted topics are left out.
fn named(assignment: &Assignment, image: &Image) -> Assigned {
    let topics = assignment.iter().filter_map(|(id, indexes)| {
        let name = TopicName(str_bytes(&image.topic(*id)?.name));
        let topic = TopicPartitions::default().with_topic_id(id.0).with_topic_name(name);
        Some(topic.with_partitions(indexes.iter().map(|index| index.0).collect()))
    });
    Assigned::default().with_topic_partitions(topics.collect())
}
