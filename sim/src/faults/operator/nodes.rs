//! Operator actions on nodes: joins, voter changes, removals and feature level upgrades.

use std::sync::Arc;
use std::time::Duration;

use norn_core::metadata::{Departure, FeatureLevel, Partition};
use norn_env::clock;
use norn_protocol::types::NodeId;

use super::{LEVEL_MAX, Operator, level_max, pause};
use crate::faults::Fault;
use crate::report::Finding;
use crate::tape::BOOTSTRAP_SERVERS;
use crate::world::{BrokerHost, Presence, metadata_logs};

/// The smallest number of voters that tolerates the loss of one.
const TOLERANT_QUORUM: usize = 3;
/// A restart must begin this long before the end of the faults, as the faults of a tape do.
const RESTART_BEFORE_END: Duration = Duration::from_secs(2);
const VOTERS: &str = "controller.quorum.voters";

impl Operator {
    pub(super) async fn join(&mut self, change: &Fault, host: &BrokerHost) {
        if host.presence() != Presence::Spare {
            return;
        }
        self.begin(change);
        host.set_presence(Presence::Member);
        while !self.newest.image().is_alive(host.node()) {
            pause().await;
        }
    }

    /// Promotes the node to a voter, or demotes it.
    pub(super) async fn set_vote(&mut self, change: &Fault, host: &BrokerHost, votes: bool) {
        let node = host.node();
        let voters = self.newest.voters();
        let others = voters.iter().filter(|voter| **voter != node).count();
        if !host.is_member() || voters.contains(&node) == votes || others == 0 {
            return;
        }
        if votes && !self.prepare_first_node().await {
            return;
        }
        self.prepare_quorum_of(others).await;
        self.begin(change);
        for is_kafkas in [host.index.is_multiple_of(2), false].into_iter().cycle() {
            if self.newest.voters().contains(&node) == votes {
                return;
            }
            let members = self.newest.members();
            let own = members.of_node(node.0 as u64).find(|raft_id| members.is_voter(*raft_id) != votes);
            let directory = own.and_then(|raft_id| members.get(raft_id)).map(|member| member.directory);
            match (directory, votes, is_kafkas) {
                (Some(directory), true, true) => self.tools().add_voter(node.0, directory).await,
                (Some(directory), false, _) => self.tools().remove_voter(node.0, directory).await,
                (_, true, _) => self.tools().command("add", Some(node.0)).await,
                (None, false, _) => None,
            };
            pause().await;
        }
    }

    /// Restarts a node whose settings name only itself with bootstrap servers, as a cluster requires before it gains a voter.
    /// Returns false if it is too late for that.
    async fn prepare_first_node(&self) -> bool {
        let hosts = &self.injector.brokers;
        let names_only_itself = |host: &&BrokerHost| {
            let own = format!("{}@{}:5001", host.node(), host.name());
            host.is_member() && host.setting(VOTERS) == Some(own)
        };
        let Some(first) = hosts.iter().find(names_only_itself) else { return true };
        if clock::now() + RESTART_BEFORE_END > self.injector.end {
            return false;
        }

        let others = hosts.iter().filter(|host| host.key != first.key);
        let servers: Vec<String> = others.map(|host| format!("{}:5001", host.name())).collect();
        let settings =
            [(VOTERS.to_owned(), String::new()), (BOOTSTRAP_SERVERS.to_owned(), servers.join(","))].into();
        self.injector.inject(Fault::Reconfigure { broker: first.index, settings, down_ms: 1 }).await;
        true
    }

    /// Prepares a change from or to this number of `voters`. If such a quorum cannot spare a voter, no more metadata logs may be lost.
    async fn prepare_quorum_of(&self, voters: usize) {
        if voters >= TOLERANT_QUORUM {
            return;
        }
        self.log(|log| log.needs_all_voters = true);
        // The quorum must refuse the change for as long as it lacks a voter that it would need.
        if self.is_hasty {
            return;
        }

        let all_serve =
            || self.injector.brokers.iter().all(|host| !host.is_member() || host.monitor().is_some());
        while !all_serve() || self.newest.members().replacements().next().is_some() {
            pause().await;
        }
    }

