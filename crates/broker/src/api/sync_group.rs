//! SyncGroup (key 14).

use kafka_protocol::messages::{SyncGroupRequest, SyncGroupResponse};
use norn_config::Config;
use norn_coordinators::coordinator::Coordinators;
use norn_core::group::{Event, Response, SyncRequest, SyncResponse};
use norn_protocol::ErrorCode;

use super::{
    Call,
    common::{coordinators::group, request::strings},
    error_code,
};
use crate::server::Reply;

/// From this version on, requests name the group's protocol (KIP-559, Kafka's `areMandatoryProtocolTypeAndNamePresent`).
const PROTOCOL_SINCE: i16 = 5;

pub(super) async fn handle(
    call: Call,
    request: SyncGroupRequest,
    coordinators: &Coordinators,
    config: &Config,
) -> Reply {
    let responder = call.responder();
    if responder.version >= PROTOCOL_SINCE
        && (request.protocol_type.is_none() || request.protocol_name.is_none())
    {
        let error = error_code(Some(ErrorCode::InconsistentGroupProtocol));
        return Reply::Ready(responder.respond(&SyncGroupResponse::default().with_error_code(error)));
    }

    let sync = SyncRequest {
        group_id: strings::shared_str(&request.group_id.0),
        member_id: strings::shared_str(&request.member_id),
        instance_id: strings::nullable_shared_str(&request.group_instance_id),
        generation: request.generation_id,
        protocol_type: strings::nullable_shared_str(&request.protocol_type),
        protocol_name: strings::nullable_shared_str(&request.protocol_name),
        assignments: request
            .assignments
            .iter()
            .map(|a| (strings::shared_str(&a.member_id), group::copied(&a.assignment)))
            .collect(),
    };
    let group_id = sync.group_id.clone();

    // The response waits for the group leader's assignment. The coordinator enforces the exact rebalance timeout.
    let timeout = config.groups.max_session_timeout + group::COORDINATOR_TIMEOUT;
    let recheck = group::recheck(&call, &group_id);
    group::ask_coordinator(
        &call,
        coordinators,
        &group_id,
        call.received + timeout,
        |slot| Event::Sync { slot, request: sync },
        move |response| {
            let sync = match recheck().and(response) {
                Ok(Response::Sync(response)) => response,
                Ok(_) => SyncResponse::rejected(ErrorCode::UnknownServerError),
                Err(error) => SyncResponse::rejected(error),
            };
            responder.respond(
                &SyncGroupResponse::default()
                    .with_error_code(error_code(sync.error))
                    .with_protocol_type(strings::nullable_str_bytes(&sync.protocol_type))
                    .with_protocol_name(strings::nullable_str_bytes(&sync.protocol_name))
                    .with_assignment(sync.assignment),
            )
        },
    )
    .await
}
