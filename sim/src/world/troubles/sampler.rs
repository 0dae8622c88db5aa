//! Takes one sample of the troubles: the delay that faults, random events and changes of the metadata add to each subject.
//! The delays of nodes are then passed on to the metadata and the partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use norn_clients::check::{Subject, OUTAGE};
use norn_core::metadata::{Departure, Image, Partition};
use norn_env::clock;
use norn_env::sim::{probes, NetCtl};
use norn_protocol::types::NodeId;

use super::INTERVAL;
use crate::faults::effect::{self, DELAYED_STEPS};
use crate::faults::fail_points::NO_HIGH_WATERMARK;
use crate::faults::injector::FaultLog;
use crate::faults::{operator, Fault};
use crate::tape::Tape;
use crate::world::recovery::COORDINATOR_GIVES_UP;
use crate::world::{stability, tier, BrokerHost};

/// A moment is judged if no error is excused, and a response may take less than this.
const JUDGED_LIMIT_MAX: Duration = Duration::from_secs(2);
/// The longest pause before a node dials another one again.
const REDIALS_WITHIN: Duration = Duration::from_millis(500);
/// How long a dead node may hold up its partitions in a cluster without other trouble, beyond the time in which it is noticed.
const REPLACED_WITHIN: Duration = Duration::from_secs(2);
const SLOW_OPEN: &str = "a log is slow to open";

/// A `buggify!` point that sleeps.
struct Sleep {
    name: &'static str,
    ms: u64,
    /// Whether the point delays only changes of the metadata and transactions.
    is_of_metadata: bool,
}

const SLEEPS: [Sleep; 5] = [
    Sleep { name: "a change is slow to be proposed", ms: 1_000, is_of_metadata: true },
    Sleep { name: "the answer to a marker is lost", ms: 500, is_of_metadata: true },
    Sleep { name: SLOW_OPEN, ms: 500, is_of_metadata: false },
    Sleep { name: "replies are slow to leave", ms: 200, is_of_metadata: false },
    Sleep { name: "a write is slow to be told of", ms: 20, is_of_metadata: false },
];

/// What each subject adds to a request in one interval.
#[derive(Default)]
struct Sample(BTreeMap<Subject, Duration>);

impl Sample {
    fn add(&mut self, subject: Subject, delay: Duration) {
        if !delay.is_zero() {
            let sum = self.0.entry(subject).or_default();
            *sum = sum.saturating_add(delay);
        }
    }

    fn delay(&self, subject: &Subject) -> Duration {
        self.0.get(subject).copied().unwrap_or_default()
    }

    fn node_delay(&self, node: NodeId) -> Duration {
        self.delay(&Subject::Node(host_index(node)))
    }
}

fn host_index(node: NodeId) -> usize {
    node.0 as usize - 1
}

/// The last outage of a subject.
struct Outage {
    struck_at: Duration,
    /// When the subject has recovered at the latest, once that is known.
    ends_by: Option<Duration>,
}

/// Takes the samples, and remembers what lasts from one to the next.
pub(super) struct Sampler {
    tape: Tape,
    hosts: Arc<Vec<BrokerHost>>,
    latency: Duration,
    /// The metadata at the last sample.
    image: Arc<Image>,
    outages: BTreeMap<Subject, Outage>,
    /// The count of each kind of random event, and when it last rose.
    counts: BTreeMap<String, (u64, Duration)>,
    /// The node that is down, if no other has trouble.
    only_down: Option<usize>,
    /// Since when no node but `only_down` has had trouble.
    calm_since: Duration,
}

impl Sampler {
    pub(super) fn new(tape: Tape, hosts: Arc<Vec<BrokerHost>>) -> Self {
        Self {
            latency: tape.world.latency_max(),
            tape,
            hosts,
            image: Arc::default(),
            outages: BTreeMap::new(),
            counts: BTreeMap::new(),
            only_down: None,
            calm_since: Duration::ZERO,
        }
    }

    /// Records the troubles of the interval from `before` to `now`.
    pub(super) fn sample(&mut self, log: &mut FaultLog, before: Duration, now: Duration) {
        let image = log.newest.image();
        let mut sample = Sample::default();
        self.add_faults(&mut sample, log, &image, before, now);
        self.add_processes(&mut sample, log, &image, before);
        self.add_random_events(&mut sample, &image, before, now);

        let local = sample.0.iter().filter(|(subject, _)| **subject != Subject::Cluster);
        let longest = local.map(|(_, delay)| *delay).max().unwrap_or_default();
        let step = self.latency.saturating_add(longest / DELAYED_STEPS);
        log.troubles.is_rough |= !stability::has_time(&self.hosts, step);

        self.add_changes(&mut sample, log, &image, now);
        self.add_aftermath(&mut sample, log, now);
        log.troubles.is_calm =
            !sample.0.iter().any(|(subject, delay)| matches!(subject, Subject::Node(_)) && *delay == OUTAGE);
        self.spread(&mut sample, log, &image, now);

        let in_chaos = self.tape.world.phases.chaos().contains(&(before.as_millis() as u64));
        for topic in image.topics() {
            for (index, partition) in topic.partitions() {
                let delay = sample.delay(&Subject::Partition(topic.name.to_string(), index.0));
                sample.add(Subject::Partition(topic.id.to_string(), index.0), delay);
                if in_chaos {
                    let limit = self.response_limit(&sample, log, partition, delay);
                    log.troubles.samples += 1;
                    log.troubles.judged_samples += u64::from(limit < JUDGED_LIMIT_MAX);
                }
            }
        }

        for (subject, delay) in sample.0 {
            log.troubles.note(subject, before, now, delay);
        }
        self.image = image;
    }

