//! `placement`: after the faults, Norn has given each partition that it placed its replication factor and as many racks as
//! possible, and the internal topics their minimum ISR. A requested balance spreads each topic evenly.
//!
//! # Not covered
//!
//! - Partitions with corrupt records, which no new replica may be able to copy.
//! - A balance of a cluster with racks, the result of a balance during faults, and the bytes per broker.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::time::Duration;

use norn_clients::workload::tools::Tools;
use norn_core::metadata::{Image, Partition, StoreReach, Topic};
use norn_core::share_state::SHARE_STATE_TOPIC;
use norn_core::txn::TRANSACTION_STATE_TOPIC;
use norn_env::clock;
use norn_protocol::types::NodeId;

use super::replicas::lasting;
use super::{BrokerHost, FaultLog, addresses, brokers, changes, host_numbers, recovery};
use crate::faults::Fault;
use crate::faults::operator::LEVEL_MAX;
use crate::report::Finding;
use crate::tape::Tape;

const CHECK: &str = "placement";
/// The controller pauses for up to a minute after a plan that found no possible move.
const REPAIRED_WITHIN: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The replication factor of internal and automatically created topics, unless a setting states another.
const FACTOR_UNLESS_STATED: usize = 3;

/// Waits until the placement has converged, and reports a topic that has not.
pub async fn check(tape: &Tape, brokers: &[BrokerHost], log: &FaultLog) -> Option<Finding> {
    let look = || {
        let image = log.newest.image();
        let mut topics = image.topics().filter(|topic| can_move(&image, topic));
        ready(topics.find_map(|topic| {
            let flaw =
                misplacement(tape, brokers, log, topic).or_else(|| wrong_min_isr(brokers, log, topic))?;
            Some(format!("{}: {flaw}", topic.name))
        }))
    };
    let flaw = lasting(clock::now() + REPAIRED_WITHIN, look).await?;
    Some(Finding::new(CHECK, format!("the placement was not repaired within {REPAIRED_WITHIN:?}: {flaw}")))
}

/// Whether each broker can take the topic's replicas.
fn can_move(image: &Image, topic: &Topic) -> bool {
    !topic.is_tiered() || image.brokers().all(|broker| image.store_reach(broker.node) == StoreReach::Found)
}

/// The factor that this setting gives a topic, as far as the brokers suffice.
fn factor_by(setting: &str, brokers: &[BrokerHost]) -> usize {
    let stated = brokers.iter().filter_map(|host| host.setting(setting)?.parse().ok()).min();
    brokers.len().min(stated.unwrap_or(FACTOR_UNLESS_STATED))
}

fn internal_factor(brokers: &[BrokerHost]) -> usize {
    factor_by("offsets.topic.replication.factor", brokers)
}

/// Describes a partition that is moving, or lacks replicas or racks although Norn has placed it.
fn misplacement(tape: &Tape, brokers: &[BrokerHost], log: &FaultLog, topic: &Topic) -> Option<String> {
    let name: &str = &topic.name;
    let recorded = topic.wanted_placement();
    let mut factor = brokers.len().min(recorded.map_or(0, |wanted| wanted.factor));

    // The metadata say what Norn wants. The tape tells whether that is right, unless the operator or an old build had a say.
    let is_reassigned =
        log.applied().any(|fault| matches!(fault, Fault::Reassign { topic, .. } if topic == name));
    let has_old_build = tape.world.brokers.iter().any(|host| host.config.contains_key(LEVEL_MAX));
    let planned = tape.clients.topics.iter().find(|planned| planned.name == name);
    if let Some(planned) = planned
        && !is_reassigned
        && !has_old_build
    {
        if recorded.is_none_or(|wanted| !wanted.manual.is_empty()) {
            return Some(format!("Norn has placed all partitions, but the metadata have {recorded:?}"));
        }
        // The operator recreates a topic with a stated factor.
        if planned.auto && !log.applied().any(|fault| matches!(fault, Fault::Recreate { .. })) {
            factor = factor_by("default.replication.factor", brokers);
        }
    }
    if topic.is_internal() && !is_reassigned {
        factor = internal_factor(brokers);
    }

    let rack = |host: &BrokerHost| host.spec.config.get("broker.rack").cloned();
    let all_racks: BTreeSet<_> = brokers.iter().map(rack).collect();
    let keeps_racks = recorded.is_some() && !all_racks.contains(&None);
    for (index, partition) in topic.partitions().filter(|(index, _)| !log.has_flipped(name, index.0)) {
        let holders = brokers.iter().filter(|host| partition.replicas.contains(&host.node()));
        let racks: BTreeSet<_> = holders.map(rack).collect();
        let racks_min = if keeps_racks { all_racks.len().min(partition.replicas.len()) } else { 0 };
        let is_manual = recorded.is_some_and(|wanted| wanted.manual.contains(&index));
        let is_short = partition.replicas.len() < factor || racks.len() < racks_min;
        if partition.reassignment.is_some() || (is_short && !is_manual) {
            return Some(format!(
                "partition {index} needs {factor} replicas in {racks_min} racks, but is in {racks:?} as {partition:?}"
            ));
        }
    }
    None
}

