//! Sends the CreateAcls, DescribeAcls and DeleteAcls requests.

use std::collections::BTreeSet;

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};
use norn_core::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use norn_protocol::ErrorCode;

use super::selection::Filter;
use crate::client::{Client, ClientError, Grant, str_bytes};
use crate::preview::probed;

/// The code that matches any type in a filter.
pub const ANY: i8 = 1;
/// The pattern type in a filter for all ACLs that apply to a name.
const MATCH: i8 = 2;

pub(super) async fn create(client: &mut Client, acls: &[Acl]) -> Result<(), ClientError> {
    let creation = |acl: &Acl| {
        AclCreation::default()
            .with_resource_type(acl.resource_type.code())
            .with_resource_name(str_bytes(&acl.name))
            .with_resource_pattern_type(acl.pattern.code())
            .with_principal(str_bytes(&acl.principal))
            .with_host(str_bytes(&acl.host))
            .with_operation(acl.operation.code())
            .with_permission_type(acl.permission.code())
    };
    let response = client
        .call(&CreateAclsRequest::default().with_creations(acls.iter().map(creation).collect()))
        .await?;
    let added = response.results.iter().filter(|result| result.error_code == 0).count();
    for (result, acl) in response.results.iter().zip(acls) {
        let what = || {
            if added == 0 {
                "could not add the ACLs".to_owned()
            } else {
                format!("added {added} of the ACLs, but not {acl}")
            }
        };
        Grant::cluster(Operation::Alter).check(what, result.error_code, result.error_message.as_deref())?;
    }
    Ok(())
}

/// Fails as a change of ACLs would if the broker has no authorizer, or the client lacks the permission. No resource has an empty name.
pub(super) async fn check_change(client: &mut Client, what: &str) -> Result<(), ClientError> {
    let nameless = AclCreation::default()
        .with_resource_type(ResourceType::Topic.code())
        .with_resource_pattern_type(PatternType::Literal.code())
        .with_principal(str_bytes("User:*"))
        .with_host(str_bytes("*"))
        .with_operation(Operation::Describe.code())
        .with_permission_type(Permission::Allow.code());
    for result in client.call(&CreateAclsRequest::default().with_creations(vec![nameless])).await?.results {
        let message = result.error_message.as_deref();
        let outcome = Grant::cluster(Operation::Alter).check(|| what.to_owned(), result.error_code, message);
        probed(outcome, ErrorCode::InvalidRequest)?;
    }
    Ok(())
}

/// Returns the ACLs that match any of the filters, sorted.
pub(super) async fn describe(client: &mut Client, filters: &[Filter]) -> Result<Vec<Acl>, ClientError> {
    let mut acls = BTreeSet::new();
    for filter in filters.iter().map(encode) {
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(filter.resource_type_filter)
            .with_resource_name_filter(filter.resource_name_filter)
            .with_pattern_type_filter(filter.pattern_type_filter)
            .with_principal_filter(filter.principal_filter)
            .with_host_filter(filter.host_filter)
            .with_operation(filter.operation)
            .with_permission_type(filter.permission_type);
        let response = client.call(&request).await?;
        let what = || "could not list the ACLs".to_owned();
        Grant::cluster(Operation::Describe).check(
            what,
            response.error_code,
            response.error_message.as_deref(),
        )?;
        for resource in &response.resources {
            acls.extend(resource.acls.iter().filter_map(|acl| {
                let codes =
                    [resource.resource_type, resource.pattern_type, acl.operation, acl.permission_type];
                decode(codes, &resource.resource_name, &acl.principal, &acl.host)
            }));
        }
    }
    Ok(acls.into_iter().collect())
}

/// Deletes the ACLs that match any of the filters, and returns them, sorted.
pub(super) async fn delete(client: &mut Client, filters: &[Filter]) -> Result<Vec<Acl>, ClientError> {
    let request = DeleteAclsRequest::default().with_filters(filters.iter().map(encode).collect());
    let what = || "could not remove the ACLs".to_owned();
    let grant = Grant::cluster(Operation::Alter);
    let mut acls = BTreeSet::new();
    for result in client.call(&request).await?.filter_results {
        grant.check(what, result.error_code, result.error_message.as_deref())?;
        for acl in &result.matching_acls {
            grant.check(what, acl.error_code, acl.error_message.as_deref())?;
            let codes = [acl.resource_type, acl.pattern_type, acl.operation, acl.permission_type];
            acls.extend(decode(codes, &acl.resource_name, &acl.principal, &acl.host));
        }
    }
    Ok(acls.into_iter().collect())
}

fn encode(filter: &Filter) -> DeleteAclsFilter {
    let resource = filter.resource.as_ref();
    DeleteAclsFilter::default()
        .with_resource_type_filter(resource.map_or(ANY, |(kind, _, _)| kind.code()))
        .with_resource_name_filter(resource.map(|(_, name, _)| str_bytes(name)))
        .with_pattern_type_filter(
            resource.map_or(ANY, |(_, _, pattern)| pattern.map_or(MATCH, PatternType::code)),
        )
        .with_principal_filter(filter.principal.as_deref().map(str_bytes))
        .with_host_filter(filter.host.as_deref().map(str_bytes))
        .with_operation(filter.operation.map_or(ANY, Operation::code))
        .with_permission_type(filter.permission.map_or(ANY, Permission::code))
}

fn decode(
    [resource_type, pattern, operation, permission]: [i8; 4],
    name: &str,
    principal: &str,
    host: &str,
) -> Option<Acl> {
    Some(Acl {
        principal: principal.to_owned(),
        resource_type: ResourceType::from_code(resource_type)?,
        pattern: PatternType::from_code(pattern)?,
        name: name.to_owned(),
        host: host.to_owned(),
        operation: Operation::from_code(operation)?,
        permission: Permission::from_code(permission)?,
    })
}
