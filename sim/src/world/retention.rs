//! `retention`, on the disks: a log from which `retention.bytes` has removed segments still has that size, and segments beyond
//! `retention.bytes` or `retention.ms` go. What clients see does not tell it: they take whatever is gone for expired.
//!
//! The leader of a tiered partition applies the local limits in the same way. `tier-tidy` judges its followers and its store.

use norn_clients::workload::{TopicPlan, TrimPlan};
use norn_env::clock;
use norn_env::sim::disk::DiskFile;
use norn_env::sim::{ClockCtl, DiskCtl};
use norn_log::LogId;
use norn_protocol::types::PartitionIndex;

use super::replicas::{lasting, AGREED_WITHIN};
use super::{disks, segment_name, BrokerHost};
use crate::faults::injector::FaultLog;
use crate::report::Finding;

/// A replica's log of a topic with retention.
struct RetainedLog<'a> {
    broker: &'a BrokerHost,
    plan: &'a TopicPlan,
    is_tiered: bool,
    /// Oldest first; never empty.
    segments: Vec<DiskFile>,
}

/// Inspects the logs of these topics on all disks. Waits for retention to remove what has expired by now.
pub async fn check(topics: &[TopicPlan], brokers: &[BrokerHost], fault_log: &FaultLog) -> Option<Finding> {
    let logs = || brokers.iter().flat_map(|broker| retained_logs(topics, broker, fault_log));
    // Retention counts records at the end too, which a loss of power or another leader may take away.
    let can_lose = brokers.len() > 1 || !fault_log.losses.is_empty();
    let began = clock::now();
    let now_ms = clock::wall_ms();
    let limit = brokers[0].duration("log.retention.check.interval.ms", 300_000) + AGREED_WITHIN;
    let too_much =
        lasting(began + limit, || async { logs().find_map(|log| log.keeps_too_much(now_ms)) }).await;
    let detail = match too_much {
        Some(detail) => detail,
        None if can_lose => return None,
        None => logs().find_map(|log| log.keeps_too_little())?,
    };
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
        let is_judged = !segments.is_empty() && !fault_log.has_flipped(topic, partition);
        is_judged.then_some(RetainedLog { broker, plan, is_tiered: tiered.is_some(), segments })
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
            return Some(format!("{left} bytes are left from {oldest} on, with retention.bytes={kept}"));
        }
        None
    }

    /// Why the oldest segment had expired at this true time (Unix ms), if it had.
    fn keeps_too_much(&self, true_ms: i64) -> Option<String> {
        let (DiskFile { path, len, .. }, later) = self.segments.split_first()?;
        let after: u64 = later.iter().map(|segment| segment.len).sum();
        if let Some(kept) = self.setting("retention.bytes").filter(|kept| after >= *kept && *len > 0) {
            return Some(format!(
                "{path} stays, although {after} bytes follow it, with retention.bytes={kept}"
            ));
        }

        let kept = self.setting("retention.ms")? as i64;
        let bytes = DiskCtl::current().read_cached(self.broker.key, path, 0, *len as usize);
        let newest =
            super::stored_batches(&bytes).into_iter().map(|(_, header)| header.max_timestamp).max()?;
        let age_ms = true_ms + ClockCtl::current().error_ms(self.broker.key) - newest;
        (age_ms > kept)
            .then(|| format!("{path} stays, although it was {age_ms} ms old, with retention.ms={kept}"))
    }
}