    /// How long a response may take for a partition with this `delay` of its own.
    fn response_limit(
        &self,
        sample: &Sample,
        log: &FaultLog,
        partition: &Partition,
        delay: Duration,
    ) -> Duration {
        let leader_link = sample.delay(&Subject::Link(partition.leader.map(host_index), None));
        let all_links = sample.delay(&Subject::Link(None, None));
        // An outage excuses nothing once the cluster has recovered.
        let is_outage_felt = log.aftermath.is_recovering || !log.corrupted.is_empty();

        let mut limit = self.latency;
        for delay in [delay, leader_link.max(all_links)] {
            if delay != OUTAGE || is_outage_felt {
                limit = limit.saturating_add(delay);
            }
        }
        limit
    }

    fn add_faults(
        &mut self,
        sample: &mut Sample,
        log: &mut FaultLog,
        image: &Image,
        before: Duration,
        now: Duration,
    ) {
        let earliest = before.saturating_sub(effect::OUTLASTS_MAX);
        for period in log.periods.iter().filter(|period| period.meets(earliest, now)) {
            let delay = effect::delay(&period.fault, &self.tape.world, &self.hosts);
            // A fail point does nothing between its strikes.
            if let Fault::FailPoint { point, delay_ms, .. } = &period.fault {
                if point != NO_HIGH_WATERMARK {
                    let lasts = Duration::from_millis(*delay_ms);
                    let is_felt = self.track_event(point, probes::hits(point), lasts, before, now);
                    if !is_felt {
                        continue;
                    }
                }
            }

            let outlasts = effect::outlasts(&period.fault, &self.tape.world, delay);
            if period.meets(before.saturating_sub(outlasts), now) {
                log.troubles.is_rough |= operator::is_change(period.fault.kind());
                for subject in effect::subjects(&period.fault, image) {
                    sample.add(subject, delay);
                }
            }
        }
    }

    /// Adds an outage for each process that starts, ends, has failed or was fenced, whenever its fault struck.
    fn add_processes(&self, sample: &mut Sample, log: &FaultLog, image: &Image, before: Duration) {
        for host in self.hosts.iter() {
            let is_first_start = host.incarnation() == 1 && !host.served();
            if !log.troubles.is_rough && !is_first_start {
                continue;
            }

            let serves = self.is_healthy(host) && !host.is_stopping();
            let stays =
                image.is_alive(host.node()) && image.departure(host.node()) != Some(Departure::Stopping);
            let is_out = host.is_member() && !(serves && stays);
            let has_restarted = host.restarts().last().is_some_and(|at| *at >= before);
            if is_out || has_restarted {
                sample.add(Subject::Node(host.index), OUTAGE);
            }
        }
    }

    /// Whether the host runs, and reports no failure of its own. Nodes also report dead peers and a failing store.
    fn is_healthy(&self, host: &BrokerHost) -> bool {
        let Some(monitor) = host.monitor() else { return false };
        monitor.failures().iter().all(|failure| self.names_dead_node(failure) || tier::is_of_store(failure))
    }

    fn names_dead_node(&self, failure: &str) -> bool {
        let mut dead = self.hosts.iter().filter(|host| !host.is_running()).map(|host| host.node());
        dead.any(|node| {
            ["fenced", "unreachable"].iter().any(|state| failure.contains(&format!(" {node} is {state}")))
        })
    }

    /// Records the count of a kind of event. Returns whether such an event has happened in the interval, or lasts into it.
    fn track_event(
        &mut self,
        name: &str,
        count: u64,
        lasts: Duration,
        before: Duration,
        now: Duration,
    ) -> bool {
        let (known, rose_at) = self.counts.entry(name.to_owned()).or_default();
        if *known < count {
            *rose_at = now;
        }
        *known = count;
        count > 0 && *rose_at + lasts > before
    }

