//! `retention`, on the disks: a log from which `retention.bytes` has removed segments still has at least that size. Clients
//! cannot check this, because they treat any missing record as expired. The leader of a tiered partition applies the local limits
//! in the same way.
//!
//! `keeps-up` checks that expired segments are deleted.

use norn_clients::workload::{TopicPlan, TrimPlan};
use norn_env::sim::DiskCtl;
use norn_env::sim::disk::DiskFile;
use norn_log::LogId;
use norn_protocol::types::PartitionIndex;

use super::{BrokerHost, disks, segment_name};
use crate::report::Finding;
use crate::world::FaultLog;

/// A replica's log of a topic with retention.
struct RetainedLog<'a> {
    broker: &'a BrokerHost,
    plan: &'a TopicPlan,
    is_tiered: bool,
    /// Oldest first; never empty.
    segments: Vec<DiskFile>,
}

/// Inspects the logs of these topics on the disks.
pub fn check(topics: &[TopicPlan], brokers: &[BrokerHost], fault_log: &FaultLog) -> Option<Finding> {
    // Retention also counts the newest records, which a power loss or a leader change may remove.
    let ([broker], []) = (brokers, &fault_log.losses[..]) else { return None };
    let detail = retained_logs(topics, broker, fault_log).iter().find_map(RetainedLog::keeps_too_little)?;
    Some(Finding::new("retention", detail))
}

fn retained_logs<'a>(
    topics: &'a [TopicPlan],
    broker: &'a BrokerHost,
    fault_log: &FaultLog,
) -> Vec<RetainedLog<'a>> {
    let files = DiskCtl::current().files(broker.key);
    let image = fault_log.newest.image();
    let of_dir = |(dir, _): (String, String)| {
        let (topic, partition) = LogId::parse_dir_name(dir.rsplit_once('/')?.1)?;
        let plan = topics.iter().find(|plan| plan.name == topic)?;
        let tiered = image.topic_by_name(topic).filter(|topic| topic.is_tiered());
        let has_limits = tiered.map_or(plan.trim == TrimPlan::Retention, |topic| {
            let leader = topic.partition(PartitionIndex(partition)).and_then(|partition| partition.leader);
            leader == Some(broker.node()) && !topic.configs.contains_key("remote.log.copy.disable")
        });
        if !has_limits {
            return None;
        }

        let prefix = format!("{dir}/");
        let is_segment = |file: &&DiskFile| file.path.starts_with(&prefix) && file.path.ends_with(".log");
        let segments: Vec<DiskFile> = files.iter().filter(is_segment).cloned().collect();
        let is_checked = !segments.is_empty() && !fault_log.has_flipped(topic, partition);
        is_checked.then_some(RetainedLog { broker, plan, is_tiered: tiered.is_some(), segments })
    };
    disks::logs(broker).into_iter().filter_map(of_dir).collect()
}

impl RetainedLog<'_> {
    fn setting(&self, name: &str) -> Option<u64> {
        let own = |name: &str| self.plan.configs.get(name).cloned();
        let local =
            own(&format!("local.{name}")).or_else(|| self.broker.setting(&format!("log.local.{name}")));
        let value = match local {
            Some(local) if self.is_tiered => local,
            _ => own(name)?,
        };
        value.parse().ok()
    }

    fn keeps_too_little(&self) -> Option<String> {
        let kept = self.setting("retention.bytes")?;
        let oldest = &self.segments[0].path;
        let left: u64 = self.segments.iter().map(|segment| segment.len).sum();
        let has_other_cause = self.plan.is_compacted()
            || self.plan.trim == TrimPlan::Records
            || self.setting("retention.ms").is_some();
        let has_removed = segment_name(oldest)?.base.0 > 0 && !has_other_cause;
        if has_removed && left < kept {
            return Some(format!(
                "retention deleted too much: {left} bytes remain from {oldest} on, but \
                 retention.bytes={kept}"
            ));
        }
        None
    }
}
