//! ConsumerGroupHeartbeat (key 68, KIP-848): a member joins, stays in or leaves a consumer group, and learns its partitions.

use std::{collections::BTreeSet, sync::Arc};

use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
    consumer_group_heartbeat_response::{Assignment as Assigned, TopicPartitions},
};
use kafka_protocol::protocol::StrBytes;
use norn_config::{Config, GroupProtocols};
use norn_coordinators::coordinator::Coordinators;
use norn_core::{
    acl::{Operation, Resource},
    assignor::{Assignment, Assignor, Pattern},
    controller::Failure,
    group::{ConsumerHeartbeat, Describer, Event, HeartbeatReply, Refusal, Response},
};
use norn_env::{rand, task};
use norn_protocol::{ErrorCode, PartitionIndex, TopicId};
use uuid::Uuid;

use super::{
    Call, Responder, Yielder,
    common::{
        authorization::access::failure,
        coordinators::group::{COORDINATOR_TIMEOUT, ask_coordinator, client_host, client_id},
        request::strings::{nullable_shared_str, shared_str, str_bytes},
    },
};
use crate::server::{self, Reply};

/// The epoch with which a member joins.
const JOINING: i32 = 0;
/// The epoch with which a static member leaves temporarily.
const LEAVING_STATIC: i32 = -2;
/// The rebalance timeout value that means "unchanged".
const UNCHANGED: i32 = -1;

pub(super) async fn handle(
    call: Call,
    request: ConsumerGroupHeartbeatRequest,
    coordinators: &Coordinators,
    config: &Config,
) -> Reply {
    let responder = call.responder();
    let protocols = &config.group_protocols;
    let heartbeat = match admit(&call, &request, protocols).await {
        Ok(heartbeat) => Box::new(heartbeat),
        Err(refusal) => return Reply::Ready(encode(responder, Err(refusal))),
    };
    ask_coordinator(
        &call,
        coordinators,
        &request.group_id,
        call.received + COORDINATOR_TIMEOUT,
        |slot| Event::ConsumerHeartbeat { slot, request: heartbeat },
        move |response| match response {
            Ok(Response::ConsumerHeartbeat(reply)) => encode(responder, reply),
            Ok(_) => encode(responder, Err(ErrorCode::UnknownServerError.into())),
            Err(error) => encode(responder, Err(error.into())),
        },
    )
    .await
}

/// Authorizes and validates the request, and converts it for the coordinator.
async fn admit(
    call: &Call,
    request: &ConsumerGroupHeartbeatRequest,
    protocols: &GroupProtocols,
) -> Result<ConsumerHeartbeat, Refusal> {
    if !protocols.consumer_enabled {
        let message = "The broker's group.coordinator.rebalance.protocols does not include consumer: use \
             group.protocol=classic.";
        return Err(Refusal::new(ErrorCode::UnsupportedVersion, message));
    }
    let mut names = BTreeSet::new();
    let mut yielder = Yielder::default();
    for name in request.subscribed_topic_names.iter().flatten() {
        yielder.tick().await;
        let allowed = call.access.check(Operation::Describe, Resource::topic(name)).await;
        allowed.map_err(failure).map_err(|Failure { code, message }| Refusal::new(code, message))?;
        names.insert(shared_str(name));
    }
    if let Some(problem) = invalid_field(request, call.version) {
        return Err(Refusal::new(ErrorCode::InvalidRequest, problem));
    }

    let assignor = request.server_assignor.as_ref().map(|name| assignor(name, protocols)).transpose()?;
    if let Some(pattern) = &request.subscribed_topic_regex {
        task::compute(true, || Pattern::compile(pattern))
            .map_err(|error| Refusal::new(ErrorCode::InvalidRegularExpression, error.to_string()))?;
    }

    let mut owned = Assignment::new();
    for topic in request.topic_partitions.iter().flatten() {
        for index in &topic.partitions {
            yielder.tick().await;
            owned.entry(TopicId(topic.topic_id)).or_default().insert(PartitionIndex(*index));
        }
    }

    let access = call.access.lasting();
    Ok(ConsumerHeartbeat {
        group_id: shared_str(&request.group_id),
        member_id: if request.member_id.is_empty() {
            Arc::from(Uuid::from_bytes(rand::uuid_bytes()).to_string())
        } else {
            shared_str(&request.member_id)
        },
        member_epoch: request.member_epoch,
        instance_id: nullable_shared_str(&request.instance_id),
        rack_id: nullable_shared_str(&request.rack_id),
        client_id: client_id(call),
        client_host: client_host(call),
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        topic_names: request.subscribed_topic_names.is_some().then_some(names),
        pattern: nullable_shared_str(&request.subscribed_topic_regex),
        assignor,
        owned: request.topic_partitions.is_some().then_some(owned),
        describer: Describer::new(call.client.principal().clone(), move |topic: &str| {
            access.permits(Operation::Describe, Resource::topic(topic))
        }),
    })
}

