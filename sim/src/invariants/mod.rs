//! Invariants of a cluster, checked at the moment of each change.
//!
//! Clients notice an in-sync replica that lacks committed records only if it is elected before it catches up. Such a second
//! failure is rare in a seed, but certain in a fleet. Brokers therefore report their steps with `observe!`, and these checks fail
//! at the first wrong step. Each check keeps its own model of the cluster, and trusts no broker's decision.

mod compression;
mod derived;
mod durable;
mod groups;
mod leader_acks;
mod level;
mod moves;
mod partition;
mod quorum;
mod reload;
mod removals;
mod restarts;
mod shares;
mod stored;
#[cfg(test)]
pub mod tests;
mod tier;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use norn_clients::check::{DeclaredLoss, NOTED_LAG_MIN};
use norn_core::metadata::{Image, ImageDelta};
use norn_env::sim::{node, world};
use norn_env::sync::Mutex;
use norn_node::observation::{Observation, ReplicaObservation};
use norn_protocol::types::{BrokerEpoch, NodeId, PartitionId, PartitionIndex, TopicId};
use tokio::sync::Notify;

use self::compression::CompressionCheck;
use self::derived::DerivedCheck;
use self::durable::DurableCheck;
use self::groups::GroupCheck;
use self::leader_acks::{LeaderAckCheck, Moment};
use self::level::LevelCheck;
use self::moves::MoveBackCheck;
use self::partition::PartitionCheck;
use self::quorum::QuorumCheck;
use self::reload::ReloadCheck;
use self::removals::RemovalCheck;
use self::restarts::{RestartCheck, may_lose_checkpoint};
use self::shares::ShareCheck;
use self::stored::StoredCheck;
use self::tier::TierCheck;
use crate::faults::FaultKind::{self, *};
use crate::faults::operator::Rebootstrapped;
use crate::faults::{Fault, Unclean};
use crate::report::{Finding, Terms};
use crate::tape::STORE_URL;
use crate::world::{BrokerHost, Exit, FaultLog, FaultPeriod, current_host};

/// How long after its isolation a broker may still lead.
const HEARD_WITHIN: Duration = Duration::from_secs(5);

/// A broken invariant is an error.
///
/// A check also updates its own model. If it must do so even after another check has failed, the caller runs all checks first,
/// and then combines the results with `and`, which keeps the first finding.
pub type Checked = Result<(), Finding>;

pub fn ensure(holds: bool, checker: &str, detail: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Finding::new(checker, detail())) }
}

/// One process of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Process {
    node: NodeId,
    incarnation: u64,
}

/// The checks of one world.
pub struct Invariants(Arc<Mutex<Cluster>>);

#[derive(Default)]
struct Cluster {
    /// The newest image that any node has applied.
    image: Arc<Image>,
    /// By index, when each such image was applied first.
    first_applied: BTreeMap<u64, Duration>,
    /// The index of the newest image that each node has applied.
    applied: BTreeMap<NodeId, u64>,
    partitions: BTreeMap<PartitionId, PartitionCheck>,
    leader_acks: BTreeMap<PartitionId, LeaderAckCheck>,
    broker_count: usize,
    groups: BTreeMap<(NodeId, TopicId, i32), GroupCheck>,
    reloads: ReloadCheck,
    derived: BTreeMap<PartitionId, DerivedCheck>,
    compression: CompressionCheck,
    durable: DurableCheck,
    shares: ShareCheck,
    stored: StoredCheck,
    quorum: QuorumCheck,
    restarts: RestartCheck,
    level: LevelCheck,
    removals: RemovalCheck,
    moves: MoveBackCheck,
    /// `None` in a world without a store.
    tiers: Option<TierCheck>,
    /// The incarnations that have begun to listen for clients.
    listening: BTreeSet<BrokerEpoch>,
    /// The first finding of each check, and of each kind of [`StoredCheck`].
    findings: Vec<Finding>,
    broken: Arc<Notify>,
}

