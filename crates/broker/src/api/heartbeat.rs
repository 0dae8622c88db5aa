//! Heartbeat (key 12).

use kafka_protocol::messages::{HeartbeatRequest, HeartbeatResponse};
use norn_coordinators::coordinator::Coordinators;
use norn_core::group::{self as core, Event, Response};
use norn_protocol::ErrorCode;

use super::{
    Call,
    common::{coordinators::group, request::strings},
    error_code,
};
use crate::server::Reply;

pub(super) async fn handle(call: Call, request: HeartbeatRequest, coordinators: &Coordinators) -> Reply {
    let responder = call.responder();
    let heartbeat = core::HeartbeatRequest {
        group_id: strings::shared_str(&request.group_id.0),
        member_id: strings::shared_str(&request.member_id),
        instance_id: strings::nullable_shared_str(&request.group_instance_id),
        generation: request.generation_id,
    };
    let group_id = heartbeat.group_id.clone();
    let event = |slot| Event::Heartbeat { slot, request: heartbeat };
    group::ask_coordinator(
        &call,
        coordinators,
        &group_id,
        call.received + group::COORDINATOR_TIMEOUT,
        event,
        move |response| {
            let result = match response {
                Ok(Response::Heartbeat(result)) => result,
                Ok(_) => Err(ErrorCode::UnknownServerError),
                // The coordinator has not started loading yet. Report success, as during the load, so that the member keeps its
                // partitions.
                Err(ErrorCode::CoordinatorLoadInProgress) => Ok(()),
                Err(error) => Err(error),
            };
            responder.respond(&HeartbeatResponse::default().with_error_code(error_code(result.err())))
        },
    )
    .await
}