    fn add_random_events(&mut self, sample: &mut Sample, image: &Image, before: Duration, now: Duration) {
        for Sleep { name, ms, is_of_metadata } in SLEEPS {
            let sleep = Duration::from_millis(ms);
            if self.track_event(name, probes::hits(name), sleep, before, now) {
                let subject = if is_of_metadata { Subject::Cluster } else { Subject::Link(None, None) };
                sample.add(subject, sleep * DELAYED_STEPS);
                if name == SLOW_OPEN {
                    self.prolong_creations(sample, image);
                }
            }
        }

        let resets = NetCtl::current().stats().random_resets;
        if self.track_event("reset", resets, Duration::ZERO, before, now) {
            for node in 0..self.hosts.len() {
                sample.add(Subject::Node(node), OUTAGE);
            }
        }

        let resignations = probes::hits(COORDINATOR_GIVES_UP);
        if self.track_event(COORDINATOR_GIVES_UP, resignations, Duration::ZERO, before, now) {
            for topic in image.topics().filter(|topic| topic.is_internal()) {
                for subject in effect::partitions(topic) {
                    sample.add(subject, OUTAGE);
                }
            }
        }
    }

    /// Prolongs the outage of each new partition, which waits for the logs that its broker opens first.
    fn prolong_creations(&self, sample: &mut Sample, image: &Image) {
        for topic in image.topics() {
            for (index, _) in topic.partitions().filter(|(_, partition)| partition.leader_epoch.0 == 0) {
                let subject = Subject::Partition(topic.name.to_string(), index.0);
                if self.outages.contains_key(&subject) {
                    sample.add(subject, OUTAGE);
                }
            }
        }
    }

    /// Adds the elections and other changes since the last sample, and the partitions that cannot commit.
    fn add_changes(&self, sample: &mut Sample, log: &mut FaultLog, image: &Image, now: Duration) {
        let troubles = &mut log.troubles;
        let elections = std::mem::take(&mut troubles.elections);
        if elections > 0 && (troubles.is_rough || self.image.topic_count() == 0) {
            sample.add(Subject::Metadata, OUTAGE);
        }

        for gone in self.image.topics().filter(|topic| image.topic(topic.id).is_none()) {
            let by_id = gone.partitions().map(|(index, _)| Subject::Partition(gone.id.to_string(), index.0));
            for subject in effect::partitions(gone).chain(by_id) {
                let course = troubles.courses.entry(subject).or_default();
                course.leaders.push((now.saturating_sub(INTERVAL), None));
            }
        }

        let is_taken_over = tier::is_taken_over(&self.image, image);
        for topic in image.topics() {
            let before = self.image.topic(topic.id);
            let min_isr = image.min_insync_replicas_of(topic.id);
            for (index, next) in topic.partitions() {
                let former = before.and_then(|topic| topic.partition(index));
                let has_epoch = former.is_some_and(|former| former.leader_epoch == next.leader_epoch);
                if !has_epoch {
                    for name in [topic.name.to_string(), topic.id.to_string()] {
                        let course = troubles.courses.entry(Subject::Partition(name, index.0)).or_default();
                        // A leader hands over before the metadata tell of it.
                        course.leaders.push((now.saturating_sub(INTERVAL + self.latency), None));
                        course.leaders.push((now, next.leader.map(host_index)));
                    }
                }

                // A leader without the store hands over. It may have found the store again since.
                let has_lacked_store =
                    |leader| [&*self.image, image].iter().any(|seen| !seen.reaches_store(leader));
                let is_handed_over = topic.is_tiered()
                    && former.and_then(|former| former.leader).is_some_and(has_lacked_store);
                let is_preferred = next.leader == next.replicas.first().copied();
                let is_planned = former.is_none() || (!has_epoch && (is_preferred || is_handed_over));
                let is_stuck = next.leader.is_none() || next.isr.len() < min_isr.min(next.replicas.len());

                // After a recovery, only the store knows which offsets are taken.
                let is_outdated = is_taken_over || topic.tier(index).is_some_and(|tier| tier.is_outdated);
                let is_stuck = is_stuck || (is_outdated && topic.is_tiered());
                let is_steady = has_epoch && former.is_some_and(|former| has_only_grown(former, next));
                let is_disturbed = troubles.is_rough && (is_stuck || !is_steady);
                if is_planned || is_disturbed || log.store_waits.partitions.contains(&(topic.id, index)) {
                    sample.add(Subject::Partition(topic.name.to_string(), index.0), OUTAGE);
                }
            }
        }
    }

