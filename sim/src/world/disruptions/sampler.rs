//! Samples the cluster: narrows the open grace periods to the affected parts, and propagates the disruptions of nodes to the
//! metadata and the partitions.
//!
//! `stable`: outside the grace periods, there is no unplanned change of a leader, an ISR or the controller, no node is fenced,
//! and the cluster is fully healthy. Within them, only the nodes that a fault concerns lose their roles.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use norn_clients::check::OUTAGE;
use norn_clients::workload::txn_plan;
use norn_core::metadata::Departure;
use norn_env::clock;
use norn_env::sim::NetCtl;
use norn_protocol::types::{NodeId, PartitionId};

use super::State;
use super::causes::{Causes, Permits};
use super::changes::{Change, Changes, host_index};
use super::delay_histories::Sample;
use super::flips::Flips;
use crate::faults::effect::{DELAYED_STEPS, Effect, Part, REDIALS_WITHIN, Severity};
use crate::report::Finding;
use crate::tape::Tape;
use crate::world::recovery::{self, Watcher};
use crate::world::tier::waits::Waits;
use crate::world::{BrokerHost, FaultLog, stability};

/// A moment counts as strictly checked (`checked`) if no error is tolerated, and the response time limit is below this value.
const STRICT_LIMIT_MAX: Duration = Duration::from_secs(2);
/// How long a dead node may block its partitions in an otherwise undisturbed cluster, beyond the time needed to detect it.
const REPLACED_WITHIN: Duration = Duration::from_secs(2);
/// The assumed time for a link to drain while another link is cut, when the network cannot report it.
const DRAINS_WITHIN: Duration = Duration::from_secs(5);

/// The last outage of a part.
struct Outage {
    /// The start of the last interval in which a fault affected the part.
    injected_at: Duration,
    /// When the part has recovered at the latest, once that is known.
    ends_by: Option<Duration>,
}

/// Takes the samples, and remembers what lasts from one to the next.
pub(super) struct Sampler {
    hosts: Arc<Vec<BrokerHost>>,
    latency: Duration,
    chaos_ms: Range<u64>,
    has_idle_partitions: bool,
    may_stall: bool,
    /// The topics whose clients expect no errors, beside the internal ones.
    planned_topics: BTreeSet<String>,
    causes: Causes,
    changes: Changes,
    flips: Flips,
    watcher: Watcher,
    /// `None` in a world without a store.
    store_waits: Option<Waits>,
    outages: BTreeMap<Part, Outage>,
    /// The node that is down, if no other node is disrupted.
    only_down: Option<usize>,
    /// The time since which no node other than `only_down` has been disrupted.
    quiet_since: Duration,
    /// The first finding of each kind; `None` once it is reported.
    findings: BTreeMap<&'static str, Option<String>>,
}

impl Sampler {
    pub(super) fn new(tape: &Tape, hosts: Arc<Vec<BrokerHost>>, state: &mut State) -> Self {
        state.host_count = hosts.len();
        let latency = tape.world.latency_max();
        let topics = tape.clients.topics.iter().map(|topic| topic.name.clone());
        Self {
            latency,
            chaos_ms: tape.world.phases.chaos(),
            has_idle_partitions: tape.clients.idle_partitions > 0,
            may_stall: stability::may_stall(&hosts, latency),
            planned_topics: topics.chain(txn_plan::TOPICS.map(str::to_owned)).collect(),
            causes: Causes::new(tape, hosts.clone(), state),
            changes: Changes::new(&hosts, latency),
            flips: Flips::default(),
            watcher: Watcher::new(hosts.clone()),
            store_waits: Waits::new(tape, &hosts),
            outages: BTreeMap::new(),
            only_down: None,
            quiet_since: Duration::ZERO,
            findings: BTreeMap::new(),
            hosts,
        }
    }

