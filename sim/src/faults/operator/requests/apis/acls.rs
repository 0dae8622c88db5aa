//! The requests about ACLs. The operator's own ACLs name a principal and resources that no client has.

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::*;
use norn_core::metadata::Image;
use norn_protocol::ErrorCode::*;

use super::facts::AclFields;
use super::{Api, Case, Draw, Expected, Needs, Object, sorted, text};

/// The codes that only filters have.
const ANY: i8 = 1;
const MATCH: i8 = 2;
/// A code that no field has.
const NO_CODE: i8 = 0;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const CLUSTER: i8 = 4;
/// Topics and groups.
const RESOURCE_TYPES: [i8; 2] = [2, 3];
/// All operations, and reading.
const OPERATIONS: [i8; 2] = [2, 3];
const PERMISSIONS: [i8; 2] = [2, 3];
const HOSTS: [&str; 2] = ["*", "192.0.2.1"];

fn own_principal(draw: &Draw) -> String {
    format!("User:{}a", draw.prefix)
}

impl Api for CreateAclsRequest {
    const NEEDS: Needs = Needs::Change;

    fn draw(draw: &mut Draw) -> Option<Self> {
        Some(Self::default().with_creations(draw.some(|| {
            let valid = AclCreation::default()
                .with_resource_type(draw.one(&RESOURCE_TYPES))
                .with_resource_name(text(&draw.own_name()))
                .with_resource_pattern_type(draw.one(&[LITERAL, PREFIXED]))
                .with_principal(text(&own_principal(draw)))
                .with_host(text(draw.one(&HOSTS)))
                .with_operation(draw.one(&OPERATIONS))
                .with_permission_type(draw.one(&PERMISSIONS));
            match draw.rng.below(16) {
                0 => valid.with_resource_type(draw.one(&[ANY, CLUSTER])),
                1 => valid.with_resource_name(text("")),
                2 => valid.with_resource_pattern_type(MATCH),
                3 => valid.with_principal(text("nobody")),
                4 => valid.with_operation(ANY),
                5 => valid.with_permission_type(ANY),
                _ => valid,
            }
        })))
    }

    fn check(&self, response: &CreateAclsResponse, case: &mut Case) {
        case.equal("the number of results", response.results.len(), self.creations.len());
        let is_off = !case.notes.has_authorizer;
        for (creation, result) in self.creations.iter().zip(&response.results) {
            let acl = AclFields {
                resource_type: creation.resource_type,
                name: creation.resource_name.to_string(),
                pattern: creation.resource_pattern_type,
                principal: creation.principal.to_string(),
                host: creation.host.to_string(),
                operation: creation.operation,
                permission: creation.permission_type,
            };
            let is_filter =
                acl.pattern == MATCH || [acl.resource_type, acl.operation, acl.permission].contains(&ANY);
            let is_misnamed =
                acl.name.is_empty() || acl.resource_type == CLUSTER || !acl.principal.contains(':');
            let rule = |_: &Image| {
                Expected::valid()
                    .must(is_off, SecurityDisabled)
                    .must(is_filter || is_misnamed, InvalidRequest)
            };
            if case.expect(format!("{acl:?}"), result.error_code, rule) {
                case.facts.add(&Object::Acl(acl));
            }
        }
    }
}

/// Draws a filter, in the form that both APIs can be reduced to.
fn draw_filter(draw: &Draw) -> DeleteAclsFilter {
    let code = |codes: &[i8]| if draw.rng.chance(0.7) { ANY } else { draw.mostly(codes, &[NO_CODE]) };
    let name = draw.mostly(&[draw.own_name()], &[draw.live_topic()]);
    DeleteAclsFilter::default()
        .with_resource_type_filter(code(&RESOURCE_TYPES))
        .with_resource_name_filter(draw.flag().then(|| text(&name)))
        .with_pattern_type_filter(draw.one(&[ANY, MATCH, MATCH, LITERAL, PREFIXED]))
        .with_principal_filter(Some(text(&own_principal(draw))))
        .with_host_filter(draw.rng.chance(0.3).then(|| text(draw.one(&HOSTS))))
        .with_operation(code(&OPERATIONS))
        .with_permission_type(code(&PERMISSIONS))
}

