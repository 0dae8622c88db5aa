//! The node's id and roles, its cluster's id, and the directory of a dedicated controller.

use super::values::Values;

pub(super) const CLUSTER_ID: &str = "cluster.id";
pub(super) const METADATA_LOG_DIR: &str = "metadata.log.dir";

/// Returns `node.id`, or `broker.id` if only that is set.
pub(super) fn node_id(values: &Values) -> i32 {
    let number = |name: &str| values.stated(name).and_then(|stated| stated.value.parse().ok());
    let old_name = number("broker.id").filter(|id: &i32| *id >= 0);
    let stated = number("node.id").or(old_name);
    stated.or_else(|| values.value("node.id")?.parse().ok()).expect("node.id has a default")
}

/// Makes `metadata.log.dir` the data directory of a dedicated controller, as in Kafka, unless the settings name another one.
pub(super) fn set_controller_directory(values: &mut Values) {
    let Some(dir) = values.value(METADATA_LOG_DIR).map(str::to_owned) else { return };
    if !dir.is_empty() && !has_role(values, "broker") && !values.is_stated("log.dir") {
        values.set_default("log.dirs", &dir);
    }
}

pub(super) fn has_role(values: &Values, role: &str) -> bool {
    values.list("process.roles").iter().any(|stated| stated == role)
}