    pub(super) async fn remove(&mut self, host: &BrokerHost, is_dead: bool, cancel_after_ms: u64) {
        let node = host.node();
        let voters = self.newest.voters();
        let others = voters.iter().filter(|voter| **voter != node).count();
        let brokers =
            self.injector.brokers.iter().filter(|other| other.is_broker() && other.key != host.key).count();
        if !host.is_member() || others == 0 || brokers < self.brokers_min {
            return;
        }
        if voters.contains(&node) {
            self.prepare_quorum_of(others).await;
        }

        // Even a hasty operator waits here. A node that has lost its metadata log would rejoin after its removal, because the
        // manual lets an empty node reuse a removed id.
        while host.monitor().is_none() {
            pause().await;
        }
        if self.has_corruption() {
            return;
        }

        let removal = |is_dead| Fault::Remove { broker: host.index, is_dead, cancel_after_ms };
        let is_dead =
            is_dead && self.has_faults() && (!voters.contains(&node) || voters.len() >= TOLERANT_QUORUM);
        self.begin(&removal(is_dead));
        self.update_initial_voters(host);
        host.set_presence(if is_dead { Presence::Lost } else { Presence::Leaving });

        let is_needed = is_dead && !metadata_logs::others_vote(&self.injector.brokers, host.index).await;
        if !is_dead && cancel_after_ms > 0 && self.begin_and_cancel(node, cancel_after_ms).await {
            return host.set_presence(Presence::Member);
        }
        while !self.newest.has_removed(node) {
            if host.presence() == Presence::Lost && (is_needed || self.has_only_copy(node)) {
                host.set_presence(Presence::Leaving);
                self.begin(&removal(false));
            }
            self.urge_removal(host).await;
            pause().await;
        }
        host.set_presence(Presence::Removed);
    }

    /// Returns whether some partition has no other possible leader. The operator then restarts the dead node, and removes it
    /// while it runs.
    fn has_only_copy(&self, node: NodeId) -> bool {
        let image = self.newest.image();
        let is_only = |partition: &Arc<Partition>| {
            let is_awaited = image.awaited_member(partition) == Some(node);
            let has_no_other = partition.isr.union(&partition.elr).all(|other| *other == node);
            partition.leader.is_none() && (is_awaited || has_no_other)
        };
        let mut topics = image.topics();
        topics.any(|topic| topic.partitions().any(|(_, partition)| is_only(partition)))
    }

    /// An initial voter that loses its metadata log needs the address of a live member in its settings. Its voter list is enough
    /// while it contains one.
    fn update_initial_voters(&self, leaving: &BrokerHost) {
        let hosts = &self.injector.brokers;
        let staying = || hosts.iter().filter(|host| host.is_member() && host.key != leaving.key);
        let servers = hosts.iter().rev().find_map(|host| host.spec.config.get_key_value(BOOTSTRAP_SERVERS));
        let Some((name, servers)) = servers else { return };
        if staying().filter(|host| host.spec.is_voter()).count() >= 2 {
            return;
        }

        for initial_voter in staying().filter(|host| !host.spec.is_newcomer()) {
            initial_voter.change_settings(&[(name.clone(), servers.clone())].into());
        }
    }

    /// Sends the next request that the removal still needs, if any.
    async fn urge_removal(&mut self, host: &BrokerHost) {
        let node = host.node();
        let image = self.newest.image();
        if image.is_leaving(node) || self.newest.has_removed(node) {
            return;
        }
        if image.replicas_on(node).all == 0 && !self.newest.voters().contains(&node) {
            self.tools().unregister(node.0).await;
        } else {
            self.tools().command("remove", Some(node.0)).await;
        }
    }

    /// Returns whether the removal was cancelled. A removal whose request may still be in flight does not count as cancelled.
    async fn begin_and_cancel(&mut self, node: NodeId, after_ms: u64) -> bool {
        if self.tools().command("remove", Some(node.0)).await != Some(0) {
            return false;
        }
        clock::sleep(Duration::from_millis(after_ms)).await;
        loop {
            let is_cancelled = self.tools().command("cancel_removal", Some(node.0)).await == Some(0);
            match self.newest.image().node_changes().departures.get(&node).copied() {
                Some(Departure::Stopping | Departure::Removed) => return false,
                None if is_cancelled => return true,
                _ => {}
            }
            pause().await;
        }
    }

    /// Raises the level as far as the builds of all hosts permit.
    pub(super) async fn upgrade(&mut self, change: &Fault) {
        let hosts = self.injector.brokers.clone();
        let image = self.newest.image();
        let level = image.feature_level().0;
        let highest = FeatureLevel::HIGHEST.0;
        // Only a registered node that has never run the new build is certain to prevent a higher level.
        let objects = |host: &&BrokerHost| {
            host.largest_setting(LEVEL_MAX, highest.into()) == u64::from(level)
                && image.broker(host.node()).is_some()
        };
        let objector = if level < highest { hosts.iter().find(objects) } else { None };
        if let Some(old) = objector {
            let is_raised = self.tools().raise_level(level as i16 + 1).await == Some(0);
            if is_raised && objects(&old) {
                let detail = format!(
                    "the feature level was raised although {} does not support the new level",
                    old.name()
                );
                self.log(|log| log.findings.push(Finding::new("feature-level", detail)));
            }
            return;
        }

        let Some(target) = hosts.iter().map(level_max).min().filter(|target| *target > level) else {
            return;
        };
        self.begin(change);
        while !self.newest.image().has_level(FeatureLevel(target)) {
            self.tools().raise_level(target as i16).await;
            pause().await;
        }
    }
}
