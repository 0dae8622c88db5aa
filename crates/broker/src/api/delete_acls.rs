//! DeleteAcls (key 31). The filters select ACLs in the current image, and the controller deletes those together.

use std::{collections::BTreeSet, sync::Arc};

use kafka_protocol::messages::{
    DeleteAclsRequest, DeleteAclsResponse,
    delete_acls_request::DeleteAclsFilter,
    delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl},
};
use norn_core::{
    acl::{Acl, Acls},
    controller::{ControllerError, Failure, ITEMS_MAX, Request},
};
use norn_env::clock::{self, Instant};
use norn_node::{controller::RequestError, security::authorizer::Authorizer};
use norn_protocol::ErrorCode;

use super::{
    Call, REQUEST_TIMEOUT, Yielder,
    common::{
        admin::{
            acl_fields::{FilterFields, invalid, no_authorizer},
            item_results::ItemResults,
        },
        request::strings::str_bytes,
    },
};
use crate::server::Reply;

/// The ACLs that one filter selects, or the filter's error.
type Selected = Result<Vec<Arc<Acl>>, Failure>;

pub(super) async fn handle(call: Call, request: DeleteAclsRequest, authorizer: &Authorizer) -> Reply {
    let results = match delete(&call, &request.filters, authorizer).await {
        Ok(results) => results,
        Err(failure) => vec![result(Err(failure)); request.filters.len()],
    };
    call.ready(&DeleteAclsResponse::default().with_filter_results(results))
}

async fn delete(
    call: &Call,
    filters: &[DeleteAclsFilter],
    authorizer: &Authorizer,
) -> Result<Vec<DeleteAclsFilterResult>, Failure> {
    if !authorizer.is_on() {
        return Err(no_authorizer());
    }
    if filters.len() > ITEMS_MAX {
        return Err(ControllerError::TooManyItems { items: filters.len() }.into());
    }

    let controller = &authorizer.controller;
    let deadline = call.received + REQUEST_TIMEOUT;
    let image = controller.current_image(deadline).await?;
    let selected = select(image.acls(), filters, deadline).await?;
    let all: BTreeSet<Arc<Acl>> = selected.iter().flatten().flatten().cloned().collect();
    let mut deleted = BTreeSet::new();
    if !all.is_empty() {
        let acls = all.iter().map(|acl| (**acl).clone()).collect();
        let mut results = ItemResults::from(controller.request(Request::DeleteAcls { acls }, deadline).await);
        let mut failure = None;
        let mut yielder = Yielder::default();
        for acl in all {
            yielder.tick().await;
            failure = match results.next() {
                // Another request has deleted it in the meantime.
                Err(failure) if failure.code == ErrorCode::ResourceNotFound => continue,
                other => other.err(),
            };
            call.audit_change(&authorizer.audit, failure.as_ref(), &format!("deleted the ACL {acl}"));
            deleted.insert(acl);
        }
        if let Some(failure) = failure {
            return Err(failure);
        }
    }
    let only_deleted = |acls: Vec<Arc<Acl>>| acls.into_iter().filter(|acl| deleted.contains(acl)).collect();
    Ok(selected.into_iter().map(|selected| result(selected.map(only_deleted))).collect())
}

/// The ACLs of each filter. As in Kafka, an ACL counts towards the limit once for each filter that selects it.
async fn select(
    acls: &Acls,
    filters: &[DeleteAclsFilter],
    deadline: Instant,
) -> Result<Vec<Selected>, Failure> {
    let mut selected = Vec::with_capacity(filters.len());
    let mut count = 0;
    for filter in filters {
        // Yield after each filter, because a filter may scan all ACLs.
        tokio::task::yield_now().await;
        if clock::now() >= deadline {
            return Err(RequestError::DeadlineExceeded.into());
        }

        let fields = FilterFields {
            resource_type: filter.resource_type_filter,
            pattern: filter.pattern_type_filter,
            name: &filter.resource_name_filter,
            principal: &filter.principal_filter,
            host: &filter.host_filter,
            operation: filter.operation,
            permission: filter.permission_type,
        };
        let found = fields.filter().map(|filter| acls.select(&filter)).map_err(invalid);
        count += found.as_ref().map_or(0, Vec::len);
        if count > ITEMS_MAX {
            let message =
                format!("Cannot remove more than {ITEMS_MAX} ACLs in one request: use narrower filters.");
            return Err(Failure { code: ErrorCode::InvalidRequest, message });
        }
        selected.push(found);
    }
    Ok(selected)
}

fn result(deleted: Selected) -> DeleteAclsFilterResult {
    let matching = |acl: &Arc<Acl>| {
        DeleteAclsMatchingAcl::default()
            .with_error_message(None)
            .with_resource_type(acl.resource_type.code())
            .with_resource_name(str_bytes(&acl.name))
            .with_pattern_type(acl.pattern.code())
            .with_principal(str_bytes(&acl.principal))
            .with_host(str_bytes(&acl.host))
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code())
    };
    let result = DeleteAclsFilterResult::default();
    match deleted {
        Ok(acls) => result.with_error_message(None).with_matching_acls(acls.iter().map(matching).collect()),
        Err(Failure { code, message }) => {
            result.with_error_code(code.code()).with_error_message(Some(str_bytes(&message)))
        }
    }
}
