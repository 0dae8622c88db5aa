//! The messages of `norn acl check`, which travel as JSON under Norn's private API key.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::binding::Acl;
use super::kinds::{Operation, ResourceType};
use super::policy::{Decision, Mode};

/// A command about ACLs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
pub enum Command {
    CheckAcl(Question),
}

/// A query whether a principal at an address may perform an operation on a resource.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Question {
    pub principal: String,
    pub host: IpAddr,
    pub operation: Operation,
    pub resource_type: ResourceType,
    pub name: String,
}

/// The response to a command. A failure has the form of [`NodesResponse`](crate::nodes::NodesResponse) instead.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AclResponse {
    Checked(Explanation),
}

/// The decision of the broker that got the request, and its reason.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Explanation {
    /// The decision of the ACLs, whatever the mode is.
    pub allowed: bool,
    pub reason: Reason,
    pub mode: Mode,
}

/// The reason for a [`Decision`], or the fact that the broker has no authorizer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    #[strum(to_string = "the broker has no authorizer (authorizer.class.name)")]
    NoAuthorizer,
    #[strum(to_string = "the principal is in super.users")]
    SuperUser,
    #[strum(to_string = "the ACL {0}")]
    Acl(Acl),
    #[strum(to_string = "the resource has no ACL, so allow.everyone.if.no.acl.found decides")]
    NoAclForResource,
    #[strum(to_string = "the resource has ACLs, and none of them allows this")]
    NoMatchingAcl,
}

impl From<Decision<'_>> for Reason {
    fn from(decision: Decision<'_>) -> Reason {
        match decision {
            Decision::SuperUser => Reason::SuperUser,
            Decision::Acl(acl) => Reason::Acl(acl.clone()),
            Decision::NoAclForResource { .. } => Reason::NoAclForResource,
            Decision::NoMatchingAcl => Reason::NoMatchingAcl,
        }
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", if self.allowed { "allowed" } else { "denied" }, self.reason)?;
        match (self.allowed, self.mode) {
            (false, Mode::Audit) => f.write_str("; with authorizer.mode=audit the denial is only logged"),
            _ => Ok(()),
        }
    }
}
