//! The final checks of a cluster whose membership changes. The changes in a tape overlap faults, so slowness is tolerated there.
//! These checks run without faults.
//!
//! - `throttle`: a very low rate slows a reassignment, but no in-sync replica (KAFKA-4313). The reassignment is then cancelled,
//!   and `disk-equal` looks for leftover files (KAFKA-13972).
//! - `changes-end`: while a broker is down, its partition moves, and another node joins and leaves (KAFKA-19975).
//! - `removal-lasts`: the removed nodes are started with their data, and do not serve.

use std::time::Duration;

use norn_clients::workload::tools::{ALL_THROTTLED, KAFKA_RATES, Tools};
use norn_core::metadata::Partition;
use norn_env::clock;
use norn_protocol::types::{NodeId, PartitionIndex};

use super::client_hosts::on_host;
use super::{BrokerHost, DisruptionLog, Newest, Presence, Scope, addresses, brokers, host_numbers};
use crate::report::Finding;
use crate::world::FaultLog;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit for each check.
const LASTS_MAX: Duration = Duration::from_secs(75);
/// How long the removed nodes run.
const RETURN_FOR: Duration = Duration::from_secs(4);
/// At this rate one batch takes longer than [`ACKED_WITHIN`], and all batches longer than [`LASTS_MAX`].
const BYTES_PER_S: u64 = 1_000;
const BATCH_BYTES: usize = 20_000;
const BATCHES: usize = 6;
const ACKED_WITHIN: Duration = Duration::from_secs(8);
/// How long all brokers may need to apply a setting.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);
/// One replica in sync is enough, so that only the throttle or the move itself can delay anything.
const ONE_IN_SYNC: (&str, &str) = ("min.insync.replicas", "1");

/// A topic with one partition, and the tools to move it.
struct Moved {
    name: &'static str,
    tools: Tools,
    newest: Newest,
    /// The brokers that are up.
    nodes: Vec<i32>,
}

impl Moved {
    /// `None` if this world permits no moves, or has fewer brokers than `needed` beside the one that is `down`.
    fn new(
        seed: u64,
        name: &'static str,
        hosts: &[BrokerHost],
        newest: &Newest,
        down: Option<NodeId>,
        needed: usize,
    ) -> Option<Self> {
        let mut up = brokers(hosts);
        up.retain(|host| Some(host.node()) != down);
        let is_changing = hosts.iter().any(|host| host.spec.is_newcomer());
        if !is_changing || up.len() < needed {
            return None;
        }
        let tools = Tools::new(seed, name, addresses(&up));
        let nodes = up.iter().map(|host| host.node().0).collect();
        Some(Self { name, tools, newest: newest.clone(), nodes })
    }

    fn partition(&self) -> Option<Partition> {
        let image = self.newest.image();
        Some(Partition::clone(image.topic_by_name(self.name)?.partition(PartitionIndex(0))?))
    }

    async fn create(&mut self, replicas: &[i32]) {
        let configs = [ONE_IN_SYNC, ALL_THROTTLED[0], ALL_THROTTLED[1]];
        while !self.tools.create(self.name, replicas, &configs).await {
            clock::sleep(POLL_INTERVAL).await;
        }
        for _ in 0..BATCHES {
            self.tools.produce(self.name, BATCH_BYTES).await;
        }
    }

    /// Returns when the partition has this target. With `is_cancel`, the request cancels the current move instead of naming the target.
    async fn aim_at(&mut self, target: &[i32], is_cancel: bool) {
        let has_it = |partition: Partition| partition.target().iter().map(|node| &node.0).eq(target);
        while !self.partition().is_some_and(has_it) {
            let requested = if is_cancel { None } else { Some(target.to_vec()) };
            self.tools.reassign(self.name, &[(0, requested)]).await;
            clock::sleep(POLL_INTERVAL).await;
        }
    }

    async fn until_moved(&self) {
        while self.partition().is_some_and(|partition| partition.reassignment.is_some()) {
            clock::sleep(POLL_INTERVAL).await;
        }
    }

    async fn set_rate(&mut self, bytes_per_s: Option<u64>) {
        while self.tools.throttle(&KAFKA_RATES, bytes_per_s).await != Some(0) {
            clock::sleep(POLL_INTERVAL).await;
        }
        clock::sleep(KNOWN_WITHIN).await;
    }

