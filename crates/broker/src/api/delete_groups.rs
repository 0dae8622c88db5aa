//! DeleteGroups (key 42).

use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, delete_groups_response::DeletableGroupResult,
};
use norn_coordinators::coordinator::{Coordinators, await_response};
use norn_core::{
    acl::{Operation, Resource},
    group::{Event, Response},
};
use norn_protocol::ErrorCode;

use super::{
    Call, Change, Yielder,
    common::{admin::change::word, coordinators::group::COORDINATOR_TIMEOUT, request::strings::shared_str},
    error_code,
};
use crate::server::Reply;

pub(super) async fn handle(call: Call, request: DeleteGroupsRequest, coordinators: &Coordinators) -> Reply {
    let responder = call.responder();
    let deadline = call.received + COORDINATOR_TIMEOUT;
    let mut submitted = Vec::with_capacity(request.groups_names.len());
    let mut yielder = Yielder::default();
    for name in request.groups_names {
        yielder.tick().await;
        let group_id = shared_str(&name.0);
        let allowed = call.access.check(Operation::Delete, Resource::group(&group_id)).await;
        let response = match allowed.and_then(|()| coordinators.for_key(&group_id)) {
            Ok(coordinator) => {
                coordinator.submit(deadline, |slot| Event::DeleteGroup { slot, group_id }).await
            }
            Err(error) => Err(error),
        };
        let change =
            response.is_ok().then(|| Change::new(&call.client, format_args!("delete group {}", word(&name))));
        submitted.push((name, response, change));
    }
    Reply::Pending(Box::pin(async move {
        let mut results = Vec::with_capacity(submitted.len());
        for (name, response, change) in submitted {
            yielder.tick().await;
            let response = match response {
                Ok(response) => await_response(response, deadline).await,
                Err(error) => Err(error),
            };
            let result = match response {
                Ok(Response::DeleteGroup(result)) => result,
                Ok(_) => Err(ErrorCode::UnknownServerError),
                Err(error) => Err(error),
            };
            if let Some(change) = change {
                change.end(result.err());
            }
            let code = error_code(result.err());
            results.push(DeletableGroupResult::default().with_group_id(name).with_error_code(code));
        }
        responder.respond(&DeleteGroupsResponse::default().with_results(results))
    }))
}
