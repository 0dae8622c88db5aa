//! The settings of a share group, which its members apply.

use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use kafka_protocol::protocol::Request;

use super::group::Group;
use crate::client::{ANY_VERSION, Connection};
use crate::workload::actor::Actor;
use crate::workload::requests::{self, GROUP, SET};

/// The DescribeConfigs source of a group-level override.
const SET_FOR_THE_GROUP: i8 = 8;
const OFFSET_RESET: &str = "share.auto.offset.reset";

/// Whether this broker has the group's settings. If not, sends a request to set them. A lagging leader would otherwise serve the
/// group with the defaults.
pub async fn are_known(actor: &mut Actor, group: &Group, connection: &Connection) -> bool {
    let plan = &group.plan;
    let request = requests::describe((GROUP, &plan.name), OFFSET_RESET);
    let Ok((described, _)) = actor.cluster.call(connection, 1, |_| request).await else { return false };
    for result in &described.results {
        group.check(actor, DescribeConfigsRequest::KEY, result.error_code, &[]);
    }
    if described
        .results
        .iter()
        .flat_map(|result| &result.configs)
        .any(|config| config.config_source == SET_FOR_THE_GROUP)
    {
        return true;
    }

    // No record is 30 days old, so both values start at the beginning.
    let from_start = if plan.lock_ms.is_multiple_of(3) { "by_duration:P30D" } else { "earliest" };
    let isolation = if plan.read_committed { "read_committed" } else { "read_uncommitted" };
    let settings = [
        (OFFSET_RESET, if plan.from_latest { "latest" } else { from_start }.to_owned()),
        ("share.isolation.level", isolation.to_owned()),
        ("share.record.lock.duration.ms", plan.lock_ms.to_string()),
        ("share.delivery.count.limit", plan.delivery_limit.to_string()),
        ("share.partition.max.record.locks", plan.locks_max.to_string()),
    ];
    let edits: Vec<_> = settings.iter().map(|(name, value)| (SET, *name, Some(value.as_str()))).collect();
    let request = requests::alter((GROUP, &plan.name), &edits);
    if let Ok((altered, _)) = actor.cluster.call(connection, ANY_VERSION, |_| request).await {
        for result in altered.responses {
            group.check(actor, IncrementalAlterConfigsRequest::KEY, result.error_code, &[]);
        }
    }
    false
}
