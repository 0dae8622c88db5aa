//! LeaveGroup (key 13): for one member up to version 2, for several from version 3 on (KIP-345).

use kafka_protocol::messages::{LeaveGroupRequest, LeaveGroupResponse, leave_group_response::MemberResponse};
use norn_coordinators::coordinator::Coordinators;
use norn_core::group::{Event, LeaveRequest, LeavingMember, Response};
use norn_protocol::ErrorCode;

use super::{
    Call, Change,
    common::{admin::change::word, coordinators::group, request::strings},
    error_code,
};
use crate::server::Reply;

/// The reason that Kafka's admin client gives by default (KIP-800).
const REMOVED_BY_ADMIN: &str = "member was removed by an admin";

pub(super) async fn handle(call: Call, request: LeaveGroupRequest, coordinators: &Coordinators) -> Reply {
    let responder = call.responder();
    let members = if call.version >= 3 {
        let leaving = request.members.iter().map(|member| LeavingMember {
            member_id: strings::shared_str(&member.member_id),
            instance_id: strings::nullable_shared_str(&member.group_instance_id),
        });
        leaving.collect()
    } else {
        vec![LeavingMember { member_id: strings::shared_str(&request.member_id), instance_id: None }]
    };
    let leave = LeaveRequest { group_id: strings::shared_str(&request.group_id.0), members };
    let group_id = leave.group_id.clone();

    // A member that leaves voluntarily names only its own id. Anything else is an administrative removal.
    let is_removal = request.members.len() > 1
        || request
            .members
            .iter()
            .any(|member| member.member_id.is_empty() || member.reason.as_deref() == Some(REMOVED_BY_ADMIN));
    let change = is_removal
        .then(|| Change::new(&call.client, format_args!("remove members of group {}", word(&group_id))));
    let event = |slot| Event::Leave { slot, request: leave };
    group::ask_coordinator(
        &call,
        coordinators,
        &group_id,
        call.received + group::COORDINATOR_TIMEOUT,
        event,
        move |response| {
            let result = match response {
                Ok(Response::Leave(result)) => result,
                Ok(_) => Err(ErrorCode::UnknownServerError),
                Err(error) => Err(error),
            };
            match (change, &result) {
                (Some(change), Ok(left)) => change.end_parts(left.iter().map(|member| {
                    (word(member.instance_id.as_ref().unwrap_or(&member.member_id)), member.error)
                })),
                (Some(change), Err(error)) => change.end(Some(*error)),
                (None, _) => {}
            }
            let response =
                LeaveGroupResponse::default().with_error_code(error_code(result.as_ref().err().copied()));
            let left = result.unwrap_or_default();
            responder.respond(&if responder.version >= 3 {
                let members = left.iter().map(|member| {
                    MemberResponse::default()
                        .with_member_id(strings::str_bytes(&member.member_id))
                        .with_group_instance_id(strings::nullable_str_bytes(&member.instance_id))
                        .with_error_code(error_code(member.error))
                });
                response.with_members(members.collect())
            } else {
                let code =
                    left.first().and_then(|member| member.error).map_or(response.error_code, |e| e.code());
                response.with_error_code(code)
            })
        },
    )
    .await
}
