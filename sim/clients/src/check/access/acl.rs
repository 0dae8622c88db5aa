//! The rules of Kafka's StandardAuthorizer as a scan of all ACLs. It shares no code with the broker's index.

use serde::{Deserialize, Serialize};

/// The wildcard, which matches any name and any host.
pub const WILDCARD: &str = "*";
pub const EVERYONE: &str = "User:*";

/// The types of resources, with Kafka's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Resource {
    Topic = 2,
    Group = 3,
    Cluster = 4,
    TransactionalId = 5,
}

/// The operations, with Kafka's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Operation {
    All = 2,
    Read = 3,
    Write = 4,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    DescribeConfigs = 10,
    AlterConfigs = 11,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Acl {
    pub resource: Resource,
    pub name: String,
    pub is_prefix: bool,
    pub principal: String,
    pub host: String,
    pub operation: Operation,
    pub allows: bool,
}

/// The permission that a request needs. The request's user is not a super user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    pub user: String,
    pub host: String,
    pub operation: Operation,
    pub resource: Resource,
    pub name: String,
}

impl Resource {
    pub const ALL: [Self; 4] = [Self::Topic, Self::Group, Self::Cluster, Self::TransactionalId];
}

impl Operation {
    pub const ALL: [Self; 8] = [
        Self::All,
        Self::Read,
        Self::Write,
        Self::Delete,
        Self::Alter,
        Self::Describe,
        Self::DescribeConfigs,
        Self::AlterConfigs,
    ];

    /// Whether a grant of this operation also grants another.
    fn implies(self, other: Self) -> bool {
        matches!(
            (self, other),
            (Self::Read | Self::Write | Self::Delete | Self::Alter, Self::Describe)
                | (Self::AlterConfigs, Self::DescribeConfigs)
        )
    }
}

impl Acl {
    fn covers(&self, question: &Question) -> bool {
        self.resource == question.resource
            && if self.is_prefix {
                question.name.starts_with(&self.name)
            } else {
                self.name == question.name || self.name == WILDCARD
            }
    }

    fn concerns(&self, question: &Question) -> bool {
        let is_implied = self.allows && self.operation.implies(question.operation);
        (self.principal == EVERYONE || self.principal.strip_prefix("User:") == Some(question.user.as_str()))
            && (self.host == WILDCARD || self.host == question.host)
            && (self.operation == Operation::All || self.operation == question.operation || is_implied)
    }
}

/// Whether these ACLs allow the request. `by_default` is the result for a resource that has no ACLs at all.
pub fn allows<'a>(acls: impl Iterator<Item = &'a Acl>, question: &Question, by_default: bool) -> bool {
    let of_resource: Vec<_> = acls.filter(|acl| acl.covers(question)).collect();
    let has = |allows: bool| of_resource.iter().any(|acl| acl.allows == allows && acl.concerns(question));
    if of_resource.is_empty() { by_default } else { has(true) && !has(false) }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{grant, question};
    use super::*;

    #[test]
    fn an_acl_applies_by_its_pattern_principal_host_and_operation() {
        let changed = [
            (grant(), true),
            (Acl { name: "*".into(), principal: EVERYONE.into(), ..grant() }, true),
            (Acl { name: "a".into(), is_prefix: true, host: "10.0.0.1".into(), ..grant() }, true),
            (Acl { name: "a".into(), ..grant() }, false),
            (Acl { name: "*".into(), is_prefix: true, ..grant() }, false),
            (Acl { principal: "User:bob".into(), ..grant() }, false),
            (Acl { host: "10.0.0.2".into(), ..grant() }, false),
            (Acl { resource: Resource::Group, ..grant() }, false),
            (Acl { operation: Operation::Write, ..grant() }, false),
        ];
        for (acl, expected) in changed {
            assert_eq!(allows([&acl].into_iter(), &question(), false), expected, "{acl:?}");
        }
    }

    #[test]
    fn a_denial_wins_and_implies_nothing() {
        let acls = [grant(), Acl { allows: false, ..grant() }];
        let describe = Question { operation: Operation::Describe, ..question() };
        assert_eq!(
            [question(), describe].map(|requested| allows(acls.iter(), &requested, true)),
            [false, true]
        );
    }

    #[test]
    fn the_default_ends_with_any_acl_of_the_resource() {
        let of_bob = Acl { principal: "User:bob".into(), ..grant() };
        let of_other_topic = Acl { name: "b".into(), ..grant() };
        assert_eq!(
            [of_bob, of_other_topic].map(|acl| allows([&acl].into_iter(), &question(), true)),
            [false, true]
        );
    }
}
