//! DescribeAcls (key 29): the ACLs that a filter selects, by resource pattern.

use std::collections::BTreeMap;

use kafka_protocol::messages::{
    DescribeAclsRequest, DescribeAclsResponse,
    describe_acls_response::{AclDescription, DescribeAclsResource},
};
use norn_core::acl::{Acls, Filter};
use norn_env::task;
use norn_node::security::authorizer::Authorizer;
use norn_protocol::ErrorCode;

use super::{
    Call,
    common::{admin::acl_fields::FilterFields, request::strings::str_bytes},
};
use crate::server::Reply;

/// The number of ACLs that are handled in one step, which takes well below a millisecond.
const ACLS_AT_ONCE: usize = 1000;

pub(super) async fn handle(call: Call, request: DescribeAclsRequest, authorizer: &Authorizer) -> Reply {
    let failed = |error: ErrorCode, message: &str| {
        DescribeAclsResponse::default()
            .with_error_code(error.code())
            .with_error_message(Some(str_bytes(message)))
    };
    if !authorizer.is_on() {
        return call.ready(&failed(ErrorCode::SecurityDisabled, "No Authorizer is configured on the broker"));
    }

    let fields = FilterFields {
        resource_type: request.resource_type_filter,
        pattern: request.pattern_type_filter,
        name: &request.resource_name_filter,
        principal: &request.principal_filter,
        host: &request.host_filter,
        operation: request.operation,
        permission: request.permission_type,
    };
    let filter = match fields.filter() {
        Ok(filter) => filter,
        Err(error) => return call.ready(&failed(ErrorCode::InvalidRequest, &error.to_string())),
    };
    let image = authorizer.controller.catch_up().await;
    task::compute(image.acls().len() > ACLS_AT_ONCE, || {
        let response = DescribeAclsResponse::default().with_error_message(None);
        call.ready(&response.with_resources(resources(image.acls(), &filter)))
    })
}

fn resources(acls: &Acls, filter: &Filter<'_>) -> Vec<DescribeAclsResource> {
    let selected = acls.select(filter);
    let mut by_pattern: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
    for acl in &selected {
        let description = AclDescription::default()
            .with_principal(str_bytes(&acl.principal))
            .with_host(str_bytes(&acl.host))
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code());
        by_pattern.entry((acl.resource_type, acl.name.as_str(), acl.pattern)).or_default().push(description);
    }
    let resources = by_pattern.into_iter().map(|((resource_type, name, pattern), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(resource_type.code())
            .with_resource_name(str_bytes(name))
            .with_pattern_type(pattern.code())
            .with_acls(acls)
    });
    resources.collect()
}
