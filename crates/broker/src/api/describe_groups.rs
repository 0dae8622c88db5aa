//! DescribeGroups (key 15): state and members of classic groups.

use std::sync::Arc;

use kafka_protocol::messages::{
    DescribeGroupsRequest, DescribeGroupsResponse,
    describe_groups_response::{DescribedGroup, DescribedGroupMember},
};
use norn_coordinators::coordinator::Coordinators;
use norn_core::{
    acl::{OPERATIONS_NOT_REQUESTED, Resource},
    group::{Coordinator, DescribedGroup as Described},
};
use norn_node::budgets::Budgets;
use norn_protocol::ErrorCode;

use super::{
    Call,
    common::{
        coordinators::group::{COORDINATOR_TIMEOUT, query_group},
        limits::listing::{Listing, RESPONSE_FULL, response_full_message},
        request::strings::{nullable_str_bytes, str_bytes},
    },
};
use crate::server::Reply;

/// From this version on, a group that does not exist is an error. Before, its state is "Dead" without an error.
const NOT_FOUND_SINCE: i16 = 6;

pub(super) async fn handle(
    call: Call,
    request: DescribeGroupsRequest,
    coordinators: &Arc<Coordinators>,
    budgets: &Budgets,
) -> Reply {
    let responder = call.responder();
    let coordinators = coordinators.clone();
    let deadline = call.received + COORDINATOR_TIMEOUT;
    let access = call.access.clone();
    let mut groups = Listing::new(responder, budgets);
    Reply::Pending(Box::pin(async move {
        let has_messages = responder.version >= NOT_FOUND_SINCE;
        for id in &request.groups {
            let response = || {
                DescribedGroup::default()
                    .with_group_id(id.clone())
                    .with_authorized_operations(OPERATIONS_NOT_REQUESTED)
            };
            let allowed = || access.operations(request.include_authorized_operations, Resource::group(id));
            let described = async {
                match query_group(&access, &coordinators, deadline, id, describe).await {
                    Ok(Ok(group)) => fill(response().with_authorized_operations(allowed()), group),
                    Ok(Err(has_other_type)) if has_messages => not_found(response(), has_other_type),
                    Ok(Err(_)) => {
                        response().with_group_state(str_bytes("Dead")).with_authorized_operations(allowed())
                    }
                    Err(error) => response().with_error_code(error.code()),
                }
            };
            let refusal = || {
                let message = if has_messages { response_full_message() } else { None };
                response().with_error_code(RESPONSE_FULL.code()).with_error_message(message)
            };
            groups.add(described, refusal).await;
        }
        groups.respond(DescribeGroupsResponse::default(), DescribeGroupsResponse::with_groups)
    }))
}

/// Describes a classic group. The error value says whether the id belongs to a group of another type.
fn describe(state: &Coordinator, id: &str) -> Result<Described, bool> {
    state.describe_group(id).ok_or(state.group_type(id).is_some())
}

fn not_found(response: DescribedGroup, has_other_type: bool) -> DescribedGroup {
    let reason = if has_other_type { "is not a classic group" } else { "not found" };
    let message = format!("Group {} {reason}.", response.group_id.as_str());
    response
        .with_group_state(str_bytes("Dead"))
        .with_error_code(ErrorCode::GroupIdNotFound.code())
        .with_error_message(Some(str_bytes(&message)))
}

fn fill(response: DescribedGroup, group: Described) -> DescribedGroup {
    let members = group.members.iter().map(|member| {
        DescribedGroupMember::default()
            .with_member_id(str_bytes(&member.member_id))
            .with_group_instance_id(nullable_str_bytes(&member.instance_id))
            .with_client_id(str_bytes(&member.client_id))
            .with_client_host(str_bytes(&member.client_host))
            .with_member_metadata(member.metadata.clone())
            .with_member_assignment(member.assignment.clone())
    });
    response
        .with_group_state(str_bytes(group.state))
        .with_protocol_type(str_bytes(&group.protocol_type))
        .with_protocol_data(str_bytes(&group.protocol))
        .with_members(members.collect())
}
