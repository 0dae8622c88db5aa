//! `retention`, on the disks: a log from which `retention.bytes` has removed segments still has at least that size. Clients
//! cannot check this, because they treat any missing record as expired. The leader of a tiered partition applies the local limits
//! in the same way.
//!
//! `keeps-up` checks that expired segments are deleted.

use norn_clients::workload::{TopicPlan, TrimPlan};
use norn_env::sim::DiskCtl;
use norn_log::LogId;
use norn_protocol::types::PartitionIndex;

use super::{BrokerHost, disks, segment_name};
use crate::report::Finding;
use crate::world::FaultLog;

/// Inspects the logs of these topics on the disks.
pub fn check(topics: &[TopicPlan], brokers: &[BrokerHost], fault_log: &FaultLog) -> Option<Finding> {
    // Retention also counts the newest records, which a power loss or a leader change may remove.
    let ([broker], []) = (brokers, &fault_log.losses[..]) else { return None };
    let files = DiskCtl::current().files(broker.key);
    disks::logs(broker).iter().find_map(|(dir, _)| {
        let kept = size_limit(topics, broker, dir, fault_log)?;
        let prefix = format!("{dir}/");
        let segments: Vec<_> = files
            .iter()
            .filter(|file| file.path.starts_with(&prefix) && file.path.ends_with(".log"))
            .collect();
        let oldest = &segments.first()?.path;
        let left: u64 = segments.iter().map(|segment| segment.len).sum();
        let has_removed = segment_name(oldest)?.base.0 > 0;
        if !has_removed || left >= kept {
            return None;
        }

        let detail = format!(
            "retention deleted too much: {left} bytes remain from {oldest} on, but retention.bytes={kept}"
        );
        Some(Finding::new("retention", detail))
    })
}

/// The `retention.bytes` of the log in this directory, if nothing else removes its segments.
fn size_limit(topics: &[TopicPlan], broker: &BrokerHost, dir: &str, fault_log: &FaultLog) -> Option<u64> {
    let (topic, partition) = LogId::parse_dir_name(dir.rsplit_once('/')?.1)?;
    let plan = topics.iter().find(|plan| plan.name == topic)?;
    let image = fault_log.newest.image();
    let tiered = image.topic_by_name(topic).filter(|topic| topic.is_tiered());
    let has_limits = tiered.map_or(plan.trim == TrimPlan::Retention, |topic| {
        let leader = topic.partition(PartitionIndex(partition)).and_then(|partition| partition.leader);
        leader == Some(broker.node()) && !topic.configs.contains_key("remote.log.copy.disable")
    });

    let setting = |name: &str| -> Option<u64> {
        let own = |name: &str| plan.configs.get(name).cloned();
        let local = own(&format!("local.{name}")).or_else(|| broker.setting(&format!("log.local.{name}")));
        let value = match local {
            Some(local) if tiered.is_some() => local,
            _ => own(name)?,
        };
        value.parse().ok()
    };
    let has_other_cause =
        plan.is_compacted() || plan.trim == TrimPlan::Records || setting("retention.ms").is_some();
    if !has_limits || has_other_cause || fault_log.has_flipped(topic, partition) {
        return None;
    }
    setting("retention.bytes")
}