    /// Lets each outage last until the network has drained and the brokers have had the time to react, or the cluster has recovered.
    fn add_aftermath(&mut self, sample: &mut Sample, log: &FaultLog, now: Duration) {
        let slowest = sample.0.values().copied().filter(|delay| *delay != OUTAGE).max().unwrap_or_default();
        for (subject, delay) in &sample.0 {
            if *delay == OUTAGE {
                self.outages.insert(subject.clone(), Outage { struck_at: now, ends_by: None });
            }
        }

        for (subject, outage) in &mut self.outages {
            if outage.struck_at < now && outage.ends_by.is_none() {
                outage.ends_by = reconnects_within(subject).map(|rest| now + rest + self.latency);
            }
            sample.add(subject.clone(), OUTAGE);
        }

        self.outages.retain(|_, outage| {
            let may_last = outage.ends_by.is_none_or(|end| now < end + slowest / DELAYED_STEPS);
            may_last && now < log.aftermath.recovered_from(outage.struck_at)
        });
    }

    /// Passes the troubles of nodes on to the metadata and the partitions.
    fn spread(&mut self, sample: &mut Sample, log: &FaultLog, image: &Image, now: Duration) {
        let hosts = self.hosts.clone();
        let members: Vec<_> = hosts.iter().filter(|host| host.is_member()).collect();
        let overdue = self.overdue(sample, log, &members, now);

        // Without a controller, leaders lose their sessions.
        let is_controlled = has_controller(sample, log, &members) || overdue.is_some();
        let common = if is_controlled || !log.troubles.is_rough { Duration::ZERO } else { OUTAGE };
        let slowest = |nodes: &mut dyn Iterator<Item = &NodeId>| {
            let awaited = nodes.filter(|node| Some(**node) != overdue);
            awaited.map(|node| sample.node_delay(*node)).fold(common, Duration::max)
        };

        let unfenced = image.registrations().filter(|registration| !registration.fenced);
        let unfenced: Vec<_> = unfenced.map(|registration| registration.node).collect();
        let mut spread = vec![(Subject::Metadata, slowest(&mut unfenced.iter()))];
        for topic in image.topics() {
            for (index, partition) in topic.partitions() {
                let requested = log.troubles.requested.get(&(topic.id, index));
                let requested = requested.filter(|last| last.partition_epoch == partition.partition_epoch);
                let mut awaited =
                    partition.isr.iter().chain(requested.into_iter().flat_map(|last| &last.isr));
                // Corrupt records are met whenever they are read.
                let delay =
                    if log.has_flipped(&topic.name, index.0) { OUTAGE } else { slowest(&mut awaited) };
                spread.push((Subject::Partition(topic.name.to_string(), index.0), delay));
            }
        }

        for (subject, delay) in spread {
            sample.add(subject, delay);
        }
    }

    /// The node that has been down for longer than a healthy cluster needs to do without it.
    fn overdue(
        &mut self,
        sample: &Sample,
        log: &FaultLog,
        members: &[&BrokerHost],
        now: Duration,
    ) -> Option<NodeId> {
        let troubled: Vec<_> =
            members.iter().filter(|host| !sample.node_delay(host.node()).is_zero()).collect();
        match troubled[..] {
            [host] if !host.is_running() && self.only_down.is_none_or(|down| down == host.index) => {
                self.only_down = Some(host.index);
            }
            _ => {
                self.only_down = None;
                self.calm_since = if troubled.is_empty() { now } else { Duration::MAX };
            }
        }

        let host = &self.hosts[self.only_down?];
        let voters = log.newest.voters();
        let can_spare = voters.len() > 2 || !voters.contains(&host.node());
        let delays = 2 * self.latency + sample.delay(&Subject::Cluster);
        let limit = host.silence_timeout() + REPLACED_WITHIN + delays;
        let is_overdue = can_spare && now.saturating_sub(self.calm_since) > limit;
        is_overdue.then(|| host.node())
    }
}

/// Whether each change between two states of one leader epoch has added a replica to the ISR.
fn has_only_grown(former: &Partition, next: &Partition) -> bool {
    let changes = (next.partition_epoch.0 - former.partition_epoch.0) as isize;
    let growth = next.isr.len() as isize - former.isr.len() as isize;
    changes <= growth
}

/// How long the subject's connections need after an outage. `None` while it is unknown when the network drains.
fn reconnects_within(subject: &Subject) -> Option<Duration> {
    if !matches!(subject, Subject::Node(_) | Subject::Link(..)) {
        return Some(Duration::ZERO);
    }
    let drained_by = NetCtl::current().drained_by()?;
    Some(drained_by.saturating_duration_since(clock::now()) + REDIALS_WITHIN)
}

/// Whether a controller and a majority of the voters have no outage.
fn has_controller(sample: &Sample, log: &FaultLog, members: &[&BrokerHost]) -> bool {
    let is_up = |node: NodeId| sample.node_delay(node) != OUTAGE;
    let voters = log.newest.voters();
    let voters_up = voters.iter().filter(|voter| is_up(**voter)).count();
    let decides = |host: &&BrokerHost| {
        host.monitor().is_some_and(|monitor| monitor.is_controller()) && is_up(host.node())
    };
    2 * voters_up > voters.len() && members.iter().any(decides)
}
