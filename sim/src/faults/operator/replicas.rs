//! Operator actions on replicas: reassignments, throttles, balancing, and the draining of a broker.

use norn_clients::workload::requests::Move;
use norn_clients::workload::tools::{KAFKA_RATES, MOVE_RATE};
use norn_core::metadata::{FeatureLevel, Image, Partition};
use norn_env::sim::Stream;
use norn_protocol::types::NodeId;

use super::{Operator, pause};
use crate::faults::Fault;
use crate::tape::Tape;
use crate::world::{BrokerHost, Presence};

/// The number of attempts for a request whose outcome is unknown.
const ATTEMPTS: usize = 3;
/// The share of a topic's partitions that a reassignment moves.
const MOVED: f64 = 0.6;
/// The probability that a target keeps each present replica.
const KEPT: f64 = 0.6;
const RATES: [&str; 3] = [KAFKA_RATES[0], KAFKA_RATES[1], MOVE_RATE];
/// The first feature level at which a broker can be drained.
const DRAIN_LEVEL: FeatureLevel = FeatureLevel(9);

impl Operator {
    /// Whether corrupt records forbid moves. A new replica needs all records, and the leaving replica may have the only valid copy of
    /// some.
    pub(super) fn has_corruption(&self) -> bool {
        self.log(|log| !log.corrupted.is_empty())
    }

    pub(super) async fn reassign(&mut self, change: &Fault) {
        let Fault::Reassign { ref topic, replicas, choice, cancel_after_ms } = *change else { return };
        let moves = self.plan(topic, replicas, &Stream::detached(choice, "reassign"));
        if moves.is_empty() {
            return;
        }
        self.begin(change);
        self.send(topic, &moves).await;
        if cancel_after_ms > 0 {
            self.injector.wait_ms(cancel_after_ms).await;
            self.send(topic, &moves.iter().map(|(index, _)| (*index, None)).collect::<Vec<_>>()).await;
        }
    }

    async fn send(&mut self, topic: &str, moves: &[Move]) {
        for _ in 0..ATTEMPTS {
            if self.tools().reassign(topic, moves).await.is_some() {
                return;
            }
            pause().await;
        }
    }

    /// Targets with about this number of `replicas` for some partitions of the topic. Their brokers may be down.
    fn plan(&self, name: &str, replicas: usize, rng: &Stream) -> Vec<Move> {
        let image = self.newest.image();
        let Some(topic) = image.topic_by_name(name) else { return vec![] };
        let stays = |host: &&BrokerHost| host.presence() == Presence::Member && image.is_broker(host.node());
        let brokers: Vec<_> = self.injector.brokers.iter().filter(stays).map(|host| host.node().0).collect();
        let replicas_max = if self.removes_nodes { self.brokers_min } else { brokers.len() };
        let mut moves = vec![];
        for (index, partition) in topic
            .partitions()
            .filter(|(index, _)| rng.chance(MOVED) && !self.log(|log| log.has_flipped(name, index.0)))
        {
            // The controller may not know yet that a replica is corrupted.
            let is_corrupt = self.log(|log| log.is_corrupt(name, Some(index.0)));
            let replicas_min = if is_corrupt { 2 } else { 1 };
            let count = replicas.min(replicas_max).max(replicas_min);
            moves.push((index.0, Some(target(partition, &brokers, count, rng))));
        }
        moves
    }

    /// Sends a command until its outcome is known, or the attempts are used up.
    async fn insist(&mut self, command: &str, node: Option<i32>) {
        for _ in 0..ATTEMPTS {
            if self.tools().command(command, node).await.is_some() {
                return;
            }
            pause().await;
        }
    }

    pub(super) async fn balance(&mut self, change: &Fault, cancel_after_ms: u64) {
        if self.has_corruption() {
            return;
        }
        self.begin(change);
        self.tools().command("plan_balance", None).await;
        self.insist("balance", None).await;
        if cancel_after_ms > 0 {
            self.injector.wait_ms(cancel_after_ms).await;
            self.tools().command("cancel_balance", None).await;
        }
    }

