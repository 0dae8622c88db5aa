//! `compaction`, on the disks: after the faults, all replicas have the same last value of each key, and the same keys are deleted in
//! them. The cleaner then finishes its work, and keeps markers for `delete.retention.ms`.
//!
//! `order`: the cleaner keeps the sequence of each producer's last batch, since a new replica learns producers from batches alone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use norn_clients::check::{Content, Event, History, TopicPartition};
use norn_clients::workload::{TopicPlan, txn_plan};
use norn_env::clock;
use norn_log::LogId;

use super::BrokerHost;
use super::replicas::{AGREED_WITHIN, lasting};
use super::stored::{self, StoredLog};
use crate::faults::FaultKind;
use crate::invariants::with_subject;
use crate::report::Finding;
use crate::tape::Tape;
use crate::world::FaultLog;

/// The clients' observations of one partition.
#[derive(Default)]
struct Observed {
    /// The log start of the final read.
    start: i64,
    /// The offset of the last batch of each idempotent producer, if that was acknowledged.
    last_batches: BTreeMap<u32, (Content, Option<i64>)>,
}

/// Waits until the compacted logs on all disks are right and clean, and reports the first that is not.
pub async fn check(
    tape: &Tape,
    brokers: &[BrokerHost],
    history: &History,
    fault_log: &FaultLog,
) -> Option<Finding> {
    let mut observed = history.with(observations);
    let deadline = clock::now() + AGREED_WITHIN;
    for ((topic, partition), start) in &fault_log.mirrored_starts {
        observed.entry(TopicPartition::new(&topic.as_str().into(), *partition)).or_default().start = *start;
    }
    let look = || async {
        stored::partitions(brokers).iter().find_map(|((name, _), replicas)| {
            let (topic, partition) = LogId::parse_dir_name(name)?;
            let plan = tape.clients.topics.iter().find(|plan| plan.name == topic && plan.is_compacted());
            let is_cleaned = replicas.iter().any(|(_, log)| log.cleaned_end > 0);
            // A corrupt batch hides its keys, and stops the cleaner.
            if fault_log.has_flipped(topic, partition) || (plan.is_none() && !is_cleaned) {
                return None;
            }
            let observed = observed.get(&TopicPartition::new(&topic.into(), partition));
            let mut finding = check_partition(
                plan,
                partition,
                replicas,
                observed.unwrap_or(&Observed::default()),
                fault_log,
            );
            if finding.is_none() && keeps_markers(tape, topic, partition, fault_log) {
                finding = lost_marker(replicas);
            }
            Some(with_subject(name, finding?))
        })
    };
    lasting(deadline, look).await
}

fn observations(events: &[Event]) -> BTreeMap<TopicPartition, Observed> {
    let mut observed: BTreeMap<&TopicPartition, Observed> = BTreeMap::new();
    for event in events {
        match event {
            Event::ReadBack { tp, start, .. } => observed.entry(tp).or_default().start = *start,
            Event::Produced { tp, first, idempotent: true, .. } => {
                observed.entry(tp).or_default().last_batches.insert(first.client, (*first, None));
            }
            Event::Acked { tp, first, base, .. } => {
                let last = observed.entry(tp).or_default().last_batches.get_mut(&first.client);
                if let Some((_, offset)) = last.filter(|(last, _)| last == first) {
                    *offset = *base;
                }
            }
            _ => {}
        }
    }
    observed.into_iter().map(|(tp, observed)| (tp.clone(), observed)).collect()
}

fn check_partition(
    plan: Option<&TopicPlan>,
    partition: i32,
    replicas: &[(String, StoredLog)],
    observed: &Observed,
    fault_log: &FaultLog,
) -> Option<Finding> {
    let start = replicas.iter().map(|(_, log)| log.start()).fold(observed.start, i64::max);
    let values: Vec<_> = replicas.iter().map(|(broker, log)| (broker, last_values(log, start))).collect();
    let different = stored::pairs(&values).find_map(|((first, one), (second, other))| {
        let key = one.keys().chain(other.keys()).find(|key| one.get(*key) != other.get(*key))?;
        let [one, other] = [one, other]
            .map(|values| values.get(key).map_or("none".to_owned(), |at| format!("the one at offset {at}")));
        Some(format!("the last value of key {key:?} is {one} on {first}, but {other} on {second}"))
    });
    if let Some(detail) = different {
        return Some(Finding::new("compaction", detail));
    }

    let plan = plan?;
    let has_all = !fault_log.may_have_lost(&plan.name, Some(partition), plan.sync);
    let cleaned_everywhere = replicas.iter().map(|(_, log)| log.active_base).min()?;
    replicas.iter().find_map(|(broker, log)| {
        let (checker, detail) = match forgotten_producer(log, observed, start) {
            Some(forgotten) if has_all => ("order", forgotten),
            _ => ("compaction", unfinished(plan, log, start..cleaned_everywhere, fault_log)?),
        };
        Some(Finding::new(checker, format!("{detail} on {broker}")))
    })
}