    /// Records the disruptions in the interval from `before` to `now`.
    pub(super) fn sample(&mut self, log: &mut FaultLog, before: Duration, now: Duration) {
        if let Some(waits) = &mut self.store_waits {
            waits.look(&self.hosts, log, before, now);
        }
        let disruptions = log.disruptions.clone();
        let state = &mut *disruptions.0.lock();
        state.known_until = now;
        if state.stopped_at.is_some() {
            return;
        }
        if state.source.is_none() {
            state.source = log.source.as_ref().map(|source| source.lock().disruptions.clone());
        }

        let mut sample = self.causes.sample(state, log, before, now);
        let mut permits = self.causes.permits(state, log);
        let repaired = self.flips.look(log, &self.changes.image, permits.recovery, self.latency, now);
        let is_in_window = permits.changes || !repaired.is_empty() || !log.store_waits.partitions.is_empty();
        permits.changes |= self.is_slow();

        for change in self.changes.take(state) {
            if matches!(change, Change::TakenOver(_)) {
                // The leaders may have read the store before the next sample.
                log.store_waits.spans.push(before..=now);
            }
            self.add_change(&mut sample, state, log, change, &permits, &repaired);
        }
        self.add_partitions(&mut sample, state, log, &permits, &repaired);
        self.add_nodes(&mut sample, &permits);

        // The changes may have opened grace periods.
        log.aftermath.is_recovering = self.causes.permits(state, log).is_disruptive;
        self.watcher.look(log, self.causes.last_end);
        self.add_aftermath(&mut sample, log, before, now);
        state.is_quiet = self.hosts.iter().all(|host| sample.delay(Part::Node(host.index)) != OUTAGE);
        self.spread(&mut sample, log, &permits, now);

        if self.chaos_ms.contains(&(before.as_millis() as u64)) {
            self.measure(&sample, state);
        }
        state.delay_histories.note(&sample, before, now);
        self.check(state, log, is_in_window, now);
    }

    /// Whether disks and network alone may make a node of a cluster seem slow or dead.
    fn is_slow(&self) -> bool {
        self.has_idle_partitions || self.causes.may_time_out(self.latency)
    }

    /// Whether a cause can force this change: it concerns a blamed node or half of the voters, or has corrupted the partition.
    fn is_explained(&self, part: Part, blamed: &[NodeId], permits: &Permits, log: &FaultLog) -> bool {
        let is_suspect = |node: &NodeId| permits.suspects.contains(&host_index(*node));
        let voters = log.newest.voters();
        let lacks_majority = 2 * voters.iter().filter(|voter| is_suspect(voter)).count() >= voters.len();
        let is_corrupt = matches!(part, Part::Partition(id) if self.flips.is_injected(id));
        permits.changes && (self.is_slow() || lacks_majority || is_corrupt || blamed.iter().any(is_suspect))
    }

    fn add_change(
        &mut self,
        sample: &mut Sample,
        state: &mut State,
        log: &FaultLog,
        change: Change,
        permits: &Permits,
        repaired: &BTreeSet<PartitionId>,
    ) {
        let upset = Effect::outage(vec![], Severity::Errors);
        match change {
            Change::Created(id) => {
                sample.add(Part::Partition(id), OUTAGE);
                let name = &state.names[&id.topic];
                if name.starts_with("__") || self.planned_topics.contains(name) {
                    self.causes.note(state, "a new topic", Effect::outage(vec![], Severity::AtFirst));
                }
            }
            Change::Deleted(id) => sample.add(Part::Partition(id), OUTAGE),
            Change::IdleCreated => {
                self.causes.note(state, "new idle topics", Effect::rough(Severity::Delays))
            }
            Change::FirstElection => sample.add(Part::Metadata, OUTAGE),
            Change::Planned(id) | Change::TakenOver(id) => {
                sample.add(Part::Partition(id), OUTAGE);
                self.causes.note(state, "a planned change", upset);
            }
            Change::Minor if permits.changes => {
                self.causes.note(state, "a recovery", Effect::outage(vec![], Severity::AtFirst))
            }
            Change::Minor => {}
            Change::Forced { part, blamed, kind, detail } => {
                let is_repaired = matches!(part, Part::Partition(id) if repaired.contains(&id));
                if is_repaired || self.is_explained(part, &blamed, permits, log) {
                    sample.add(part, OUTAGE);
                    self.causes.note(state, "a change after a fault", upset);
                } else {
                    let suspects: Vec<_> = permits.suspects.iter().map(|host| host + 1).collect();
                    let detail = format!("{detail}, while faults concern only the nodes {suspects:?}");
                    self.findings.entry(kind).or_insert(Some(detail));
                }
            }
        }
    }

