//! `retention`: a log from which `retention.bytes` has removed segments still has about so many bytes. What clients see does not
//! tell it: they take whatever is gone for expired.

use norn_clients::workload::TopicPlan;
use norn_env::sim::DiskCtl;
use norn_log::LogId;

use super::{disks, BrokerHost};
use crate::faults::injector::FaultLog;
use crate::report::Finding;

/// Inspects the logs of these topics on all disks.
pub fn check(topics: &[TopicPlan], brokers: &[BrokerHost], fault_log: &FaultLog) -> Vec<Finding> {
    let mut found = vec![];
    // Retention counts records at the end too, which a loss of power or another leader may take away.
    let can_lose = brokers.len() > 1 || !fault_log.losses.is_empty();
    for broker in brokers.iter().filter(|_| !can_lose) {
        let files = DiskCtl::current().files(broker.key);
        for (dir, _) in disks::logs(broker) {
            let name = dir.rsplit_once('/').map_or(&*dir, |(_, name)| name);
            let Some((topic, partition)) = LogId::parse_dir_name(name) else { continue };
            let Some(plan) = topics.iter().find(|plan| plan.name == topic) else { continue };
            let kept = plan.configs.get("retention.bytes").and_then(|bytes| bytes.parse::<u64>().ok());
            let Some(kept) = kept.filter(|_| !fault_log.has_flipped(topic, partition)) else { continue };
            let of_log = files.iter().filter_map(|file| {
                let name = file.path.strip_prefix(&dir)?.strip_prefix('/')?;
                Some((name.strip_suffix(".log")?.parse::<i64>().ok()?, file.len))
            });
            let segments: Vec<(i64, u64)> = of_log.collect();
            let has_begun_at_0 = segments.iter().any(|(base, _)| *base == 0);
            let left: u64 = segments.iter().map(|(_, len)| len).sum();
            if !has_begun_at_0 && left < kept {
                let detail = format!("{name} has {left} bytes left, with retention.bytes={kept}");
                found.push(Finding::new("retention", detail));
            }
        }
    }
    found.truncate(1);
    found
}
