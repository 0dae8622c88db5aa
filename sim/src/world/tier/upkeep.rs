//! Checks background work on the store that no client would miss: group offsets are stored, small objects are merged, and the
//! gauges are correct.

use std::time::Duration;

use norn_core::metadata::{Image, Tier};
use norn_core::tier::{Manifest, MergeLimits, ObjectName, Retention, cluster_folder};
use norn_env::clock;

use super::times::Times;
use super::{UNKNOWN_TOPIC, manifest, prefix, store};
use crate::report::Finding;
use crate::world::replicas::AGREED_WITHIN;
use crate::world::{BrokerHost, FaultLog};

const TIDY: &str = "tier-tidy";
const OFFSETS_TOPIC: &str = "__consumer_offsets";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Some work waits for the next sweep, so the check needs a world with frequent ones.
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// No timeout of a put lowers this size of objects.
const FIXED_OBJECT_BYTES_MAX: u64 = 64 << 10;
/// A merge of fewer objects depends on the leader's clock.
const MERGED_MIN: usize = 8;

/// Waits until all this work is done, and reports the first that is not.
pub(super) async fn check(brokers: &[BrokerHost], log: &FaultLog) -> Option<Finding> {
    let sweep_interval = brokers[0].duration("internal.remote.log.sweep.interval.ms", 86_400_000);
    if sweep_interval > SWEEP_INTERVAL_MAX {
        return None;
    }
    let deadline = clock::now() + AGREED_WITHIN + Times::new(&brokers[0]).silence_max() + 2 * sweep_interval;
    loop {
        let finding = look(brokers, log).err()?;
        if clock::now() >= deadline {
            return Some(finding);
        }
        clock::sleep(POLL_INTERVAL).await;
    }
}

fn look(brokers: &[BrokerHost], log: &FaultLog) -> Result<(), Finding> {
    let image = log.newest.image();
    if !image.topics().any(|topic| topic.is_tiered()) {
        return Ok(());
    }
    let may_not_load = log.is_corrupt(OFFSETS_TOPIC, None);
    if !may_not_load {
        let offsets = log.tiers.with(|observed| observed.offsets.clone());
        offsets.check(&image).map_err(|detail| Finding::new("tier-restore", detail))?;
    }

    let must_merge = log.tiers.corrupt_count() == 0;
    let mut all_metrics = String::new();
    for host in brokers {
        let Some(monitor) = host.monitor() else { return Ok(()) };
        let on_host = |detail: String| Finding::new(TIDY, format!("{}: {detail}", host.name()));
        let gauges = check_led(host, &image, must_merge).map_err(on_host)?;
        let metrics = monitor.metrics_without_requests();
        check_gauges(&metrics, &gauges).map_err(on_host)?;
        all_metrics.push_str(&metrics);
    }

    let names = store().names(&cluster_folder(image.cluster_id().unwrap_or_default()));
    let mut topics = names.iter().filter_map(|name| ObjectName::parse(name)).map(|name| name.prefix.topic_id);
    if topics.all(|id| id == UNKNOWN_TOPIC || image.topic(id).is_some_and(|topic| topic.uses_store())) {
        let scanned = [("norn_tier_unknown_topics", 1), ("norn_tier_forks", 0)];
        check_gauges(&all_metrics, &scanned).map_err(|detail| Finding::new(TIDY, detail))?;
    }
    Ok(())
}

