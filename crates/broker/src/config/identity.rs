//! The node's id and roles, and its cluster's id.

use super::values::Values;

pub(super) const CLUSTER_ID: &str = "cluster.id";

/// Returns `node.id`, or `broker.id` if only that is set.
pub(super) fn node_id(values: &Values) -> i32 {
    let number = |name: &str| values.stated(name).and_then(|stated| stated.value.parse().ok());
    let old_name = number("broker.id").filter(|id: &i32| *id >= 0);
    let stated = number("node.id").or(old_name);
    stated.or_else(|| values.value("node.id")?.parse().ok()).expect("node.id has a default")
}

pub(super) fn has_role(values: &Values, role: &str) -> bool {
    values.list("process.roles").iter().any(|stated| stated == role)
}