/// Kafka's message for the first field that is invalid.
fn invalid_field(request: &ConsumerGroupHeartbeatRequest, version: i16) -> Option<&'static str> {
    let is_blank = |text: &StrBytes| text.trim().is_empty();
    let is_joining = request.member_epoch == JOINING;
    // In version 0 the coordinator chooses the id of a new member.
    let needs_id = version >= 1 || !is_joining;
    let rules = [
        (needs_id && is_blank(&request.member_id), "MemberId can't be empty."),
        (is_blank(&request.group_id), "GroupId can't be empty."),
        (request.instance_id.as_ref().is_some_and(is_blank), "InstanceId can't be empty."),
        (request.rack_id.as_ref().is_some_and(is_blank), "RackId can't be empty."),
        (
            is_joining && request.rebalance_timeout_ms == UNCHANGED,
            "RebalanceTimeoutMs must be provided in first request.",
        ),
        (request.rebalance_timeout_ms < UNCHANGED, "RebalanceTimeoutMs is invalid."),
        (
            is_joining && request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()),
            "TopicPartitions must be empty when (re-)joining.",
        ),
        (
            is_joining
                && request.subscribed_topic_names.is_none()
                && request.subscribed_topic_regex.is_none(),
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
        ),
        (
            request.member_epoch == LEAVING_STATIC && request.instance_id.is_none(),
            "InstanceId can't be null.",
        ),
        (request.member_epoch < LEAVING_STATIC, "MemberEpoch is invalid."),
    ];
    rules.into_iter().find_map(|(is_broken, message)| is_broken.then_some(message))
}

fn assignor(name: &str, protocols: &GroupProtocols) -> Result<Assignor, Refusal> {
    let supported = &protocols.consumer_assignors;
    Assignor::named(name).filter(|assignor| supported.contains(assignor)).ok_or_else(|| {
        let names: Vec<&str> = supported.iter().map(|assignor| assignor.name()).collect();
        let message =
            format!("ServerAssignor {name} is not supported. Supported assignors: {}.", names.join(", "));
        Refusal::new(ErrorCode::UnsupportedAssignor, message)
    })
}

fn encode(responder: Responder, reply: Result<HeartbeatReply, Refusal>) -> server::Response {
    let response = ConsumerGroupHeartbeatResponse::default();
    let assigned = |assignment: &Assignment| {
        let topics = assignment.iter().map(|(id, indexes)| {
            let indexes = indexes.iter().map(|index| index.0);
            TopicPartitions::default().with_topic_id(id.0).with_partitions(indexes.collect())
        });
        Assigned::default().with_topic_partitions(topics.collect())
    };
    let response = match reply {
        Ok(reply) => response
            .with_member_id(Some(str_bytes(&reply.member_id)))
            .with_member_epoch(reply.member_epoch)
            .with_heartbeat_interval_ms(i32::try_from(reply.interval.as_millis()).unwrap_or(i32::MAX))
            .with_assignment(reply.assignment.as_deref().map(assigned)),
        Err(Refusal { code, message }) => {
            response.with_error_code(code.code()).with_error_message(message.map(StrBytes::from_string))
        }
    };
    responder.respond(&response)
}
