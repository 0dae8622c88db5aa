//! Converts the ACL and ACL filter fields of requests.

use kafka_protocol::protocol::StrBytes;
use norn_core::{
    acl::{Filter, InvalidAcl, Operation, PatternFilter, PatternType, Permission, ResourceType},
    controller::Failure,
};
use norn_protocol::ErrorCode;

/// The wire codes that are valid only in filters.
const ANY: i8 = 1;
const MATCH: i8 = 2;

/// The failure of a change on a broker without an authorizer, with the message of Kafka's `AclApis`.
pub(in crate::api) fn no_authorizer() -> Failure {
    Failure { code: ErrorCode::SecurityDisabled, message: "No Authorizer is configured.".to_owned() }
}

pub(in crate::api) fn invalid(error: InvalidAcl) -> Failure {
    Failure { code: ErrorCode::InvalidRequest, message: error.to_string() }
}

/// Decodes an enum field from its wire code. `what` names the field in the error.
pub(in crate::api) fn known<T>(
    what: &'static str,
    code: i8,
    from_code: fn(i8) -> Option<T>,
) -> Result<T, InvalidAcl> {
    from_code(code).ok_or(InvalidAcl::Code { what, code })
}

fn known_or_any<T>(
    what: &'static str,
    code: i8,
    from_code: fn(i8) -> Option<T>,
) -> Result<Option<T>, InvalidAcl> {
    (code != ANY).then(|| known(what, code, from_code)).transpose()
}

/// The fields of a filter, which DescribeAcls and DeleteAcls have in messages of different types.
pub(in crate::api) struct FilterFields<'a> {
    pub resource_type: i8,
    pub pattern: i8,
    pub name: &'a Option<StrBytes>,
    pub principal: &'a Option<StrBytes>,
    pub host: &'a Option<StrBytes>,
    pub operation: i8,
    pub permission: i8,
}

impl<'a> FilterFields<'a> {
    pub fn filter(&self) -> Result<Filter<'a>, InvalidAcl> {
        Ok(Filter {
            resource_type: known_or_any("resourceType", self.resource_type, ResourceType::from_code)?,
            pattern: match self.pattern {
                ANY => PatternFilter::Any,
                MATCH => PatternFilter::Match,
                code => PatternFilter::Only(known("patternType", code, PatternType::from_code)?),
            },
            name: self.name.as_deref(),
            principal: self.principal.as_deref(),
            host: self.host.as_deref(),
            operation: known_or_any("operation", self.operation, Operation::from_code)?,
            permission: known_or_any("permissionType", self.permission, Permission::from_code)?,
        })
    }
}