impl Invariants {
    /// Checks these brokers from now on.
    pub fn watch(brokers: Arc<Vec<BrokerHost>>, fault_log: Arc<Mutex<FaultLog>>) -> Self {
        // A single broker votes without a setting that says so.
        let votes = |host: &BrokerHost| host.spec.is_voter() || brokers.len() == 1;
        let voters = (1..).zip(brokers.iter()).filter(|(_, host)| votes(host)).map(|(id, _)| id);
        let quorum = QuorumCheck::new(voters.collect());
        let tiers = brokers[0].setting(STORE_URL.0).map(|_| TierCheck::new(&brokers[0]));
        let cluster = Arc::new(Mutex::new(Cluster {
            quorum,
            tiers,
            broker_count: brokers.len(),
            ..Cluster::default()
        }));
        let shared = cluster.clone();
        crate::world::observe(&brokers.clone(), move |value| {
            let mut cluster = shared.lock();
            let checked = cluster.check_any_world(node::current(), value, &fault_log);
            cluster.note(checked);
            if let Some(tiers) = &mut cluster.tiers {
                let checked = tiers.observe(value, &fault_log);
                cluster.note(checked);
            }

            if let Some(host) = current_host(&brokers) {
                cluster.observe(host, value, &fault_log);
                for finding in cluster.stored.observe(host, value, &fault_log) {
                    cluster.report(finding);
                }
            }
        });
        Self(cluster)
    }

    /// The first finding of each check, in the order of their times.
    pub fn findings(&self) -> Vec<Finding> {
        self.0.lock().findings.clone()
    }

    /// Waits for the first finding.
    pub async fn broken(&self) {
        let broken = self.0.lock().broken.clone();
        broken.notified().await;
    }

    /// The Raft terms of a cluster so far.
    pub fn terms(&self) -> Option<Terms> {
        let cluster = self.0.lock();
        if cluster.broker_count > 1 { cluster.quorum.terms() } else { None }
    }
}

impl Cluster {
    /// Runs the checks that need not know the process.
    fn check_any_world(&mut self, host: u64, value: &dyn Any, fault_log: &Mutex<FaultLog>) -> Checked {
        let is_corrupt = |topic: &str, index| fault_log.lock().is_corrupt(topic, Some(index));
        if let Some(Rebootstrapped(node)) = value.downcast_ref() {
            self.quorum = QuorumCheck::new([*node].into());
            self.removals = RemovalCheck::default();
            self.stored.note_rebootstrap();
        }
        if let Some(observation) = value.downcast_ref() {
            let checked = self.compression.observe(observation);
            self.note(checked);
        }
        self.reloads.observe(host, value, is_corrupt)?;
        self.durable.observe(host, value)?;
        self.shares.observe(value)?;
        if let Some(drained) = value.downcast_ref::<norn_node::observation::LeaderDrained>() {
            self.leader_acks.entry(drained.log.partition_id()).or_default().note_drain();
        }
        if let Some(Observation::Derived(log, observation)) = value.downcast_ref() {
            let check = self.derived.entry(log.partition_id()).or_default();
            check.observe(observation).map_err(|finding| with_subject(log, finding))?;
        }

        // The check of error lines reports its findings as observations.
        match value.downcast_ref::<Finding>() {
            Some(finding) => Err(finding.clone()),
            None => Ok(()),
        }
    }

