//! ShareGroupHeartbeat (key 76, KIP-932): a member joins, stays in or leaves a share group, and learns its partitions. The first
//! member of any share group creates `__share_group_state`.

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
    share_group_heartbeat_response::{Assignment as Assigned, TopicPartitions},
};
use norn_coordinators::coordinator::Coordinators;
use norn_core::{
    acl::{Operation, Resource},
    assignor::Assignment,
    group::{
        Event, HeartbeatReply, Refusal, Response,
        share::{ShareEvent, ShareHeartbeat, ShareResponse},
    },
};
use norn_protocol::ErrorCode;

use super::{
    Call, Responder, TopicCreator, Yielder,
    common::{
        coordinators::{
            group::{COORDINATOR_TIMEOUT, ask_coordinator, client_host, client_id},
            share_group::{denial, error_fields, prepare_state_topic},
        },
        request::strings::{nullable_shared_str, shared_str, str_bytes},
    },
};
use crate::server::{self, Reply};

pub(super) async fn handle(
    call: Call,
    request: ShareGroupHeartbeatRequest,
    coordinators: &Coordinators,
    creator: &TopicCreator,
) -> Reply {
    let responder = call.responder();
    let admitted = async {
        let heartbeat = admit(&call, &request).await?;
        coordinators.for_key(&request.group_id)?;
        prepare_state_topic(&call, creator).await?;
        Ok::<_, Refusal>(Box::new(heartbeat))
    };
    let heartbeat = match admitted.await {
        Ok(heartbeat) => heartbeat,
        Err(refusal) => return Reply::Ready(encode(responder, Err(refusal))),
    };
    ask_coordinator(
        &call,
        coordinators,
        &request.group_id,
        call.received + COORDINATOR_TIMEOUT,
        |slot| Event::Share(ShareEvent::Heartbeat { slot, request: heartbeat }),
        move |response| match response {
            Ok(Response::Share(ShareResponse::Heartbeat(reply))) => encode(responder, reply),
            Ok(_) => encode(responder, Err(ErrorCode::UnknownServerError.into())),
            Err(error) => encode(responder, Err(error.into())),
        },
    )
    .await
}

/// Authorizes and validates the request, and converts it for the coordinator.
async fn admit(call: &Call, request: &ShareGroupHeartbeatRequest) -> Result<ShareHeartbeat, Refusal> {
    let mut names = BTreeSet::new();
    let mut yielder = Yielder::default();
    for name in request.subscribed_topic_names.iter().flatten() {
        yielder.tick().await;
        call.access.check(Operation::Describe, Resource::topic(name)).await.map_err(denial)?;
        names.insert(shared_str(name));
    }
    let heartbeat = ShareHeartbeat {
        group_id: shared_str(&request.group_id),
        member_id: shared_str(&request.member_id),
        member_epoch: request.member_epoch,
        rack_id: nullable_shared_str(&request.rack_id),
        client_id: client_id(call),
        client_host: client_host(call),
        topic_names: request.subscribed_topic_names.is_some().then_some(names),
    };
    heartbeat.validate().map(|()| heartbeat)
}

fn encode(responder: Responder, reply: Result<HeartbeatReply, Refusal>) -> server::Response {
    let response = ShareGroupHeartbeatResponse::default();
    let assigned = |assignment: &Assignment| {
        let topics = assignment.iter().map(|(id, indexes)| {
            let indexes = indexes.iter().map(|index| index.0);
            TopicPartitions::default().with_topic_id(id.0).with_partitions(indexes.collect())
        });
        Assigned::default().with_topic_partitions(topics.collect())
    };
    let response = match reply.map_err(error_fields) {
        Ok(reply) => response
            .with_member_id(Some(str_bytes(&reply.member_id)))
            .with_member_epoch(reply.member_epoch)
            .with_heartbeat_interval_ms(i32::try_from(reply.interval.as_millis()).unwrap_or(i32::MAX))
            .with_assignment(reply.assignment.as_deref().map(assigned)),
        Err((code, message)) => response.with_error_code(code).with_error_message(message),
    };
    responder.respond(&response)
}
