//! CreateAcls (key 30). The valid ACLs of a request take effect atomically. An ACL that already exists counts as created.

use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, create_acls_request::AclCreation,
    create_acls_response::AclCreationResult,
};
use norn_core::{
    acl::{Acl, InvalidAcl, Operation, PatternType, Permission, ResourceType},
    controller::{ControllerError, Failure, ITEMS_MAX, Request},
};
use norn_node::security::authorizer::Authorizer;

use super::{
    Call, REQUEST_TIMEOUT, Yielder,
    common::{
        admin::acl_fields::{invalid, known, no_authorizer},
        request::strings::str_bytes,
    },
};
use crate::server::Reply;

pub(super) async fn handle(call: Call, request: CreateAclsRequest, authorizer: &Authorizer) -> Reply {
    let count = request.creations.len();
    let results = match count {
        _ if !authorizer.is_on() => vec![result(Some(&no_authorizer())); count],
        ..=ITEMS_MAX => create(&call, &request.creations, authorizer).await,
        items => vec![result(Some(&ControllerError::TooManyItems { items }.into())); count],
    };
    call.ready(&CreateAclsResponse::default().with_results(results))
}

async fn create(call: &Call, creations: &[AclCreation], authorizer: &Authorizer) -> Vec<AclCreationResult> {
    let mut read = Vec::with_capacity(creations.len());
    let mut yielder = Yielder::default();
    for creation in creations {
        yielder.tick().await;
        read.push(acl_of(creation));
    }

    let acls: Vec<Acl> = read.iter().flatten().cloned().collect();
    let failure = if acls.is_empty() {
        None
    } else {
        let created =
            authorizer.controller.request(Request::CreateAcls { acls }, call.received + REQUEST_TIMEOUT);
        created.await.err().map(Failure::from)
    };
    let mut results = Vec::with_capacity(read.len());
    for acl in read {
        yielder.tick().await;
        results.push(match acl {
            Ok(acl) => {
                call.audit_change(&authorizer.audit, failure.as_ref(), &format!("created the ACL {acl}"));
                result(failure.as_ref())
            }
            Err(error) => result(Some(&invalid(error))),
        });
    }
    results
}

fn acl_of(creation: &AclCreation) -> Result<Acl, InvalidAcl> {
    let acl = Acl {
        resource_type: known("resourceType", creation.resource_type, ResourceType::from_code)?,
        pattern: known("patternType", creation.resource_pattern_type, PatternType::from_code)?,
        name: creation.resource_name.as_str().to_owned(),
        principal: creation.principal.as_str().to_owned(),
        host: creation.host.as_str().to_owned(),
        operation: known("operation", creation.operation, Operation::from_code)?,
        permission: known("permissionType", creation.permission_type, Permission::from_code)?,
    };
    acl.validate().map(|()| acl)
}

fn result(failure: Option<&Failure>) -> AclCreationResult {
    AclCreationResult::default()
        .with_error_code(failure.map_or(0, |failure| failure.code.code()))
        .with_error_message(failure.map(|failure| str_bytes(&failure.message)))
}
