//! The filters of DescribeAcls and DeleteAcls (Kafka's `AclBindingFilter`).

use super::binding::Acl;
use super::kinds::{Operation, PatternType, Permission, ResourceType};

/// Selects ACLs. A field without a value selects all.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Filter<'a> {
    pub resource_type: Option<ResourceType>,
    pub pattern: PatternFilter,
    pub name: Option<&'a str>,
    pub principal: Option<&'a str>,
    pub host: Option<&'a str>,
    pub operation: Option<Operation>,
    pub permission: Option<Permission>,
}

/// How a filter compares its name with those of ACLs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PatternFilter {
    /// The names are equal.
    #[default]
    Any,
    /// The ACL applies to a resource of that name, also by a prefix or the wildcard.
    Match,
    /// The names are equal, and the ACL has this type of pattern.
    Only(PatternType),
}

impl Filter<'_> {
    pub fn selects(&self, acl: &Acl) -> bool {
        let is_named = self.name.is_none_or(|name| name == acl.name);
        let has_pattern = match self.pattern {
            PatternFilter::Any => is_named,
            PatternFilter::Match => self.name.is_none_or(|name| acl.covers(name)),
            PatternFilter::Only(pattern) => is_named && pattern == acl.pattern,
        };
        has_pattern
            && self.resource_type.is_none_or(|kind| kind == acl.resource_type)
            && self.principal.is_none_or(|principal| principal == acl.principal)
            && self.host.is_none_or(|host| host == acl.host)
            && self.operation.is_none_or(|operation| operation == acl.operation)
            && self.permission.is_none_or(|permission| permission == acl.permission)
    }
}
