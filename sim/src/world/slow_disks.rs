//! `failover` on slow disks: while each sync on each node takes up to a second, a cluster that loses its controller elects another one,
//! changes its metadata, and acknowledges records.
//!
//! Some worlds with three or more voters end with this check. A heavy load saturates the disks of all nodes at once, and a quorum
//! whose timeouts are shorter than an fsync then has no leader. The faults of a tape cannot reveal that, because the quorum
//! recovers when the disks do.

use std::time::Duration;

use norn_clients::workload::failover;
use norn_clients::workload::slow_disks::go_on;
use norn_env::clock;
use norn_env::sim::disk::Latency;
use norn_env::sim::{DiskCtl, Stream};

use super::failover::{LASTS_MAX, in_time};
use super::{BrokerHost, Scope, addresses, client_hosts, host_numbers, metadata_logs};
use crate::report::Finding;
use crate::run::logs;
use crate::tape::{Experiment, Tape};
use crate::world::FaultLog;

/// The probability of this check, if the tape lists no experiments.
const SHARE: f64 = 0.25;
const SYNC_MS: std::ops::Range<u64> = 700..1_000;
/// Under lower limits for a disk or a follower, replicas leave their ISRs as the settings demand.
const REPLICA_LIMIT_MIN: Duration = Duration::from_secs(8);

/// Reports a cluster that does not resume. In that case `waits` gets the wait-for report.
pub async fn check(
    tape: &Tape,
    brokers: &[BrokerHost],
    fault_log: &FaultLog,
    waits: &mut Vec<String>,
) -> Option<Finding> {
    let rng = Stream::detached(tape.seed, "slow-disks");
    let voters = fault_log.newest.voters().len();
    // The failover before may have left a broker without power, or without its vote.
    let is_whole = || brokers.iter().all(|broker| broker.monitor().is_some());
    if voters < 3
        || !tape.lists(Experiment::SlowDisks).unwrap_or(rng.chance(SHARE))
        || !is_whole()
        || !metadata_logs::differences(brokers, fault_log).await.is_empty()
    {
        return None;
    }

    let index = brokers.iter().position(BrokerHost::is_controller)?;
    let lost = &brokers[index];
    let name = brokers[index].name();
    let sync = Duration::from_millis(rng.range(SYNC_MS));
    tracing::info!(target: logs::LOSSES, broker = %name, "{name} is Killed by the check `failover`, and all fsyncs take {sync:?}");
    let _disruption = fault_log.disruptions.declare("all disks are slow", &[Scope::Anything]);
    for broker in brokers {
        let latency =
            Latency { sync: sync..sync + Duration::from_millis(1), slow: 0.0, ..broker.spec.disk.latency(1) };
        DiskCtl::current().set_latency(broker.key, latency);
    }
    lost.take_down();

    let others = addresses(brokers.iter().filter(|host| host.is_broker() && host.key != lost.key));
    let limit =
        |broker: &BrokerHost| broker.stall_timeout().min(broker.duration("replica.lag.time.max.ms", 30_000));
    let has_topic = fault_log.newest.image().topic_by_name(failover::TOPIC).is_some();
    let produces = has_topic && brokers.iter().all(|broker| limit(broker) >= REPLICA_LIMIT_MIN);
    let client =
        client_hosts::on_host("slow-disks", host_numbers::SLOW_DISKS, go_on(tape.seed, others, produces));
    let mut failure = in_time(client, waits).await.is_none().then_some("clients did not resume");
    for broker in brokers {
        DiskCtl::current().set_latency(broker.key, broker.spec.disk.latency(1));
    }
    tracing::info!(target: logs::LOSSES, "the lost broker is started again");
    lost.heal();

    let deadline = clock::now() + LASTS_MAX;
    while failure.is_none() && !lost.served() {
        clock::sleep(Duration::from_millis(100)).await;
        failure = (clock::now() >= deadline).then_some("the former controller did not resume serving");
    }

    let detail =
        format!("{} within {LASTS_MAX:?} when {name} was Killed, and every fsync took {sync:?}", failure?);
    Some(Finding::new("failover", detail))
}