    fn observe(&mut self, host: &BrokerHost, value: &dyn Any, fault_log: &Mutex<FaultLog>) {
        if let Some(step) = value.downcast_ref::<norn_quorum::promise::ReadStep>() {
            let checked = self.quorum.check_read(host.node(), *step);
            if self.broker_count > 1 {
                self.note(checked);
            }
        }
        if !value.is::<Observation>() && !value.is::<norn_quorum::Observation>() {
            return;
        }
        let process = Process { node: host.node(), incarnation: host.incarnation() };
        let checked = match value.downcast_ref::<Observation>() {
            Some(Observation::Coordinator(..) | Observation::Derived(..)) => return,
            Some(observation) if self.broker_count == 1 => {
                let checked = self.check_broker(process, observation, |_| false);
                // A single broker continues with whatever a fault has left of its logs.
                if checked.is_err() && fault_log.lock().any(FaultKind::CORRUPTIONS) {
                    Ok(())
                } else {
                    checked
                }
            }
            Some(observation) => {
                self.note_causes(host, observation, fault_log);
                let is_intact = |incarnation| {
                    let is_clean =
                        |exit: &Exit| exit.incarnation == incarnation && exit.served && exit.error.is_none();
                    let Some(stopped_at) = host.exits().into_iter().find(is_clean).map(|exit| exit.at) else {
                        return false;
                    };
                    let is_harmful = |period: &FaultPeriod| {
                        let has_wiped =
                            period.fault.wipes_nodes() && period.meets(stopped_at, world().elapsed());
                        has_wiped || may_lose_checkpoint(period.fault.kind())
                    };
                    !fault_log.lock().periods.iter().any(is_harmful)
                };
                let acks = self.check_leader_acks(host, process, observation, fault_log);
                let coordinators = self.check_coordinators(process, observation, fault_log);
                let broker = self.check_broker(process, observation, is_intact);
                broker.and(acks).and(coordinators)
            }
            None => {
                let Some(observation) = value.downcast_ref::<norn_quorum::Observation>() else { return };
                let now = world().elapsed();
                let is_tolerated = |since| is_delayed(&fault_log.lock(), since, now);
                let raft = self.quorum.observe(process, observation, now, is_tolerated);
                let contents = self.check_level_and_removals(process.node, observation);
                raft.and(contents)
            }
        };
        self.note(checked);
    }

    fn note(&mut self, checked: Checked) {
        let Err(finding) = checked else { return };
        if self.findings.iter().all(|known| known.checker != finding.checker) {
            self.report(finding);
        }
    }

    fn report(&mut self, finding: Finding) {
        tracing::warn!(target: "norn_sim::invariant", "{}: {}", finding.checker, finding.detail);
        self.findings.push(finding);
        self.broken.notify_one();
    }

    /// Records the events that make later violations tolerable.
    fn note_causes(&mut self, host: &BrokerHost, observation: &Observation, fault_log: &Mutex<FaultLog>) {
        let (log, observation) = match observation {
            Observation::Image(image) => return self.note_lag(host, image.applied(), fault_log),
            Observation::Replica(log, observation) => (log, observation),
            _ => return,
        };
        let partition = self.partitions.entry(log.partition_id()).or_default();
        let mut fault_log = fault_log.lock();
        let find_corruption =
            || fault_log.any(FaultKind::CORRUPTIONS) || fault_log.applied().any(Fault::wipes_nodes);
        if let Some((first, is_certain)) = partition.unclean_start(host.node(), observation, find_corruption)
        {
            let unclean = fault_log.unclean;
            let now = world().elapsed();
            let span = now..=former_leader_stops_at(&fault_log, now);
            if is_certain {
                norn_env::sometimes!("a leader begins without committed records");
            }

            // The store keeps its records, whatever the leader lacks.
            let tier =
                self.image.topic(log.topic_id).and_then(|topic| topic.tier(PartitionIndex(log.partition)));
            let first = tier.map_or(first, |tier| first.max(tier.end));
            // Even a leader with all records may abort a transaction that it has inherited.
            let may_lose = is_certain || !log.topic.starts_with("__") || unclean == Unclean::BySetting;
            let is_permitted = unclean >= Unclean::OnRequest;
            if is_permitted && (may_lose || &*log.topic == "__consumer_offsets") {
                fault_log.declared_losses.push(DeclaredLoss {
                    topic: log.topic.to_string(),
                    partition: log.partition,
                    first: if may_lose { first.0 } else { i64::MAX },
                    span,
                });
            }
        }
        match observation {
            ReplicaObservation::Cleans(end) => {
                let cleaned = fault_log.cleaned.entry((log.topic.to_string(), log.partition)).or_default();
                *cleaned = end.0.max(*cleaned);
            }
            // The checkpoint file is the only record of a log start offset.
            ReplicaObservation::Opened
                if fault_log.corrupt_logs(&log.topic, Some(log.partition)).next().is_some() =>
            {
                partition.forget_deletions()
            }
            ReplicaObservation::State(state)
                if partition.end_on(host.node()).is_some_and(|end| state.last.end < end) =>
            {
                let replica = (host.index, host.key, log.topic.to_string(), log.partition);
                fault_log.truncations.entry(replica).or_insert(world().elapsed());
            }
            _ => {}
        }
    }

