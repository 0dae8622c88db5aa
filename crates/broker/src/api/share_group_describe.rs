//! ShareGroupDescribe (key 77, KIP-932): state and members of share groups.

use std::sync::Arc;

use kafka_protocol::messages::{
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, TopicName,
    share_group_describe_response::{Assignment, DescribedGroup, Member, TopicPartitions},
};
use kafka_protocol::protocol::StrBytes;
use norn_coordinators::coordinator::Coordinators;
use norn_core::{
    acl::{OPERATIONS_NOT_REQUESTED, Operation, Resource},
    group::{
        Coordinator, Refusal,
        share::{ASSIGNOR_NAME, DescribedShareGroup, DescribedShareMember},
    },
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

pub(super) async fn handle(
    call: Call,
    request: ShareGroupDescribeRequest,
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
                    query_group(&access, &coordinators, deadline, id, Coordinator::describe_share_group)
                        .await;
                let described = match found.unwrap_or_else(|code| Err(code.into())) {
                    Ok(group) => fill(group, &access, &controller.image()).await,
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
        groups.respond(ShareGroupDescribeResponse::default(), ShareGroupDescribeResponse::with_groups)
    }))
}

/// As in Kafka, a client that may not describe an assigned topic learns nothing of the group.
async fn fill(group: DescribedShareGroup, access: &Access, image: &Image) -> Result<DescribedGroup, Refusal> {
    let mut members = Vec::with_capacity(group.members.len());
    let mut yielder = Yielder::default();
    for DescribedShareMember { id, metadata, current } in group.members {
        let mut topics = Vec::with_capacity(current.partitions.len());
        for (topic_id, indexes) in current.partitions.iter() {
            yielder.tick().await;
            let Some(topic) = image.topic(*topic_id) else { continue };
            if access.check(Operation::Describe, Resource::topic(&topic.name)).await.is_err() {
                let message =
                    "The group has described topic(s) that the client is not authorized to describe.";
                return Err(Refusal::new(ErrorCode::TopicAuthorizationFailed, message));
            }
            topics.push(
                TopicPartitions::default()
                    .with_topic_id(topic_id.0)
                    .with_topic_name(TopicName(str_bytes(&topic.name)))
                    .with_partitions(indexes.iter().map(|index| index.0).collect()),
            );
        }
        members.push(
            Member::default()
                .with_member_id(str_bytes(&id))
                .with_rack_id(nullable_str_bytes(&metadata.rack_id))
                .with_member_epoch(current.epoch)
                .with_client_id(str_bytes(&metadata.client_id))
                .with_client_host(str_bytes(&metadata.client_host))
                .with_subscribed_topic_names(
                    metadata.topic_names.iter().map(|name| TopicName(borrowed_str_bytes(name))).collect(),
                )
                .with_assignment(Assignment::default().with_topic_partitions(topics)),
        );
    }
    Ok(DescribedGroup::default()
        .with_group_state(str_bytes(group.state))
        .with_group_epoch(group.epoch)
        .with_assignment_epoch(group.assignment_epoch)
        .with_assignor_name(str_bytes(ASSIGNOR_NAME))
        .with_members(members))
}
