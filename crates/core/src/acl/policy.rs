//! Decides whether a client may perform an operation.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::binding::{Acl, Resource, WILDCARD};
use super::index::{Acls, with_principal};
use super::kinds::{Operation, PatternType, Permission, ResourceType};
use super::principal::Principal;

/// The name of the setting whose values are the [`Mode`]s.
pub const MODE_SETTING: &str = "authorizer.mode";

/// The principal of an ACL that applies to all principals.
const ANY_USER: &str = "User:*";

/// The topic name that Kafka's `Authorizer.authorizeByResourceType` checks first. The result for this name reflects
/// `allow.everyone.if.no.acl.found`.
const ARBITRARY_NAME: &str = "hardcode";

/// The way in which a broker handles a denied request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// The broker rejects the request.
    #[default]
    Enforce,
    /// The broker only logs the denial, unless the request changes users, ACLs or the mode.
    Audit,
}

impl Mode {
    /// Returns the mode that a value of [`MODE_SETTING`] selects. An unknown value selects `Enforce`.
    pub fn of(value: &str) -> Mode {
        match value.trim() {
            "audit" => Mode::Audit,
            _ => Mode::Enforce,
        }
    }
}

/// The sender of a request, and its address.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    pub principal: &'a Principal,
    pub address: IpAddr,
}

/// The settings of a broker that take part in its decisions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Policy {
    /// `super.users`
    pub super_users: BTreeSet<Principal>,
    /// `allow.everyone.if.no.acl.found`
    pub allow_if_no_acl: bool,
}

/// The result of an authorization, with its reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision<'a> {
    SuperUser,
    /// The permission of this ACL applies.
    Acl(&'a Acl),
    /// The resource has no ACL of any principal, so the policy's default applies.
    NoAclForResource {
        is_allowed: bool,
    },
    /// The resource has ACLs, and none of them concerns this operation of this caller.
    NoMatchingAcl,
}

impl Decision<'_> {
    pub fn is_allowed(&self) -> bool {
        match self {
            Decision::SuperUser => true,
            Decision::Acl(acl) => acl.permission == Permission::Allow,
            Decision::NoAclForResource { is_allowed } => *is_allowed,
            Decision::NoMatchingAcl => false,
        }
    }
}

impl Policy {
    /// Decides whether an operation is allowed. A DENY ACL overrides all ALLOW ACLs. If several ACLs with the same permission
    /// match, the decision names the one with the most specific pattern.
    pub fn decide<'a>(
        &self,
        acls: &'a Acls,
        caller: Caller<'_>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Decision<'a> {
        if self.super_users.contains(caller.principal) {
            return Decision::SuperUser;
        }
        let mut has_acls = false;
        let mut allowing = None;
        for list in acls.covering(resource) {
            has_acls = true;
            for acl in concerning(list, caller, operation) {
                match acl.permission {
                    Permission::Deny => return Decision::Acl(acl),
                    Permission::Allow => allowing = allowing.or(Some(acl)),
                }
            }
        }
        match allowing {
            Some(acl) => Decision::Acl(acl),
            // The ACLs of other principals count too (KAFKA-14435).
            None if has_acls => Decision::NoMatchingAcl,
            None => Decision::NoAclForResource { is_allowed: self.allow_if_no_acl },
        }
    }

    /// Returns whether the caller may write to at least one topic, which need not exist (KIP-679).
    pub fn may_write_any_topic(&self, acls: &Acls, caller: Caller<'_>) -> bool {
        if self.decide(acls, caller, Operation::Write, Resource::topic(ARBITRARY_NAME)).is_allowed() {
            return true;
        }
        let own = acls.for_principal(caller.principal.as_str()).iter().chain(acls.for_principal(ANY_USER));
        let mut grants = own.filter(|acl| {
            (acl.resource_type, acl.permission) == (ResourceType::Topic, Permission::Allow)
                && acl.concerns(Operation::Write, caller.address)
        });
        grants.any(|grant| {
            let lists = acls.covering(Resource::topic(&grant.name));
            let mut others = lists.flat_map(|list| concerning(list, caller, Operation::Write));
            !others.any(|other| other.permission == Permission::Deny && includes_all_of(other, grant))
        })
    }
}

/// Whether the pattern of `acl`, which covers the name of `other`, includes each resource that `other` includes.
fn includes_all_of(acl: &Acl, other: &Acl) -> bool {
    let is_wildcard = |acl: &Acl| acl.pattern == PatternType::Literal && acl.name == WILDCARD;
    is_wildcard(acl)
        || (!is_wildcard(other)
            && (acl.pattern == PatternType::Prefixed || other.pattern == PatternType::Literal))
}

/// The ACLs in a list of the index that concern this operation of the caller.
fn concerning<'a>(
    list: &'a [Arc<Acl>],
    caller: Caller<'_>,
    operation: Operation,
) -> impl Iterator<Item = &'a Acl> + use<'a> {
    let own = with_principal(list, caller.principal.as_str());
    let address = caller.address;
    let named = own.iter().chain(with_principal(list, ANY_USER)).map(|acl| &**acl);
    named.filter(move |acl| acl.concerns(operation, address))
}
