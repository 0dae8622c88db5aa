//! Generates clusters whose membership changes: their spare hosts, dedicated controllers and old builds, and the operator's
//! actions.

use std::collections::BTreeMap;

use norn_clients::workload::tools::ALL_THROTTLED;
use norn_env::sim::Stream;

use super::features::Feature;
use super::schedule::QUIET_MS;
use super::subject::Subject;
use super::{BrokerNode, Tape, Timed, World, broker_ip, levels};
use crate::faults::{Fault, FaultKind};

pub const BOOTSTRAP_SERVERS: &str = "controller.quorum.bootstrap.servers";
pub(super) const ROLES: &str = "process.roles";

/// The share of the changing clusters with at most three brokers that replace all their initial nodes.
const REPLACED: f64 = 0.3;
/// The share of these small clusters that has dedicated controllers.
const DEDICATED: f64 = 0.3;
/// The share of the changing clusters of three brokers that begin with two instead, so that their topics must grow.
const GROWING: f64 = 0.3;
const OFFSETS_FACTOR: &str = "offsets.topic.replication.factor";
/// The probability that a cluster with an old build raises its feature level.
const RAISED: f64 = 0.8;
/// The probability that a removed node is dead.
const DEAD: f64 = 0.35;
/// The probability that a change is cancelled.
const CANCELLED: f64 = 0.3;
/// The mean time between two changes of nodes.
const NODES_EVERY_MS: u64 = 2_500;
/// The mean time between two reassignments.
const MOVES_EVERY_MS: u64 = 4_000;
/// The mean time between two throttles.
const THROTTLES_EVERY_MS: u64 = 12_000;
/// The share of all worlds whose operator sends random requests.
const WITH_REQUESTS: f64 = 0.5;

/// The hosts of a cluster beside the brokers that it begins with, and their builds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shape {
    /// Dedicated controllers, which are the first hosts.
    pub controllers: usize,
    /// The last hosts, which may join. A cluster without any does not change.
    spares: usize,
    replaces_initial_voters: bool,
    is_old: bool,
    /// Whether the cluster begins with one broker fewer than its seed has, and states no factor for its internal topics.
    pub is_growing: bool,
}

impl Shape {
    /// The shape of a world that begins with this number of `brokers`.
    pub fn draw(rng: &Stream, brokers: usize, features: &[Feature]) -> Self {
        if !features.contains(&Feature::Changes) {
            return Self::default();
        }
        let replaces_initial_voters = brokers <= 3 && rng.chance(REPLACED);
        let is_old = features.contains(&Feature::Upgrade);
        let is_dedicated = brokers == 3 && !replaces_initial_voters && !is_old && rng.chance(DEDICATED);
        Self {
            controllers: if is_dedicated { *rng.pick(&[1, 3, 3]) } else { 0 },
            spares: if replaces_initial_voters { brokers } else { rng.range(1..3) as usize },
            replaces_initial_voters,
            is_old,
            is_growing: false,
        }
    }

    /// Lets some changing clusters that `may_grow` begin with two brokers. Dedicated controllers cap the default factor there.
    pub fn with_growth(mut self, rng: &Stream, may_grow: bool) -> Self {
        self.is_growing = may_grow && self.spares > 0 && rng.chance(GROWING);
        if self.is_growing && self.replaces_initial_voters {
            self.spares -= 1;
        } else if self.is_growing && !self.is_old && (self.controllers > 0 || rng.chance(DEDICATED)) {
            self.controllers = 3;
        }
        self
    }

    /// Assigns roles and builds to the initial nodes, and adds the spare hosts. `host` generates the clock and disk for a host
    /// index.
    pub fn complete(self, rng: &Stream, hosts: &mut Vec<BrokerNode>, host: impl Fn(usize) -> BrokerNode) {
        if self.controllers > 0 {
            for (index, initial_voter) in hosts.iter_mut().enumerate() {
                let role = if index < self.controllers { "controller" } else { "broker" };
                set_role(&mut initial_voter.config, index, role);
            }
        }

        let initial_voters = hosts.len();
        let all = hosts.len() + self.spares;
        for index in initial_voters..all {
            // A spare host shares the rack of an initial node.
            let initial_brokers = initial_voters - self.controllers;
            let like = self.controllers + (index - initial_voters) % initial_brokers;
            let mut config = newcomer_config(hosts[like].config.clone(), index, all);
            if self.controllers > 0 && index > initial_voters && rng.chance(0.7) {
                set_role(&mut config, index, "controller");
            }
            hosts.push(BrokerNode { config, ..host(index) });
        }
        if self.is_growing {
            for host in hosts.iter_mut() {
                host.config.remove(OFFSETS_FACTOR);
            }
        }
        if self.is_old {
            levels::install_old_build(&mut hosts[..initial_voters]);
        }
    }

