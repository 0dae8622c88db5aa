//! Converts the flags of `norn acl` into ACLs and ACL filters. This module does no I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;

use clap::Args;
use norn_core::acl::{Acl, CLUSTER_NAME, Operation, PatternType, Permission, ResourceType, WILDCARD};

#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// The principal to allow: alice, User:alice, or User:* for all; may be repeated
    #[arg(long, value_name = "PRINCIPAL", value_parser = principal, required_unless_present = "deny")]
    allow: Vec<String>,
    /// The principal to deny; may be repeated
    #[arg(long, value_name = "PRINCIPAL", value_parser = principal)]
    deny: Vec<String>,
    /// The client's IP address; may be repeated [default: all]
    #[arg(long, value_name = "ADDRESS", value_parser = host)]
    host: Vec<String>,
    /// The operations: read, write, create, delete, alter, describe, describe-configs, alter-configs, cluster-action,
    /// idempotent-write or all
    #[arg(long, short, value_delimiter = ',', value_parser = operation, conflicts_with_all = ["producer", "consumer"])]
    operation: Vec<Operation>,
    /// Producer permissions: WRITE, DESCRIBE and CREATE on the topics; WRITE and DESCRIBE on the transactional ids
    #[arg(long, requires = "topic")]
    producer: bool,
    /// Consumer permissions: READ and DESCRIBE on the topics; READ on the groups
    #[arg(long, requires_all = ["topic", "group"])]
    consumer: bool,
    #[command(flatten)]
    resources: Resources,
    /// Treat the resource names as prefixes
    #[arg(long)]
    prefixed: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Resources {
    /// A topic, or * for all
    #[arg(long, short, value_name = "NAME")]
    topic: Vec<String>,
    /// A consumer group, or * for all
    #[arg(long, short, value_name = "NAME")]
    group: Vec<String>,
    /// A transactional id, or * for all
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// The cluster: its nodes, settings, users, ACLs and quotas
    #[arg(long)]
    cluster: bool,
}

/// A filter that selects ACLs. A field that is `None` matches any value.
#[derive(Clone, Default)]
pub(super) struct Filter {
    pub principal: Option<String>,
    pub permission: Option<Permission>,
    pub host: Option<String>,
    pub operation: Option<Operation>,
    /// The type, name and pattern of the resource. Without a pattern, the filter matches every ACL that applies to a resource
    /// with this name.
    pub resource: Option<(ResourceType, String, Option<PatternType>)>,
}

impl Resources {
    pub(super) fn named(&self) -> Vec<(ResourceType, String)> {
        let lists = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
        ];
        let named =
            lists.into_iter().flat_map(|(kind, names)| names.iter().map(move |name| (kind, name.clone())));
        named.chain(self.cluster.then(|| (ResourceType::Cluster, CLUSTER_NAME.to_owned()))).collect()
    }

    /// Returns the filters for the ACLs that apply to these resources.
    pub(super) fn applying(&self, principal: Option<String>) -> Vec<Filter> {
        let resources = each_or_any(self.named().into_iter().map(|(kind, name)| (kind, name, None)));
        resources
            .into_iter()
            .map(|resource| Filter { principal: principal.clone(), resource, ..Filter::default() })
            .collect()
    }
}

impl Selection {
    /// Returns the ACLs to add, sorted.
    pub(super) fn acls(&self) -> Result<Vec<Acl>, String> {
        let mut acls = BTreeSet::new();
        for filter in self.filters()? {
            let Filter {
                principal: Some(principal),
                permission: Some(permission),
                host,
                operation,
                resource,
            } = filter
            else {
                continue;
            };
            let Some((resource_type, name, Some(pattern))) = resource else {
                return Err("name a resource: --topic, --group, --transactional-id or --cluster".to_owned());
            };
            let operation =
                operation.ok_or("specify the operations: --operation, --producer or --consumer")?;
            if pattern == PatternType::Prefixed && name.contains(WILDCARD) {
                return Err(format!(
                    "the prefix {name} would match only names that contain a literal *: remove the *"
                ));
            } else if resource_type == ResourceType::Topic && name != WILDCARD && name.contains(WILDCARD) {
                return Err(format!(
                    "no topic can have the name {name}: for a prefix, leave out the * and add --prefixed"
                ));
            } else if operation != Operation::All && !resource_type.operations().contains(&operation) {
                let valid: Vec<_> =
                    resource_type.operations().iter().map(|operation| operation.name()).collect();
                return Err(format!(
                    "{operation} does not apply to the type {resource_type}, which supports {}",
                    valid.join(", ")
                ));
            }
            let host = host.unwrap_or_else(|| WILDCARD.to_owned());
            acls.insert(Acl { principal, resource_type, pattern, name, host, operation, permission });
        }
        Ok(acls.into_iter().collect())
    }