    /// Records how long the node lacked the entries up to this index. Meanwhile it may have served a partition that another node
    /// led.
    fn note_lag(&mut self, host: &BrokerHost, index: u64, fault_log: &Mutex<FaultLog>) {
        let now = world().elapsed();
        let known = self.applied.entry(host.node()).or_default();
        if index <= *known {
            return;
        }
        self.first_applied.entry(index).or_insert(now);
        let since = self.first_applied.range(*known + 1..).map(|(_, at)| *at).next().unwrap_or(now);
        let since = since.max(host.joined_at());
        *known = index;
        if now - since >= NOTED_LAG_MIN && host.is_broker() {
            fault_log.lock().metadata_lags.push((host.index, since..=now));
        }
    }

    fn check_level_and_removals(&mut self, node: NodeId, observation: &norn_quorum::Observation) -> Checked {
        match observation {
            norn_quorum::Observation::Proposed { command, .. } => self.level.proposed(command),
            norn_quorum::Observation::Members(members) => self.removals.members(node, members),
            _ => Ok(()),
        }
    }

    fn check_coordinators(
        &mut self,
        process: Process,
        observation: &Observation,
        fault_log: &Mutex<FaultLog>,
    ) -> Checked {
        let Observation::Image(image) = observation else { return Ok(()) };
        if fault_log.lock().healed.is_zero() {
            return Ok(());
        }
        let own = self.groups.iter_mut().filter(|((node, ..), _)| *node == process.node);
        for ((node, topic, index), group) in own {
            let partition = image.topic(*topic).and_then(|topic| topic.partition(PartitionIndex(*index)));
            let has_replica = partition.is_none_or(|partition| partition.replicas.contains(node));
            let checked = group.follow(process, has_replica, world().elapsed());
            checked.map_err(|finding| with_subject(format_args!("__consumer_offsets-{index}"), finding))?;
        }
        Ok(())
    }

    fn check_leader_acks(
        &mut self,
        host: &BrokerHost,
        process: Process,
        observation: &Observation,
        fault_log: &Mutex<FaultLog>,
    ) -> Checked {
        let Observation::Replica(log, observation) = observation else { return Ok(()) };
        let session = &|| {
            Duration::from_millis(host.largest_setting("broker.session.timeout.ms", BrokerHost::SILENCE_MS))
        };
        let fault_log = &*fault_log.lock();
        let moment = Moment { now: world().elapsed(), fault_log, brokers: self.broker_count, session };
        let check = self.leader_acks.entry(log.partition_id()).or_default();
        check.observe(process, observation, &moment).map_err(|finding| with_subject(log, finding))
    }