fn expect_filter(filter: &DeleteAclsFilter, code: i16, case: &mut Case) -> bool {
    let is_off = !case.notes.has_authorizer;
    let is_invalid =
        [filter.resource_type_filter, filter.operation, filter.permission_type].contains(&NO_CODE);
    case.expect("the filter", code, |_| {
        Expected::valid().must(is_off, SecurityDisabled).must(is_invalid, InvalidRequest)
    })
}

fn selects(filter: &DeleteAclsFilter, acl: &AclFields) -> bool {
    let fits = |wanted: i8, code: i8| wanted == ANY || wanted == code;
    let pattern = filter.pattern_type_filter;
    let is_named = filter.resource_name_filter.as_deref().is_none_or(|name| match (pattern, acl.pattern) {
        (MATCH, PREFIXED) => name.starts_with(&acl.name),
        (MATCH, _) => acl.name == name || acl.name == "*",
        _ => acl.name == name,
    });
    is_named
        && (pattern == MATCH || fits(pattern, acl.pattern))
        && fits(filter.resource_type_filter, acl.resource_type)
        && fits(filter.operation, acl.operation)
        && fits(filter.permission_type, acl.permission)
        && filter.principal_filter.as_deref().is_none_or(|principal| acl.principal == principal)
        && filter.host_filter.as_deref().is_none_or(|host| acl.host == host)
}

fn selected(filter: &DeleteAclsFilter, image: &Image) -> Vec<AclFields> {
    sorted(image.acls().iter().map(|acl| AclFields::new(acl)).filter(|acl| selects(filter, acl)))
}

impl Api for DescribeAclsRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let filter = draw_filter(draw);
        let request = Self::default()
            .with_resource_type_filter(filter.resource_type_filter)
            .with_resource_name_filter(filter.resource_name_filter)
            .with_pattern_type_filter(filter.pattern_type_filter)
            .with_principal_filter(draw.one(&[None, filter.principal_filter]))
            .with_host_filter(filter.host_filter)
            .with_operation(filter.operation)
            .with_permission_type(filter.permission_type);
        Some(request)
    }

    fn check(&self, response: &DescribeAclsResponse, case: &mut Case) {
        let filter = DeleteAclsFilter::default()
            .with_resource_type_filter(self.resource_type_filter)
            .with_resource_name_filter(self.resource_name_filter.clone())
            .with_pattern_type_filter(self.pattern_type_filter)
            .with_principal_filter(self.principal_filter.clone())
            .with_host_filter(self.host_filter.clone())
            .with_operation(self.operation)
            .with_permission_type(self.permission_type);
        if !expect_filter(&filter, response.error_code, case) {
            return;
        }
        let mut found = vec![];
        for resource in &response.resources {
            found.extend(resource.acls.iter().map(|acl| AclFields {
                resource_type: resource.resource_type,
                name: resource.resource_name.to_string(),
                pattern: resource.pattern_type,
                principal: acl.principal.to_string(),
                host: acl.host.to_string(),
                operation: acl.operation,
                permission: acl.permission_type,
            }));
        }
        found.sort();
        case.agree("the ACLs", found, |image| selected(&filter, image));
    }
}

impl Api for DeleteAclsRequest {
    const NEEDS: Needs = Needs::Change;

    fn draw(draw: &mut Draw) -> Option<Self> {
        Some(Self::default().with_filters(draw.some(|| draw_filter(draw))))
    }

    fn check(&self, response: &DeleteAclsResponse, case: &mut Case) {
        case.equal("the number of results", response.filter_results.len(), self.filters.len());
        for (filter, result) in self.filters.iter().zip(&response.filter_results) {
            if !expect_filter(filter, result.error_code, case) {
                continue;
            }
            let found = result.matching_acls.iter().map(|acl| AclFields {
                resource_type: acl.resource_type,
                name: acl.resource_name.to_string(),
                pattern: acl.pattern_type,
                principal: acl.principal.to_string(),
                host: acl.host.to_string(),
                operation: acl.operation,
                permission: acl.permission_type,
            });
            let deleted = selected(filter, &case.seen.newest[0]);
            case.equal("the deleted ACLs", &sorted(found), &deleted);
            for acl in deleted {
                case.facts.remove(&Object::Acl(acl));
            }
        }
    }
}