/// Checks the partitions that a broker leads, and returns the gauges that follow from them.
fn check_led(host: &BrokerHost, image: &Image, must_merge: bool) -> Result<Vec<(&'static str, u64)>, String> {
    let object_bytes = object_bytes_max(|name| host.setting(name));
    let mut bytes = 0;
    let mut waiting_bytes = 0;
    let mut is_waiting_known = image.deleted_tiers().next().is_none();
    for topic in image.topics().filter(|topic| topic.uses_store()) {
        let copies = topic.configs.get("remote.log.copy.disable").is_none_or(|value| value != "true");
        let merges =
            must_merge && copies && topic.mirrored().is_none() && object_bytes <= FIXED_OBJECT_BYTES_MAX;
        for (index, tier) in topic.tiers() {
            if topic.partition(index).and_then(|partition| partition.leader) != Some(host.node()) {
                continue;
            }
            bytes += tier.bytes;
            let Some(id) = tier.manifest else {
                is_waiting_known = false;
                continue;
            };

            let committed = manifest(&prefix(image, topic, index).manifest(id))?;
            is_waiting_known &= committed.forks().is_empty();
            waiting_bytes +=
                committed.extension.dropped.iter().map(|dropped| dropped.object.bytes).sum::<u64>();
            if merges && has_due_merge(&committed, &tier, object_bytes) {
                return Err(format!("the small objects of {}-{index} were not merged", topic.name));
            }
        }
    }

    let mut gauges = vec![("norn_tier_owner", 1), ("norn_tier_bytes", bytes)];
    if is_waiting_known {
        gauges.push(("norn_tier_waiting_bytes", waiting_bytes));
    }
    Ok(gauges)
}

/// The size of a broker's largest objects, each of which must fit into its copy buffer.
fn object_bytes_max(setting: impl Fn(&str) -> Option<String>) -> u64 {
    let limits = ["internal.remote.log.object.bytes", "remote.log.copy.buffer.bytes"];
    limits.into_iter().filter_map(|name| setting(name)?.parse::<u64>().ok()).min().unwrap_or(u64::MAX)
}

fn has_due_merge(committed: &Manifest, tier: &Tier, object_bytes: u64) -> bool {
    let limit = |name: &str| {
        let value = committed.configs.get(name).or(committed.extension.defaults.get(name))?;
        value.parse::<i64>().ok().filter(|limit| *limit >= 0)
    };
    let retention = Retention { ms: limit("retention.ms"), bytes: limit("retention.bytes") };
    let plan = MergeLimits::new(object_bytes, retention).plan(committed, tier, |_| false, 0);
    plan.iter().any(|sources| sources.len() >= MERGED_MIN)
}

/// Compares gauges with their sums in the rendered metrics of some brokers.
fn check_gauges(metrics: &str, expected: &[(&str, u64)]) -> Result<(), String> {
    for (name, value) in expected {
        let shown: i64 =
            metrics.lines().filter_map(|line| line.strip_prefix(*name)?.trim().parse::<i64>().ok()).sum();
        if shown != *value as i64 {
            return Err(format!("{name} is still {shown}, but should be {value}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use norn_core::tier::{ObjectEntry, ObjectId, Prefix};

    use super::*;

    #[test]
    fn a_gauge_is_summed_over_the_lines_with_exactly_its_name() {
        let metrics = "# TYPE bytes gauge\nbytes 3\nbytes_total 9\nbytes 4\n";
        assert_eq!(check_gauges(metrics, &[("bytes", 7)]), Ok(()));
        assert!(check_gauges(metrics, &[("bytes", 3)]).is_err());
    }

    #[test]
    fn eight_small_objects_are_due_unless_retention_needs_them_apart() {
        let mut committed =
            Manifest::empty(&Prefix { cluster: "c".into(), topic_id: UNKNOWN_TOPIC, partition: 0 });
        let is_due = |committed: &Manifest| has_due_merge(committed, &Tier::of(committed), 4096);
        for _ in 0..MERGED_MIN {
            assert!(!is_due(&committed));
            let first = committed.end;
            let entry = ObjectEntry {
                id: ObjectId::default(),
                origin: 0,
                first,
                next: first.plus(1),
                bytes: 100,
                footer_bytes: 9,
                max_timestamp: 1,
                copied_ms: 0,
            };
            committed.add(entry, &[]);
        }
        assert!(is_due(&committed));

        committed.extension.defaults.insert("retention.bytes".to_owned(), "1000".to_owned());
        assert!(!is_due(&committed));
    }

    #[test]
    fn the_copy_buffer_limits_the_size_of_merged_objects() {
        let with_buffer = |buffer: u64| {
            object_bytes_max(|name| {
                let bytes = if name == "remote.log.copy.buffer.bytes" { buffer } else { 32_768 };
                Some(bytes.to_string())
            })
        };
        assert_eq!([16_384, 65_536].map(with_buffer), [16_384, 32_768]);
    }
}