    pub(super) async fn throttle(&mut self, change: &Fault, is_kafkas: bool, bytes_per_s: u64, for_ms: u64) {
        let rates: &[&str] = if is_kafkas { &KAFKA_RATES } else { &[MOVE_RATE] };
        self.begin(change);
        self.tools().throttle(rates, Some(bytes_per_s)).await;
        self.injector.wait_ms(for_ms).await;
        self.lift_throttles().await;
    }

    async fn lift_throttles(&mut self) {
        let has_any = |image: &Image| RATES.iter().any(|rate| image.cluster_configs().contains_key(*rate));
        while has_any(&self.newest.image()) {
            self.tools().throttle(&RATES, None).await;
            pause().await;
        }
    }

    /// Drains the broker, and releases it. A leadership that the broker keeps needlessly fails `changes-end`.
    pub(super) async fn drain(&mut self, change: &Fault, host: &BrokerHost, for_ms: u64) {
        let node = host.node();
        if !host.is_broker() || !self.newest.image().has_level(DRAIN_LEVEL) {
            return;
        }
        self.begin(change);
        self.insist("drain", Some(node.0)).await;
        // A late release or a lost majority may end the drain early.
        while self.newest.image().is_drained(node) && self.leads_needlessly(node) {
            pause().await;
        }

        // The checks are strict while the broker stays drained.
        self.end_period();
        self.injector.wait_ms(for_ms).await;
        self.begin(change);
        self.release_brokers().await;
    }

    /// Whether the node leads a partition that another in-sync replica could lead.
    fn leads_needlessly(&self, node: NodeId) -> bool {
        let image = self.newest.image();
        for topic in image.topics() {
            for (index, partition) in
                topic.partitions().filter(|(_, partition)| partition.leader == Some(node))
            {
                let could_lead = |other: &NodeId| {
                    let has_store = !topic.is_tiered() || image.reaches_store(*other);
                    *other != node
                        && has_store
                        && !image.is_drained(*other)
                        && image.is_eligible(partition, *other)
                };
                if partition.isr.iter().any(could_lead)
                    && !self.log(|log| log.has_flipped(&topic.name, index.0))
                {
                    return true;
                }
            }
        }
        false
    }

    async fn release_brokers(&mut self) {
        while let Some(node) = self.newest.image().node_changes().drained.first().copied() {
            self.tools().command("undrain", Some(node.0)).await;
            pause().await;
        }
    }

    /// Reverts the effects of late requests, and waits until no reassignment is in progress. A repair of a partition's placement
    /// may wait for ever at corrupt records.
    pub(super) async fn settle(&mut self, tape: &Tape) {
        for timed in &tape.faults {
            if let Fault::Configure { topic, name, .. } = &timed.fault {
                self.reset(topic, name).await;
            }
        }
        loop {
            self.lift_throttles().await;
            self.release_brokers().await;
            let image = self.newest.image();
            let is_moving = self.log(|log| {
                image.reassignments().any(|(topic, index, _)| !log.has_flipped(&topic.name, index.0))
            });
            if !is_moving && !image.node_changes().is_under_way() {
                return;
            }
            pause().await;
        }
    }
}

/// `count` of the brokers in a random order. Those that have a replica are likelier.
fn target(partition: &Partition, brokers: &[i32], count: usize, rng: &Stream) -> Vec<i32> {
    let is_kept = |node: i32| partition.replicas.iter().any(|replica| replica.0 == node) && rng.chance(KEPT);
    let mut ranked: Vec<_> = brokers.iter().map(|node| (!is_kept(*node), rng.u64(), *node)).collect();
    ranked.sort_unstable();
    ranked.truncate(count);
    ranked.sort_unstable_by_key(|(_, rank, _)| *rank);
    ranked.into_iter().map(|(.., node)| node).collect()
}