    /// Adds the changes to a tape.
    pub fn add_changes(self, rng: &Stream, tape: &mut Tape) {
        for topic in tape.clients.topics.iter_mut().filter(|topic| !topic.auto) {
            topic.configs.extend(ALL_THROTTLED.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }

        let mut changes = vec![];
        let mut at_ms = if self.is_old { levels::roll(rng, &mut tape.world, &mut changes) } else { 0 };
        let end = tape.world.phases.chaos_ms - QUIET_MS;
        if self.is_old && rng.chance(RAISED) {
            changes.push(Timed::new(at_ms, Fault::Upgrade));
        }
        for fault in self.draw_node_changes(rng, &tape.world) {
            at_ms += tape.world.phases.scaled(rng.below(2 * NODES_EVERY_MS));
            changes.push(Timed::new(at_ms.min(end - 1), fault));
        }
        changes.extend(draw_replica_changes(rng, tape, end));
        tape.faults.extend(changes);
        tape.faults.sort_by_key(|timed| timed.at_ms);
        add_last_spare(&mut tape.world.brokers);
    }

    /// Generates the membership changes, in order. No node is promoted after a demotion, because a late request could demote it
    /// again.
    fn draw_node_changes(self, rng: &Stream, world: &World) -> Vec<Fault> {
        let hosts = &world.brokers;
        let mut changes = vec![];
        let initial_voters = hosts.len() - self.spares;
        let mut staying: Vec<_> = (0..initial_voters).collect();
        for broker in initial_voters..hosts.len() {
            changes.push(Fault::Join { broker });
            let is_like = |other: &usize| hosts[*other].is_broker() == hosts[broker].is_broker();
            let former = *rng.pick(&staying.iter().copied().filter(is_like).collect::<Vec<_>>());
            let votes = if self.replaces_initial_voters || self.controllers > 0 {
                hosts[former].is_voter()
            } else {
                rng.chance(0.7)
            };
            if votes {
                changes.push(Fault::Promote { broker });
            }
            if rng.chance(0.4) {
                changes.push(balance(rng));
            }
            // A topic that gets the uncapped default factor needs three brokers from then on.
            if self.is_growing && self.controllers > 0 && hosts[former].is_broker() {
                continue;
            }
            if rng.chance(CANCELLED) {
                changes.push(Fault::Remove {
                    broker: former,
                    is_dead: false,
                    cancel_after_ms: rng.range(1..1_500),
                });
            }

            // Only sometimes does the quorum shrink.
            if !self.replaces_initial_voters
                && (!rng.chance(0.8) || (hosts[former].is_voter() && !votes && rng.chance(0.6)))
            {
                continue;
            }
            if rng.chance(0.3) {
                changes.push(Fault::Demote { broker: former });
            }
            if self.replaces_initial_voters || rng.chance(0.85) {
                changes.push(Fault::Remove { broker: former, is_dead: rng.chance(DEAD), cancel_after_ms: 0 });
                staying.retain(|other| *other != former);
            }
        }
        changes
    }
}

/// Reassignments and throttles until `end` (ms).
fn draw_replica_changes(rng: &Stream, tape: &Tape, end: u64) -> Vec<Timed> {
    let mut changes = vec![];
    let mut at_ms = rng.below(1_000);
    while at_ms < end {
        // A reassignment has neither a broker nor a duration.
        let reassignment = Subject::draw_unlimited(rng, tape).fault(FaultKind::Reassign, rng, tape, 0, 0);
        changes.push(Timed::new(at_ms, reassignment));
        at_ms += rng.below(2 * MOVES_EVERY_MS);
    }
    let mut at_ms = if rng.chance(0.7) { rng.below(THROTTLES_EVERY_MS.min(end)) } else { end };
    while at_ms < end {
        let for_ms = rng.range(1_000..THROTTLES_EVERY_MS);
        changes.push(Timed::new(at_ms, throttle(rng, for_ms)));
        at_ms += for_ms + rng.below(2 * THROTTLES_EVERY_MS);
    }
    changes
}

pub(super) fn reassign(rng: &Stream, topic: &str) -> Fault {
    let replicas = *rng.pick(&[1, 2, 2, 3, 3, 3, 3, 4]);
    let choice = rng.u64();
    Fault::Reassign { topic: topic.to_owned(), replicas, choice, cancel_after_ms: cancel_after_ms(rng) }
}

/// Adds the operation `requests` to any kind of world: once at a random time, and once just before a fault or an operator action.
pub(super) fn add_requests(rng: &Stream, tape: &mut Tape) {
    if tape.clients.idle_partitions > 0 || !rng.chance(WITH_REQUESTS) {
        return;
    }
    let mut times = vec![rng.below(tape.world.phases.chaos_ms - QUIET_MS)];
    if !tape.faults.is_empty() {
        times.push(rng.pick(&tape.faults).at_ms.saturating_sub(rng.below(300)));
    }
    tape.faults.extend(times.into_iter().map(|at_ms| Timed::new(at_ms, requests(rng))));
    tape.faults.sort_by_key(|timed| timed.at_ms);
}

pub(super) fn requests(rng: &Stream) -> Fault {
    Fault::Requests { choice: rng.u64(), count: rng.range(5..13), every_ms: *rng.pick(&[5, 50, 300]) }
}

pub(super) fn balance(rng: &Stream) -> Fault {
    Fault::Balance { cancel_after_ms: cancel_after_ms(rng) }
}

/// Drains a node for long enough that faults and preferred elections meet it.
pub(super) fn drain(rng: &Stream, broker: usize) -> Fault {
    Fault::Drain { broker, for_ms: rng.range(500..6_000) }
}

pub(super) fn throttle(rng: &Stream, for_ms: u64) -> Fault {
    Fault::Throttle { is_kafkas: rng.chance(0.35), bytes_per_s: 1 << rng.range(10..19), for_ms }
}

/// Draws when a change is cancelled; 0 means never.
/// Most moves take milliseconds, unless they are throttled.
fn cancel_after_ms(rng: &Stream) -> u64 {
    if rng.chance(CANCELLED) {
        let after_ms_max = *rng.pick(&[20, 200, 3_000]);
        rng.range(1..after_ms_max)
    } else {
        0
    }
}

/// Adds a host that gets no faults, and that only the final checks start.
fn add_last_spare(hosts: &mut Vec<BrokerNode>) {
    let Some(like) = hosts.iter().find(|host| host.is_newcomer() && host.is_broker()).cloned() else {
        return;
    };
    let index = hosts.len();
    hosts.push(BrokerNode { config: newcomer_config(like.config.clone(), index, index), ..like });
}

/// The settings of a broker as those of a new one, which finds its cluster on any of the first `hosts`.
fn newcomer_config(
    mut config: BTreeMap<String, String>,
    index: usize,
    hosts: usize,
) -> BTreeMap<String, String> {
    let others = (0..hosts).filter(|other| *other != index).map(|other| format!("broker-{}:5001", other + 1));
    config.remove("controller.quorum.voters");
    config.insert(BOOTSTRAP_SERVERS.to_owned(), others.collect::<Vec<_>>().join(","));
    config.insert("node.id".to_owned(), (index + 1).to_string());
    set_listeners(&mut config, index, Serves::PeersAndClients);
    config
}

fn set_role(config: &mut BTreeMap<String, String>, index: usize, role: &str) {
    config.insert(ROLES.to_owned(), role.to_owned());
    // By default the internal topics begin on the brokers that have started, as they do in a growing cluster.
    config.entry(OFFSETS_FACTOR.to_owned()).or_insert_with(|| "3".to_owned());
    set_listeners(config, index, if role == "broker" { Serves::PeersAndClients } else { Serves::Peers });
}

/// Who connects to a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Serves {
    Peers,
    PeersAndClients,
}