    async fn throttled(mut self) -> Result<(), String> {
        let nodes = self.nodes[..3].to_vec();
        self.create(&nodes[..2]).await;
        self.set_rate(Some(BYTES_PER_S)).await;
        self.aim_at(&nodes, false).await;
        for _ in 0..BATCHES {
            let acked = self.tools.produce(self.name, BATCH_BYTES);
            if clock::timeout_at(clock::now() + ACKED_WITHIN, acked).await.is_err() {
                return Err(format!(
                    "a reassignment throttle delayed an acknowledgement by more than {ACKED_WITHIN:?}"
                ));
            }
            clock::sleep(KNOWN_WITHIN / 4).await;
            let isr =
                self.partition().map(|partition| partition.isr.iter().map(|node| node.0).collect::<Vec<_>>());
            if isr.as_deref() != Some(&nodes[..2]) {
                return Err(format!(
                    "unexpected ISR {isr:?} while node {} is being added with a throttle of \
                     {BYTES_PER_S} bytes per second",
                    nodes[2]
                ));
            }
        }
        self.aim_at(&nodes[..2], true).await;
        self.set_rate(None).await;
        Ok(())
    }

    async fn beside(mut self, down: Option<NodeId>, spare: Option<BrokerHost>) -> Result<(), String> {
        let on = |node: i32| [node].into_iter().chain(down.map(|down| down.0)).collect::<Vec<_>>();
        let first = on(self.nodes[0]);
        let second = on(self.nodes[1]);
        self.create(&first).await;
        self.aim_at(&second, false).await;
        self.until_moved().await;

        let Some(spare) = spare else { return Ok(()) };
        spare.set_presence(Presence::Member);
        while spare.monitor().is_none() {
            clock::sleep(POLL_INTERVAL).await;
        }
        self.aim_at(&on(spare.node().0), false).await;
        self.until_moved().await;
        spare.set_presence(Presence::Leaving);
        while !self.newest.has_removed(spare.node()) {
            self.tools.command("remove", Some(spare.node().0)).await;
            clock::sleep(5 * POLL_INTERVAL).await;
        }
        spare.set_presence(Presence::Removed);
        self.tools.produce(self.name, BATCH_BYTES).await;
        Ok(())
    }
}

/// Runs a script on a host of its own, whose address has this number.
pub(super) async fn run(
    checker: &'static str,
    number: u8,
    script: impl Future<Output = Result<(), String>> + Send + 'static,
) -> Option<Finding> {
    let in_time = async move { clock::timeout_at(clock::now() + LASTS_MAX, script).await };
    let ended = on_host(checker, number, in_time).await?;
    let overdue = |_| Err(format!("a reassignment or a node removal did not finish within {LASTS_MAX:?}"));
    Some(Finding::new(checker, ended.unwrap_or_else(overdue).err()?))
}

/// The check `throttle`, for a stable cluster.
pub async fn check_throttle(seed: u64, hosts: &[BrokerHost], fault_log: &FaultLog) -> Option<Finding> {
    let moved = Moved::new(seed, "slow-move", hosts, &fault_log.newest, None, 3)?;
    let _disruption = fault_log.disruptions.plan("a throttled move", &[]);
    run("throttle", host_numbers::THROTTLE, moved.throttled()).await
}

/// The check `changes-end`, while the process of `lost` is down.
pub async fn check_without(
    seed: u64,
    hosts: &[BrokerHost],
    newest: &Newest,
    lost: &BrokerHost,
) -> Option<Finding> {
    let moved = Moved::new(seed, "moved", hosts, newest, Some(lost.node()), 2)?;
    let spare =
        hosts.iter().rfind(|host| host.presence() == Presence::Spare && host.spec.is_broker()).cloned();
    let finding = run(
        "changes-end",
        host_numbers::CHANGES_END,
        moved.beside(lost.spec.is_broker().then(|| lost.node()), spare),
    )
    .await?;
    Some(Finding { detail: format!("{} while {} is down", finding.detail, lost.name()), ..finding })
}

/// The check `removal-lasts`. The invariant of that name and `stable` see what the returning nodes do to the others.
pub async fn check_returns(hosts: &[BrokerHost], disruptions: &DisruptionLog) -> Option<Finding> {
    let removed: Vec<_> = hosts.iter().filter(|host| host.presence() == Presence::Removed).collect();
    if removed.is_empty() {
        return None;
    }
    let scopes: Vec<_> = removed.iter().map(|host| Scope::Node(host.index)).collect();
    let _disruption = disruptions.declare("removed nodes return", &scopes);
    for host in &removed {
        host.set_presence(Presence::Returning);
    }
    clock::sleep(RETURN_FOR).await;
    let serving = removed.iter().find(|host| host.served()).map(|host| host.name());
    for host in &removed {
        host.set_presence(Presence::Removed);
    }
    Some(Finding::new(
        "removal-lasts",
        format!("{} served clients after it was removed from the cluster", serving?),
    ))
}