    /// Returns a filter for each combination of principal, host, resource and operation.
    pub(super) fn filters(&self) -> Result<Vec<Filter>, String> {
        let mut subjects: Vec<_> =
            self.allow.iter().map(|principal| (principal, Permission::Allow)).collect();
        subjects.extend(self.deny.iter().map(|principal| (principal, Permission::Deny)));
        let mut filters = Vec::new();
        for resource in each_or_any(self.resources.named()) {
            let operations = self.operations(resource.as_ref().map(|(kind, _)| *kind))?;
            let resource = resource.map(|(kind, name)| {
                let is_prefix = self.prefixed && kind != ResourceType::Cluster;
                (kind, name, Some(if is_prefix { PatternType::Prefixed } else { PatternType::Literal }))
            });
            for (principal, permission) in &subjects {
                for host in each_or_any(self.host.clone()) {
                    filters.extend(operations.iter().map(|operation| Filter {
                        principal: Some((*principal).clone()),
                        permission: Some(*permission),
                        host: host.clone(),
                        operation: *operation,
                        resource: resource.clone(),
                    }));
                }
            }
        }
        Ok(filters)
    }

    /// Returns the operations that the flags select for a resource of this type.
    fn operations(&self, kind: Option<ResourceType>) -> Result<Vec<Option<Operation>>, String> {
        use Operation::{Create, Describe, Read, Write};
        if self.prefixed && kind.is_none() {
            return Err("--prefixed needs --topic, --group or --transactional-id".to_owned());
        }

        let has_shortcut = self.producer || self.consumer;
        let kind = match kind {
            Some(kind) if has_shortcut => kind,
            _ => return Ok(each_or_any(self.operation.clone())),
        };
        let shortcuts: [(bool, ResourceType, &[Operation]); 4] = [
            (self.producer, ResourceType::Topic, &[Write, Describe, Create]),
            (self.producer, ResourceType::TransactionalId, &[Write, Describe]),
            (self.consumer, ResourceType::Topic, &[Read, Describe]),
            (self.consumer, ResourceType::Group, &[Read]),
        ];
        let applying = shortcuts.into_iter().filter(|(is_requested, of, _)| *is_requested && *of == kind);
        let operations: BTreeSet<_> =
            applying.flat_map(|(_, _, operations)| operations.iter().copied()).collect();
        if operations.is_empty() {
            Err(format!(
                "--producer or --consumer grants nothing on the type {kind}: use --operation in a \
                 separate command"
            ))
        } else {
            Ok(each_or_any(operations))
        }
    }
}

/// Returns each value wrapped in `Some`, or a single `None` if there are no values.
fn each_or_any<T>(values: impl IntoIterator<Item = T>) -> Vec<Option<T>> {
    let each: Vec<_> = values.into_iter().map(Some).collect();
    if each.is_empty() { vec![None] } else { each }
}

/// Parses a principal. A name without a type gets the type `User`. Brokers compare principals exactly, so `user:alice` is
/// rejected.
pub(super) fn principal(text: &str) -> Result<String, String> {
    match text.split_once(':') {
        _ if text.is_empty() => Err("use a name, such as alice or User:alice".to_owned()),
        Some((kind, _)) if kind != "User" && kind.eq_ignore_ascii_case("User") => {
            Err("the type is spelt User".to_owned())
        }
        Some((kind, _)) if !kind.contains('=') => Ok(text.to_owned()),
        _ => Ok(format!("User:{text}")),
    }
}

pub(super) fn operation(text: &str) -> Result<Operation, String> {
    let names = || Operation::VALUES.iter().map(|operation| operation.name()).collect::<Vec<_>>().join(", ");
    Operation::parse(text).ok_or_else(|| format!("use one of {}", names()))
}

fn host(text: &str) -> Result<String, String> {
    if text == WILDCARD || text.parse::<IpAddr>().is_ok() {
        Ok(text.to_owned())
    } else {
        Err("use an IP address or *; host names and address ranges are not supported".to_owned())
    }
}