    /// Adds the partitions that have a legitimate reason to be unable to commit, or to lack replicas.
    fn add_partitions(
        &mut self,
        sample: &mut Sample,
        state: &mut State,
        log: &FaultLog,
        permits: &Permits,
        repaired: &BTreeSet<PartitionId>,
    ) {
        for id in repaired.iter().chain(&log.store_waits.partitions) {
            sample.add(Part::Partition(*id), OUTAGE);
        }

        let mut meets_corruption = !repaired.is_empty();
        for (id, followed) in &self.changes.partitions {
            let part = Part::Partition(*id);
            let partition = &followed.state;
            // A new partition waits for the logs that its broker opens first.
            if self.causes.opens_slowly && partition.leader_epoch.0 == 0 && self.outages.contains_key(&part) {
                sample.add(part, OUTAGE);
            }

            let lacks_replicas = partition.original().iter().any(|node| !partition.isr.contains(node));
            if !followed.is_stuck && !lacks_replicas {
                continue;
            }
            // A follower waits forever for corrupt records whose last valid copy a later fault has destroyed.
            let is_corrupt = self.flips.is_injected(*id);
            if permits.changes || is_corrupt {
                sample.add(if followed.is_stuck { part } else { Part::Replicas(*id) }, OUTAGE);
                meets_corruption |= is_corrupt && followed.is_stuck;
            }
        }
        if meets_corruption {
            self.causes.note(state, "corrupt records", Effect::outage(vec![], Severity::Errors));
        }
    }

    /// Adds the nodes that are still recovering within a grace period.
    fn add_nodes(&self, sample: &mut Sample, permits: &Permits) {
        if !permits.changes {
            return;
        }

        let image = &self.changes.image;
        let members = || self.hosts.iter().filter(|host| host.is_member());
        // Healthy nodes report their dead peers too.
        let all_run = members().all(BrokerHost::is_running);
        for host in members() {
            let stays =
                image.is_alive(host.node()) && image.departure(host.node()) != Some(Departure::Stopping);
            let was_affected = self.may_stall || permits.affected.contains(&host.index);
            let may_be_ill = host.met_failing_disk() || (was_affected && (all_run || host.met_full_disk()));
            let serves = host.monitor().is_some_and(|monitor| {
                let is_ill = may_be_ill && recovery::own_failure(&monitor).is_some();
                monitor.readiness().is_ok() && !is_ill
            });
            // Thousands of partitions that open or change their leaders keep all nodes busy.
            let is_busy = self.has_idle_partitions && permits.recovery;
            if !serves || !stays || host.is_stopping() || is_busy {
                sample.add(Part::Node(host.index), OUTAGE);
            }
        }
    }

    /// Lets each outage last until the network has drained and the brokers have had the time to react. For clients it ends earlier
    /// if the cluster has recovered.
    fn add_aftermath(&mut self, sample: &mut Sample, log: &FaultLog, before: Duration, now: Duration) {
        let slowest = sample.0.values().copied().filter(|delay| *delay != OUTAGE).max().unwrap_or_default();
        for (part, _) in sample.0.iter().filter(|(_, delay)| **delay == OUTAGE) {
            self.outages.insert(*part, Outage { injected_at: before, ends_by: None });
            if let Part::Node(host) = part {
                self.outages.insert(Part::Background(*host), Outage { injected_at: before, ends_by: None });
            }
        }

        for (part, outage) in &mut self.outages {
            if outage.injected_at < before && outage.ends_by.is_none() {
                let rest = reconnects_within(*part, now - outage.injected_at, &self.hosts);
                outage.ends_by = rest.map(|rest| now + rest + self.latency);
            }
            sample.add(*part, OUTAGE);
        }

        self.outages.retain(|part, outage| {
            let may_last = outage.ends_by.is_none_or(|end| now < end + slowest / DELAYED_STEPS);
            let ends_early =
                matches!(part, Part::Node(_) | Part::Link(..) | Part::Partition(_) | Part::Metadata);
            may_last && (!ends_early || now < log.aftermath.recovered_from(outage.injected_at))
        });
    }

