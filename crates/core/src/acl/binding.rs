//! One ACL (Kafka's `AclBinding`), and the resources to which it applies.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::kinds::{Operation, PatternType, Permission, ResourceType};

/// The literal name that stands for all resources of a type, and the host that stands for all addresses.
pub const WILDCARD: &str = "*";
/// The name of the only resource of the type cluster.
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// The longest name, principal or host of an ACL. Subjects of certificates are the longest in practice.
pub const TEXT_BYTES_MAX: usize = 4096;

/// The size of an ACL without its strings. It counts towards the size limit of the metadata image.
const FIXED_BYTES: usize = 128;

/// Allows or denies an operation on some resources. ACLs sort by principal first, on which the index relies.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Acl {
    /// `User:NAME`, or `User:*` for all.
    pub principal: String,
    pub resource_type: ResourceType,
    pub pattern: PatternType,
    pub name: String,
    /// An IP address, or [`WILDCARD`].
    pub host: String,
    pub operation: Operation,
    pub permission: Permission,
}

/// The resource that a request accesses.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Resource<'a> {
    pub kind: ResourceType,
    pub name: &'a str,
}

impl<'a> Resource<'a> {
    pub const CLUSTER: Resource<'static> = Resource { kind: ResourceType::Cluster, name: CLUSTER_NAME };

    pub fn topic(name: &'a str) -> Resource<'a> {
        Resource { kind: ResourceType::Topic, name }
    }

    pub fn group(name: &'a str) -> Resource<'a> {
        Resource { kind: ResourceType::Group, name }
    }

    pub fn transactional_id(name: &'a str) -> Resource<'a> {
        Resource { kind: ResourceType::TransactionalId, name }
    }
}

/// The reason why an ACL or a filter is rejected. The texts are Kafka's where it has one.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidAcl {
    #[error("Invalid {what} {code}")]
    Code { what: &'static str, code: i8 },
    #[error("The only valid name for the CLUSTER resource is {CLUSTER_NAME}")]
    ClusterName,
    #[error("Invalid empty resource name")]
    EmptyName,
    #[error("Could not parse the principal: no colon separates its type from its name, as in User:alice")]
    Principal,
    #[error("The resource name, principal and host of an ACL may each have at most {TEXT_BYTES_MAX} bytes")]
    TooLong,
}

impl Acl {
    /// Checks a new ACL.
    pub fn validate(&self) -> Result<(), InvalidAcl> {
        if self.resource_type == ResourceType::Cluster && self.name != CLUSTER_NAME {
            Err(InvalidAcl::ClusterName)
        } else if self.name.is_empty() {
            Err(InvalidAcl::EmptyName)
        } else if !self.principal.contains(':') {
            Err(InvalidAcl::Principal)
        } else if [&self.name, &self.principal, &self.host].iter().any(|text| text.len() > TEXT_BYTES_MAX) {
            Err(InvalidAcl::TooLong)
        } else {
            Ok(())
        }
    }

    /// The approximate size in bytes, which is more than that of its record.
    pub fn bytes(&self) -> usize {
        FIXED_BYTES + self.name.len() + self.principal.len() + self.host.len()
    }

    /// Whether the pattern includes a resource of this name.
    pub(crate) fn covers(&self, name: &str) -> bool {
        match self.pattern {
            PatternType::Literal => self.name == name || self.name == WILDCARD,
            PatternType::Prefixed => name.starts_with(&self.name),
        }
    }

    /// Returns whether the ACL applies to this operation from a client at this address. A denial covers only the operation that
    /// it names.
    pub(super) fn concerns(&self, operation: Operation, address: IpAddr) -> bool {
        let is_implied = self.permission == Permission::Allow && self.operation.implies(operation);
        let is_address = |host: IpAddr| host.to_canonical() == address.to_canonical();
        (self.operation == operation || self.operation == Operation::All || is_implied)
            && (self.host == WILDCARD || self.host.parse().is_ok_and(is_address))
    }
}

/// Prints the ACL as one line, whatever its texts contain.
impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Acl { resource_type, pattern, operation, permission, .. } = self;
        let principal = self.principal.escape_debug();
        let name = self.name.escape_debug();
        let host = self.host.escape_debug();
        write!(f, "{permission} {principal} from {host} {operation} on {resource_type}:{pattern}:{name}")
    }
}
