//! JoinGroup (key 11).

use kafka_protocol::messages::{
    JoinGroupRequest, JoinGroupResponse, join_group_response::JoinGroupResponseMember,
};
use norn_config::Config;
use norn_coordinators::coordinator::Coordinators;
use norn_core::group::{Event, JoinRequest, JoinResponse, Protocol, Response};
use norn_env::{clock::Duration, rand};
use norn_protocol::ErrorCode;
use uuid::Uuid;

use super::{
    Call, Responder,
    common::{coordinators::group, request::strings},
    error_code,
};
use crate::server::{self, Reply};

pub(super) async fn handle(
    call: Call,
    request: JoinGroupRequest,
    coordinators: &Coordinators,
    config: &Config,
) -> Reply {
    let responder = call.responder();
    let member_id = strings::shared_str(&request.member_id);
    let join = JoinRequest {
        group_id: strings::shared_str(&request.group_id.0),
        member_id: member_id.clone(),
        instance_id: strings::nullable_shared_str(&request.group_instance_id),
        client_id: group::client_id(&call),
        client_host: group::client_host(&call),
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: if call.version >= 1 { request.rebalance_timeout_ms } else { -1 },
        protocol_type: strings::shared_str(&request.protocol_type),
        protocols: request
            .protocols
            .iter()
            .map(|p| Protocol { name: strings::shared_str(&p.name), metadata: group::copied(&p.metadata) })
            .collect(),
        requires_known_member_id: call.version >= 4,
        knows_skip_assignment: call.version >= 9,
        fresh_id: Uuid::from_bytes(rand::uuid_bytes()),
    };

    // The response waits for the initial delay, and for the other members up to their rebalance timeouts.
    let rebalance_ms = request.rebalance_timeout_ms.max(request.session_timeout_ms).max(0) as u64;
    let timeout =
        Duration::from_millis(rebalance_ms) + config.groups.max_session_timeout + group::COORDINATOR_TIMEOUT;
    let group_id = join.group_id.clone();
    let recheck = group::recheck(&call, &group_id);
    group::ask_coordinator(
        &call,
        coordinators,
        &group_id,
        call.received + timeout,
        |slot| Event::Join { slot, request: join },
        move |response| {
            let response = match recheck().and(response) {
                Ok(Response::Join(response)) => response,
                Ok(_) => JoinResponse::rejected(member_id, ErrorCode::UnknownServerError),
                Err(error) => JoinResponse::rejected(member_id, error),
            };
            encode(responder, response)
        },
    )
    .await
}

fn encode(responder: Responder, join: JoinResponse) -> server::Response {
    let members = join.members.iter().map(|member| {
        JoinGroupResponseMember::default()
            .with_member_id(strings::str_bytes(&member.member_id))
            .with_group_instance_id(strings::nullable_str_bytes(&member.instance_id))
            .with_metadata(member.metadata.clone())
    });
    // Before version 7, the protocol name cannot be null.
    let name = strings::nullable_str_bytes(&join.protocol_name);
    let name = if responder.version >= 7 { name } else { Some(name.unwrap_or_default()) };
    responder.respond(
        &JoinGroupResponse::default()
            .with_error_code(error_code(join.error))
            .with_generation_id(join.generation)
            .with_protocol_type(strings::nullable_str_bytes(&join.protocol_type))
            .with_protocol_name(name)
            .with_leader(strings::str_bytes(&join.leader))
            .with_skip_assignment(join.skip_assignment)
            .with_member_id(strings::str_bytes(&join.member_id))
            .with_members(members.collect()),
    )
}
