//! `failover` on slow disks: while each sync on each node takes up to a second, a cluster that loses its controller elects another one,
//! changes its metadata, and acknowledges records.
//!
//! Some worlds with three or more voters end with this check. A heavy load saturates the disks of all nodes at once, and a quorum
//! whose timeouts are shorter than an fsync then has no leader. The faults of a tape cannot reveal that, because the quorum
//! recovers when the disks do.

use std::time::Duration;

use norn_clients::check::TopicPartition;
use norn_clients::workload::liveness::{Client, FAILOVER_TOPIC, Settings, Work, new_topic};
use norn_env::sim::disk::Latency;
use norn_env::sim::{DiskCtl, Stream};

use super::load::Load;
use super::{Failed, LASTS_MAX, Phase, becomes_true, failover, onset};
use crate::faults::injector::FaultInjector;
use crate::tape::{Experiment, LastingFault, Liveness, Tape};
use crate::world::{BrokerHost, Scope, host_numbers, members, metadata_logs};

/// The probability of this check, if the tape lists no experiments.
const SHARE: f64 = 0.25;
const SYNC_MS: std::ops::Range<u64> = 700..1_000;
/// Under lower limits for a disk or a follower, replicas leave their ISRs as the settings demand.
const REPLICA_LIMIT_MIN: Duration = Duration::from_secs(8);

/// Runs the experiment, if the tape has it.
pub async fn check(tape: &Tape, hosts: &[BrokerHost], injector: &FaultInjector) -> Result<(), Failed> {
    let rng = Stream::detached(tape.seed, "slow-disks");
    let nodes = members(hosts);
    let fault_log = injector.fault_log();
    // After the failover, a node may still be starting, or lack its vote.
    if fault_log.newest.voters().len() < 3
        || !tape.lists(Experiment::SlowDisks).unwrap_or(rng.chance(SHARE))
        || !becomes_true(|| nodes.iter().all(BrokerHost::serves)).await
        || !metadata_logs::differences(&nodes, &fault_log).await.is_empty()
    {
        return Ok(());
    }

    let at_controller = Liveness::on_one_node(LastingFault::Kill, None);
    let Some(phase) = Phase::new(failover::CHECK, tape, at_controller, hosts, injector) else {
        return Ok(());
    };
    let load = plan(&phase, &nodes);
    let _running = phase.start("slow-disks", host_numbers::SLOW_DISKS, &load).await?;
    let _disruption = fault_log.disruptions.declare("all disks are slow", &[Scope::Anything]);
    let sync = Duration::from_millis(rng.range(SYNC_MS));
    for host in &nodes {
        let latency =
            Latency { sync: sync..sync + Duration::from_millis(1), slow: 0.0, ..host.spec.disk.latency(1) };
        DiskCtl::current().set_latency(host.key, latency);
    }

    let fault = onset::begin(&phase).await;
    let occasion = format!("while the controller is dead, and every fsync takes {sync:?}\n{fault}");
    let resumed = phase.complete_round(&load.idle, LASTS_MAX, &occasion).await;
    fault.end(&phase);
    for host in &nodes {
        DiskCtl::current().set_latency(host.key, host.spec.disk.latency(1));
    }
    resumed?;

    phase.victims.first().heal();
    if becomes_true(|| phase.victims.first().served()).await {
        return Ok(());
    }
    phase.fail(format!("the former controller did not resume serving within {LASTS_MAX:?}")).await
}

/// A client that creates a topic, and one that produces if the failover has left its topic.
fn plan(phase: &Phase<'_>, nodes: &[BrokerHost]) -> Load {
    let mut works = vec![Work::Creation(new_topic("on-slow-disks", 1, 1, &[]))];
    let limit =
        |host: &BrokerHost| host.stall_timeout().min(host.duration("replica.lag.time.max.ms", 30_000));
    let has_topic = phase.fault_log.newest.image().topic_by_name(FAILOVER_TOPIC).is_some();
    if has_topic && nodes.iter().all(|host| limit(host) >= REPLICA_LIMIT_MIN) {
        works.push(Work::Acks(TopicPartition::new(&FAILOVER_TOPIC.into(), 0)));
    }
    let idle = works.into_iter().map(|work| Client::new(work, Settings::PATIENT)).collect();
    Load { creators: vec![], busy: vec![], idle }
}
