//! ListGroups (key 16): the groups of all coordinators on this broker.

use std::sync::Arc;

use kafka_protocol::messages::{
    GroupId, ListGroupsRequest, ListGroupsResponse, list_groups_response::ListedGroup,
};
use norn_coordinators::coordinator::{CoordinatorHandle, Coordinators, await_response};
use norn_core::{
    acl::{Operation, Resource},
    group::{Coordinator, ListedGroup as Listed, StateFilter},
};
use norn_env::clock::Instant;
use norn_node::budgets::{Budgets, Reservation};
use norn_protocol::ErrorCode;

use super::{
    Call, Yielder,
    common::{
        coordinators::group::COORDINATOR_TIMEOUT,
        request::strings::{borrowed_str_bytes, str_bytes},
    },
};
use crate::server::Reply;

/// The maximum number of groups that a coordinator lists per query.
const PAGE_GROUPS_MAX: usize = 1024;

/// The memory for one group until the response is encoded, without its names.
const GROUP_BYTES: usize = 256;

pub(super) async fn handle(
    call: Call,
    request: ListGroupsRequest,
    coordinators: &Arc<Coordinators>,
    budgets: &Budgets,
) -> Reply {
    let responder = call.responder();
    let coordinators = coordinators.clone();
    let deadline = call.received + COORDINATOR_TIMEOUT;
    let access = call.access.clone();
    let mut memory = budgets.long_responses().reservation();
    Reply::Pending(Box::pin(async move {
        let mut yielder = Yielder::default();
        let mut states = StateFilter::default();
        for kind in &request.types_filter {
            yielder.tick().await;
            states.add_type(kind.as_str());
        }
        for state in &request.states_filter {
            yielder.tick().await;
            states.add(state.as_str());
        }

        let states = Arc::new(states);
        let mut groups = vec![];
        let mut failed = None;
        for coordinator in coordinators.all() {
            match list(&coordinator, &states, deadline, &mut memory).await {
                Ok(listed) => groups.extend(listed),
                // The coordinator has just ended.
                Err(ErrorCode::NotCoordinator) => {}
                Err(error) => failed = Some(error),
            }
        }

        // Fail if a local coordinator is not running, so that its groups do not appear deleted. Other brokers list the groups of
        // the partitions that they lead.
        if coordinators.is_any_missing() {
            failed.get_or_insert(ErrorCode::CoordinatorLoadInProgress);
        }

        let mut listed = Vec::with_capacity(groups.len());
        let sees_all = access.permits(Operation::Describe, Resource::CLUSTER);
        for group in groups {
            yielder.tick().await;
            if !sees_all && !access.permits(Operation::Describe, Resource::group(&group.group_id)) {
                continue;
            }
            let response = ListedGroup::default()
                .with_group_id(GroupId(borrowed_str_bytes(&group.group_id)))
                .with_protocol_type(borrowed_str_bytes(&group.protocol_type))
                .with_group_state(str_bytes(group.state))
                .with_group_type(str_bytes(group.kind.name()));
            listed.push(response);
        }

        let response = ListGroupsResponse::default();
        let response = match failed {
            Some(error) => response.with_error_code(error.code()),
            None => response.with_groups(listed),
        };
        responder.respond(&response).holding(memory)
    }))
}

/// All groups of a coordinator in these states, queried in pages.
async fn list(
    coordinator: &CoordinatorHandle,
    states: &Arc<StateFilter>,
    deadline: Instant,
    memory: &mut Reservation,
) -> Result<Vec<Listed>, ErrorCode> {
    let mut groups = vec![];
    let mut after: Option<Arc<str>> = None;
    loop {
        let states = states.clone();
        let read = move |state: &Coordinator| state.list_groups(&states, after.as_ref(), PAGE_GROUPS_MAX);
        let response = coordinator.query(deadline, read).await?;
        let page = await_response(response, deadline).await?;
        let (listed, last) = page?;
        let bytes: usize =
            listed.iter().map(|group| GROUP_BYTES + group.group_id.len() + group.protocol_type.len()).sum();
        if !memory.add(bytes).await {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        groups.extend(listed);
        match last {
            Some(last) => after = Some(last),
            None => return Ok(groups),
        }
    }
}