    /// Propagates the disruptions of nodes to the metadata and the partitions.
    fn spread(&mut self, sample: &mut Sample, log: &FaultLog, permits: &Permits, now: Duration) {
        let overdue = self.overdue(sample, log, now);
        // Without a controller, leaders lose their sessions.
        let is_controlled = !permits.changes || overdue.is_some() || self.has_controller(sample, log);
        let common = if is_controlled { Duration::ZERO } else { OUTAGE };
        let is_of_node = |part: &Part| matches!(part, Part::Node(_) | Part::Background(_) | Part::Peers(..));
        if !is_controlled || sample.0.keys().any(is_of_node) {
            self.spread_nodes(sample, common, overdue);
        }

        // Any request may wait for a log.
        let of_logs = sample.delay(Part::Logs);
        sample.add(Part::Link(None, None), of_logs);
        let longest = sample.0.values().copied().max().unwrap_or_default();
        sample.add(Part::Anything, if permits.recovery { OUTAGE } else { longest });

        let inner = sample
            .0
            .iter()
            .filter(|(part, _)| !matches!(part, Part::Link(..) | Part::Source | Part::Anything));
        let longest = inner.map(|(_, delay)| *delay).max().unwrap_or_default();
        sample.add(Part::Cluster, if permits.recovery { OUTAGE } else { longest });
    }

    fn spread_nodes(&self, sample: &mut Sample, common: Duration, overdue: Option<NodeId>) {
        let mut for_clients = vec![Duration::ZERO; self.hosts.len()];
        let mut for_replicas = for_clients.clone();
        for (part, delay) in &sample.0 {
            let raise = |delays: &mut [Duration], host: usize| {
                if let Some(known) = delays.get_mut(host) {
                    *known = (*delay).max(*known);
                }
            };
            match *part {
                Part::Node(host) if overdue != Some(BrokerHost::node_of(host)) => {
                    raise(&mut for_clients, host);
                    raise(&mut for_replicas, host);
                }
                Part::Node(host) | Part::Background(host) => raise(&mut for_replicas, host),
                Part::Peers(one, other) => {
                    raise(&mut for_replicas, one);
                    raise(&mut for_replicas, other);
                }
                _ => {}
            }
        }

        let unfenced = self.changes.image.registrations().filter(|registration| !registration.fenced);
        let of_metadata = slowest(&for_clients, unfenced.map(|registration| &registration.node));
        sample.add(Part::Metadata, common.max(of_metadata));

        let inbox = self.changes.inbox.lock();
        for (id, followed) in &self.changes.partitions {
            let partition = &followed.state;
            let requested =
                inbox.requested.get(id).filter(|last| last.partition_epoch == partition.partition_epoch);
            let awaited = partition.isr.iter().chain(requested.into_iter().flat_map(|last| &last.isr));
            let delay = common.max(slowest(&for_clients, awaited));
            sample.add(Part::Partition(*id), delay);

            let of_replicas = slowest(&for_replicas, partition.replicas.iter());
            if of_replicas > delay {
                sample.add(Part::Replicas(*id), of_replicas);
            }
        }
    }