    fn check_broker(
        &mut self,
        process: Process,
        observation: &Observation,
        is_intact: impl FnOnce(u64) -> bool,
    ) -> Checked {
        match observation {
            Observation::Image(image) if image.applied() > self.image.applied() => self.follow(image.clone()),
            Observation::Image(image) if image.applied() == self.image.applied() => {
                RemovalCheck::compare(process.node, &self.image, image)
            }
            Observation::Image(_)
            | Observation::Share(..)
            | Observation::Coordinator(..)
            | Observation::Derived(..) => Ok(()),
            Observation::Snapshot(state) => LevelCheck::snapshot(state),
            Observation::ControllerElected { term, applied } => {
                self.moves.forget(&self.image);
                self.quorum.controller_elected(process.node, *term, *applied)
            }
            Observation::Listening(epoch) => {
                self.listening.insert(*epoch);
                Ok(())
            }
            Observation::Group(topic, index, observation) => {
                let id = PartitionId::new(*topic, PartitionIndex(*index));
                let committed = self.partitions.entry(id).or_default().committed();
                let group = self.groups.entry((process.node, *topic, *index)).or_default();
                let checked = group.observe(process, observation, committed);
                checked.map_err(|finding| with_subject(format_args!("__consumer_offsets-{index}"), finding))
            }
            Observation::Replica(log, observation) => {
                let id = log.partition_id();
                let kept = match observation {
                    ReplicaObservation::State(state) => self.restarts.observe(process, id, state, is_intact),
                    _ => Ok(()),
                };
                let partition = self.partitions.entry(id).or_default();
                let replicated = partition.observe(process, observation, &self.image);
                replicated.and(kept).map_err(|finding| with_subject(log, finding))
            }
        }
    }

    fn follow(&mut self, image: Arc<Image>) -> Checked {
        let delta = ImageDelta::between(&self.image, &image);
        let mut checked = self.removals.follow(&self.image, &image);
        checked = checked.and(self.moves.follow(&self.image, &image, &delta));
        for broker in delta.brokers.iter().filter_map(|node| image.broker(*node)) {
            let is_ready = broker.fenced || self.listening.contains(&broker.epoch);
            let detail =
                || format!("node {} was unfenced before it started listening for clients", broker.node);
            let listens = ensure(is_ready, "unfenced-listens", detail);
            checked = checked.and(listens);
        }
        for changed in &delta.changed {
            for index in &changed.partitions {
                let id = PartitionId::new(changed.topic.id, *index);
                let acks = self.leader_acks.entry(id).or_default();
                acks.assign(changed.topic.partition(*index).cloned(), &image, self.quorum.current());
                let partition = self.partitions.entry(id).or_default();
                let assigned = partition.assign(changed.topic.partition(*index).cloned(), &image);
                let moved = self.follow_move(&image, id);
                let name = format_args!("{}-{}", changed.topic.name, index.0);
                let followed = assigned.and(moved).map_err(|finding| with_subject(name, finding));
                checked = checked.and(followed);
            }
        }
        for topic in &delta.deleted {
            for (_, partition) in self.partitions.range_mut(PartitionId::all_of(topic.id)) {
                let _ = partition.assign(None, &image);
            }
        }
        self.image = image;
        checked
    }

    /// Compares a partition in the next image with its former state.
    fn follow_move(&mut self, image: &Image, id: PartitionId) -> Checked {
        let Some(former) = self.image.partition(id) else { return Ok(()) };
        let Some(next) = image.partition(id) else { return Ok(()) };
        for node in former.replicas.iter().filter(|node| !next.replicas.contains(node)) {
            self.restarts.note_removal(*node, id, next.partition_epoch);
        }

        let min_isr = self.image.min_insync_replicas_of(id.topic).min(image.min_insync_replicas_of(id.topic));
        moves::check(former, next, min_isr)
    }
}

/// The finding with the name of its partition or topic.
pub fn with_subject(subject: impl std::fmt::Display, finding: Finding) -> Finding {
    Finding { detail: format!("{subject}: {}", finding.detail), ..finding }
}

/// Returns until when the former leader may commit after an unclean election. It continues until it learns of its successor.
fn former_leader_stops_at(fault_log: &FaultLog, now: Duration) -> Duration {
    if fault_log.unclean != Unclean::BySetting {
        return now;
    }
    let isolations = fault_log.periods.iter().filter(|period| !period.fault.isolated().is_empty());
    isolations.map(|isolation| *isolation.span.end() + HEARD_WITHIN).fold(now, Duration::max)
}

/// Whether a node may have missed what others did in this time, although it has heard from them.
fn is_delayed(fault_log: &FaultLog, since: Duration, until: Duration) -> bool {
    fault_log.was_active(&[Pause, PeerSlow, PeerLoss, PeerThrottle], since, until)
}