/// Describes a `min.insync.replicas` of an internal topic that has not followed the growth or the shrinking of the cluster.
fn wrong_min_isr(brokers: &[BrokerHost], log: &FaultLog, topic: &Topic) -> Option<String> {
    let name: &str = &topic.name;
    if ![TRANSACTION_STATE_TOPIC, SHARE_STATE_TOPIC].contains(&name) || log.is_corrupt(name, None) {
        return None;
    }
    let has_grown = |partition: &Partition| partition.replicas.len() >= FACTOR_UNLESS_STATED;
    let wanted = if brokers.len() < FACTOR_UNLESS_STATED {
        "1"
    } else if internal_factor(brokers) >= FACTOR_UNLESS_STATED
        && topic.partitions().all(|(_, partition)| has_grown(partition))
    {
        "2"
    } else {
        return None;
    };
    let found = topic.configs.get("min.insync.replicas").map(String::as_str);
    (found != Some(wanted)).then(|| format!("min.insync.replicas is {found:?}, not {wanted}"))
}

/// Requests a balance of a healthy cluster without racks, and checks its result.
pub async fn check_balance(seed: u64, hosts: &[BrokerHost], log: &FaultLog) -> Option<Finding> {
    recovery::await_verdict(hosts, log).await;
    let brokers = brokers(hosts);
    let has_racks = brokers.iter().any(|host| host.setting("broker.rack").is_some());
    if has_racks || !log.corrupted.is_empty() || recovery::has_flaw(hosts, log) {
        return None;
    }

    let _disruption = log.disruptions.plan("a balance", &[]);
    let mut tools = Tools::new(seed, "balance", addresses(&brokers));
    let nodes: Vec<_> = brokers.iter().map(BrokerHost::node).collect();
    let hosts = hosts.to_vec();
    let log = log.clone();
    let script = async move {
        while tools.command("balance", None).await != Some(0) {
            clock::sleep(POLL_INTERVAL).await;
        }
        while log.newest.image().node_changes().is_under_way() {
            clock::sleep(POLL_INTERVAL).await;
        }
        // In a slow world, a partition may have fallen below its minimum ISR, and then stays in place.
        if recovery::has_flaw(&hosts, &log) {
            return Ok(());
        }
        norn_env::sometimes!("a healthy cluster is balanced");
        let image = log.newest.image();
        let mut topics = image.topics().filter(|topic| can_move(&image, topic));
        topics.find_map(|topic| unevenness(topic, &nodes)).map_or(Ok(()), Err)
    };
    changes::run(CHECK, host_numbers::BALANCE, script).await
}

/// Describes a topic whose replicas or preferred leaders per broker differ by more than one. With several replication factors, that
/// holds for the replicas of each factor, and no broker may lead more than one partition above its share.
fn unevenness(topic: &Topic, nodes: &[NodeId]) -> Option<String> {
    let mut replicas: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    let mut leaders = vec![0; nodes.len()];
    for (_, partition) in topic.partitions() {
        let holders = partition.target();
        let of_factor = replicas.entry(holders.len()).or_insert_with(|| vec![0; nodes.len()]);
        for (position, node) in nodes.iter().enumerate() {
            of_factor[position] += usize::from(holders.contains(node));
            leaders[position] += usize::from(holders.first() == Some(node));
        }
    }

    let is_even = |counts: &Vec<usize>| counts.iter().all(|one| counts.iter().all(|other| *one <= other + 1));
    let share = topic.partitions().count().div_ceil(nodes.len());
    let are_leaders_even =
        if replicas.len() == 1 { is_even(&leaders) } else { leaders.iter().all(|count| *count <= share + 1) };
    if are_leaders_even && replicas.values().all(is_even) {
        return None;
    }
    let name = &topic.name;
    Some(format!(
        "after a balance, the brokers have {replicas:?} replicas by factor and {leaders:?} leaders of {name}"
    ))
}