/// Sets the listeners of a host.
/// Nodes know each other by names, and clients know them by addresses.
pub fn set_listeners(config: &mut BTreeMap<String, String>, index: usize, serves: Serves) {
    let ip = broker_ip(index);
    let id = index + 1;
    let for_clients =
        if serves == Serves::PeersAndClients { format!("PLAINTEXT://{ip}:9092,") } else { String::new() };
    config.insert("listeners".to_owned(), format!("{for_clients}CONTROLLER://{ip}:5001"));
    config.insert("advertised.listeners".to_owned(), format!("{for_clients}CONTROLLER://broker-{id}:5001"));
    config.insert("controller.listener.names".to_owned(), "CONTROLLER".to_owned());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_clusters_replace_their_initial_voters_and_some_have_dedicated_controllers() {
        let clusters: Vec<_> = (0..600).map(Tape::draw).filter(|tape| tape.world.brokers.len() > 1).collect();
        let count = |has: &dyn Fn(&Tape) -> bool| clusters.iter().filter(|tape| has(tape)).count();
        let replaces_initial_voters = |tape: &Tape| {
            let mut initial_voters =
                tape.world.brokers.iter().enumerate().filter(|(_, host)| !host.is_newcomer());
            initial_voters.all(|(index, _)| {
                let is_removal = |timed: &Timed| {
                    timed.fault.kind() == FaultKind::Remove && timed.fault.broker() == Some(index)
                };
                tape.faults.iter().any(is_removal)
            })
        };
        assert!(count(&replaces_initial_voters) > 5);
        assert!(count(&|tape| !tape.world.brokers[0].is_broker()) > 5);
    }
}