    /// Returns the node that has been down for longer than a healthy cluster needs to fail over.
    fn overdue(&mut self, sample: &Sample, log: &FaultLog, now: Duration) -> Option<NodeId> {
        let is_disrupted =
            |host: &&BrokerHost| !sample.delay(Part::Node(host.index)).is_zero() && host.is_member();
        let disrupted: Vec<_> = self.hosts.iter().filter(is_disrupted).collect();
        match disrupted[..] {
            [host] if !host.is_running() && self.only_down.is_none_or(|down| down == host.index) => {
                self.only_down = Some(host.index);
            }
            _ => {
                self.only_down = None;
                self.quiet_since = if disrupted.is_empty() { now } else { Duration::MAX };
            }
        }

        let host = &self.hosts[self.only_down?];
        let voters = log.newest.voters();
        let can_spare = voters.len() > 2 || !voters.contains(&host.node());
        let delays = 2 * self.latency + sample.delay(Part::Proposals);
        let limit = host.silence_timeout() + REPLACED_WITHIN + delays;
        let is_overdue = can_spare && now.saturating_sub(self.quiet_since) > limit;
        is_overdue.then(|| host.node())
    }

    /// Whether a controller and a majority of the voters have no outage.
    fn has_controller(&self, sample: &Sample, log: &FaultLog) -> bool {
        let is_up = |node: NodeId| sample.delay(Part::Node(host_index(node))) != OUTAGE;
        let voters = log.newest.voters();
        let voters_up = voters.iter().filter(|voter| is_up(**voter)).count();
        let decides = |host: &BrokerHost| host.is_member() && is_up(host.node()) && host.is_controller();
        2 * voters_up > voters.len() && self.hosts.iter().any(decides)
    }

    /// Counts the partitions whose requests are checked strictly in this sample.
    fn measure(&self, sample: &Sample, state: &mut State) {
        let all_links = sample.delay(Part::Link(None, None));
        for (id, followed) in &self.changes.partitions {
            let links = all_links.max(sample.delay(Part::Link(followed.state.leader.map(host_index), None)));
            let limit = self.latency.saturating_add(links).saturating_add(sample.delay(Part::Partition(*id)));
            state.samples += 1;
            state.strict_samples += u64::from(limit < STRICT_LIMIT_MAX);
        }
    }

    /// Checks that the cluster is fully healthy outside the grace periods, and reports the new findings.
    fn check(&mut self, state: &mut State, log: &mut FaultLog, is_in_window: bool, now: Duration) {
        // A slow world needs no fault to lose a replica, and has as long to recover as after one.
        state.grace = if self.is_slow() { self.causes.limit } else { 2 * self.latency };
        if let Some((kind, detail)) = self.watcher.lasting_flaw(log, is_in_window, state.grace, now) {
            self.findings.entry(kind).or_insert(Some(detail));
        }

        for (kind, detail) in &mut self.findings {
            let Some(detail) = detail.take() else { continue };
            let rough = state.windows.iter().filter(|window| window.effect.is_rough);
            let last = rough
                .max_by_key(|window| window.closes_at(&log.aftermath))
                .expect("cluster startup counts as a disruptive period");
            let [at, closed] = [now, last.closes_at(&log.aftermath)].map(|time| time.as_secs_f64());
            let detail = format!(
                "{kind} without a fault at {at:.3} s: {detail}; the last grace period, for {last}, ended \
                 at {closed:.3} s"
            );
            log.findings.push(Finding::new("stable", detail));
        }
    }
}

/// The longest of the hosts' delays among these nodes.
fn slowest<'a>(delays: &[Duration], nodes: impl Iterator<Item = &'a NodeId>) -> Duration {
    nodes.filter_map(|node| delays.get(host_index(*node))).copied().max().unwrap_or_default()
}

/// How long the part's connections need after an outage that ended some time `ago`. `None` while that is unknown.
fn reconnects_within(part: Part, ago: Duration, hosts: &[BrokerHost]) -> Option<Duration> {
    if !matches!(part, Part::Node(_) | Part::Background(_) | Part::Peers(..) | Part::Link(..) | Part::Source)
    {
        return Some(Duration::ZERO);
    }
    let net = NetCtl::current();
    let is_of_source = matches!(part, Part::Source) || hosts.iter().any(|host| host.spec.is_source());
    let drained_by = if is_of_source { net.drained_by() } else { net.drained_locally_by() };
    match drained_by {
        Some(drained_by) => Some(drained_by.saturating_duration_since(clock::now()) + REDIALS_WITHIN),
        None => (ago >= DRAINS_WITHIN).then_some(REDIALS_WITHIN),
    }
}