/// Whether only transactions write to the topic, and none of their markers can be lost or expire within a run.
fn keeps_markers(tape: &Tape, topic: &str, partition: i32, fault_log: &FaultLog) -> bool {
    let may_expire =
        tape.world.brokers.iter().any(|host| host.config.contains_key("log.cleaner.delete.retention.ms"));
    let has_all = tape
        .clients
        .transactions
        .as_ref()
        .is_some_and(|plan| !fault_log.may_have_lost(topic, Some(partition), plan.sync));
    txn_plan::TOPICS.contains(&topic) && has_all && !may_expire
}

/// Finds a transaction whose marker is gone.
/// A transaction has one epoch, so a marker stands between two batches of a producer with different epochs.
fn lost_marker(replicas: &[(String, StoredLog)]) -> Option<Finding> {
    for (broker, log) in replicas {
        let mut open = BTreeMap::new();
        for (header, _) in log.batches.iter().filter(|(header, _)| header.producer_id.0 >= 0) {
            let earlier = open.remove(&header.producer_id.0);
            if header.is_control() {
                continue;
            }
            open.insert(header.producer_id.0, (header.producer_epoch, header.base_offset));
            if let Some((_, offset)) = earlier.filter(|(epoch, _)| *epoch != header.producer_epoch) {
                let detail = format!("the transaction at offset {offset} has no marker on {broker}");
                return Some(Finding::new("compaction", detail));
            }
        }
    }
    None
}

/// The offset of the last record of each key that is not deleted, among those from `start` on.
fn last_values(log: &StoredLog, start: i64) -> BTreeMap<Bytes, i64> {
    let mut values = BTreeMap::new();
    for (offset, record) in log.records().split_off(&start) {
        match (record.key, record.value) {
            (Some(key), Some(_)) => values.insert(key, offset),
            (Some(key), None) => values.remove(&key),
            (None, _) => None,
        };
    }
    values
}

fn forgotten_producer(log: &StoredLog, observed: &Observed, start: i64) -> Option<String> {
    observed.last_batches.values().find_map(|(first, offset)| {
        let offset = offset.filter(|offset| *offset >= start)?;
        let is_kept =
            log.batches.iter().any(|(header, _)| header.base_offset.0 == offset && header.producer_id.0 >= 0);
        (!is_kept).then(|| {
            format!(
                "a producer's last batch, {first} at offset {offset}, is no longer stored with its \
                 sequence number"
            )
        })
    })
}

/// Describes a record that the cleaner should have removed, if the topic's settings require that. All replicas have closed
/// segments for the offsets `everywhere`.
fn unfinished(
    plan: &TopicPlan,
    log: &StoredLog,
    everywhere: Range<i64>,
    fault_log: &FaultLog,
) -> Option<String> {
    let setting = |name: &str| plan.configs.get(name).map(String::as_str);
    let is_eager =
        setting("min.cleanable.dirty.ratio") == Some("0") && setting("min.compaction.lag.ms").is_none();
    if !is_eager {
        return None;
    }

    let retention_ms = setting("delete.retention.ms").and_then(|ms| ms.parse::<u128>().ok());
    // A clock that has jumped back delays the expiry by minutes.
    let expires = retention_ms.is_some_and(|ms| ms < AGREED_WITHIN.as_millis() / 2)
        && !fault_log.any(&[FaultKind::ClockJump]);
    let mut keys = BTreeSet::new();
    let closed =
        log.records().into_iter().filter(|(offset, _)| (everywhere.start..log.active_base).contains(offset));
    for (offset, record) in closed {
        // The last record of a log stays, so that consumers reach its end.
        if expires && record.value.is_none() && everywhere.contains(&offset) && offset + 1 < log.end {
            return Some(format!("the tombstone at offset {offset} was not removed"));
        }
        let is_first_of_key = keys.insert(record.key);
        if !is_first_of_key {
            return Some(format!(
                "the record at offset {offset} did not replace the earlier record with the same key"
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use norn_protocol::batch::{BatchHeader, BatchOptions, Record, build_batch};

    use super::*;

    /// A log with one batch, whose records have these keys, and a value or none.
    fn log(records: &[(&'static str, bool)]) -> (String, StoredLog) {
        let record = |(key, has_value): &(&'static str, bool)| Record {
            key: Some(Bytes::from(*key)),
            value: has_value.then(Bytes::new),
            ..Record::default()
        };
        let bytes =
            build_batch(&records.iter().map(record).collect::<Vec<_>>(), BatchOptions::default()).unwrap();
        let batches = vec![(BatchHeader::parse(&bytes).unwrap(), bytes)];
        ("broker".to_owned(), StoredLog { batches, ..StoredLog::default() })
    }

    #[test]
    fn a_deleted_key_needs_no_tombstone_and_has_no_value() {
        let differs = |other: &[(&'static str, bool)]| {
            let replicas = [log(&[("a", true), ("b", true), ("b", false)]), log(other)];
            check_partition(None, 0, &replicas, &Observed::default(), &FaultLog::default()).is_some()
        };
        assert!(!differs(&[("a", true)]));
        assert!(differs(&[("a", true), ("b", true)]) && differs(&[("a", false)]));
    }
}
