//! Samples which nodes, links and partitions are slow or out. The checks excuse a request only for what it depends on.
//!
//! A fault strikes nodes or links. A node passes its trouble on to the partitions that it leads or is in sync for, and to the metadata
//! until it is fenced. So a cluster is judged while a node is down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use norn_broker::{Observation, ReplicaObservation};
use norn_clients::check::{Course, Subject, Troubles, OUTAGE};
use norn_core::metadata::{Departure, Image, Partition, PartitionEpoch, Topic};
use norn_env::clock;
use norn_env::sim::{node, probes, world, NetCtl};
use norn_env::sync::Mutex;
use norn_protocol::types::{NodeId, PartitionId};

use super::recovery::COORDINATOR_GIVES_UP;
use super::{stability, tier, BrokerHost};
use crate::faults::effect::{self, DELAYED_STEPS};
use crate::faults::fail_points::NO_HIGH_WATERMARK;
use crate::faults::injector::FaultLog;
use crate::faults::{operator, Fault};
use crate::report::Finding;
use crate::tape::Tape;

const INTERVAL: Duration = Duration::from_millis(100);
/// A moment is judged if no error is excused, and a response may take less than this.
const JUDGED_LIMIT_MAX: Duration = Duration::from_secs(2);
/// The longest pause before a node dials another one again.
const REDIALS_WITHIN: Duration = Duration::from_millis(500);
/// How long a dead node may hold up its partitions in a cluster without other trouble, beyond the time in which it is noticed.
const REPLACED_WITHIN: Duration = Duration::from_secs(2);
/// A call with less time may reach its deadline in a healthy cluster.
const CALL_TIMEOUT_MIN: Duration = Duration::from_secs(2);
const SLOW_OPEN: &str = "a log is slow to open";
/// The `buggify!` points that sleep, in milliseconds, and whether they delay only changes of the metadata and transactions.
const SLEEPS: [(&str, u64, bool); 5] = [
    ("a change is slow to be proposed", 1_000, true),
    ("the answer to a marker is lost", 500, true),
    (SLOW_OPEN, 500, false),
    ("replies are slow to leave", 200, false),
    ("a write is slow to be told of", 20, false),
];

/// What is known of the troubles so far.
#[derive(Clone, Debug, Default)]
pub struct TroubleLog {
    courses: BTreeMap<Subject, Course>,
    /// The samples of partitions during the faults, and those of them that were judged.
    samples: (u64, u64),
    /// Whether anything has happened that may reach a timeout of the brokers. Until then, an election excuses nothing.
    is_rough: bool,
    /// Whether no node had trouble in the last sample.
    pub is_calm: bool,
    /// The controller elections since the last sample.
    elections: u32,
    /// The ISR that each leader has asked for last, unless it was rejected. While that partition epoch lasts, the leader must also
    /// wait for these replicas (KIP-497).
    requested: BTreeMap<PartitionId, IsrRequest>,
}

#[derive(Clone, Debug)]
struct IsrRequest {
    /// The simulated node and the request's number, since each replica numbers its own requests.
    id: (u64, u64),
    partition_epoch: PartitionEpoch,
    isr: Vec<NodeId>,
}

impl TroubleLog {
    pub fn judged_percent(&self) -> u64 {
        100 * self.samples.1 / self.samples.0.max(1)
    }

    /// `None` in a world with thousands of partitions, which is too slow to sample and to judge.
    pub fn for_checks(&self, image: &Image) -> Option<Troubles> {
        let offsets_partitions =
            image.topic_by_name("__consumer_offsets").map_or(1, |it| it.partition_count());
        let courses: Vec<_> = self.courses.clone().into_iter().collect();
        (!courses.is_empty()).then_some(Troubles { courses, offsets_partitions })
    }

    fn note(&mut self, subject: Subject, (before, now): (Duration, Duration), delay: Duration) {
        let delays = &mut self.courses.entry(subject).or_default().delays;
        match delays.last_mut() {
            Some((span, last)) if *span.end() == before && *last == delay => *span = *span.start()..=now,
            _ => delays.push((before..=now, delay)),
        }
    }
}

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

    fn of(&self, subject: &Subject) -> Duration {
        self.0.get(subject).copied().unwrap_or_default()
    }

    fn of_node(&self, node: NodeId) -> Duration {
        self.of(&Subject::Node(node.0 as usize - 1))
    }
}

pub struct Sampler {
    tape: Tape,
    hosts: Arc<Vec<BrokerHost>>,
    latency: Duration,
    /// The metadata at the last sample.
    image: Arc<Image>,
    /// When each subject was last struck by an outage, and when it has recovered at the latest, once that is known.
    outages: BTreeMap<Subject, (Duration, Option<Duration>)>,
    /// The count of each kind of random event, and when it last rose.
    counts: BTreeMap<String, (u64, Duration)>,
    /// Since when no node has had trouble, or only this one, which is down.
    alone: (Duration, Option<usize>),
}

/// Samples until the task is dropped.
pub async fn run(tape: Tape, hosts: Arc<Vec<BrokerHost>>, fault_log: Arc<Mutex<FaultLog>>) {
    if tape.clients.idle_partitions > 0 || tape.clients.clients.is_empty() {
        return;
    }

    let latency = tape.world.latency_max();
    let shared = fault_log.clone();
    super::observe(&hosts, move |value| match value.downcast_ref() {
        Some(Observation::ControllerElected { .. }) => shared.lock().troubles.elections += 1,
        Some(Observation::Replica(
            log,
            ReplicaObservation::IsrRequested { request, partition_epoch, isr },
        )) => {
            let isr = isr.iter().map(|(node, _)| *node).collect();
            let request =
                IsrRequest { id: (node::current(), *request), partition_epoch: *partition_epoch, isr };
            let mut faults = shared.lock();
            faults.troubles.requested.insert(log.partition_id(), request);
        }
        Some(Observation::Replica(log, ReplicaObservation::IsrRejected { request })) => {
            let mut faults = shared.lock();
            let requested = &mut faults.troubles.requested;
            let partition = log.partition_id();
            if requested.get(&partition).is_some_and(|last| last.id == (node::current(), *request)) {
                requested.remove(&partition);
            }
        }
        Some(Observation::CallExpired { node, method, timeout }) if *timeout >= CALL_TIMEOUT_MIN => {
            let mut log = shared.lock();
            if !log.troubles.is_rough && log.healed.is_zero() {
                let detail = format!(
                    "node {node} has not answered {method} within {timeout:?}, and no fault was as long"
                );
                log.findings.push(Finding::new("latency", detail));
            }
        }
        _ => {}
    });

    let (image, outages, counts, alone) = Default::default();
    let mut sampler = Sampler { tape, hosts, latency, image, outages, counts, alone };
    loop {
        let before = world().elapsed();
        clock::sleep(INTERVAL).await;
        sampler.sample(&mut fault_log.lock(), (before, world().elapsed()));
    }
}

impl Sampler {
    fn sample(&mut self, log: &mut FaultLog, times @ (before, now): (Duration, Duration)) {
        let image = log.newest.image();
        let mut sample = Sample::default();
        self.add_faults(&mut sample, log, &image, times);
        self.add_random_events(&mut sample, &image, times);
        let longest = sample
            .0
            .iter()
            .filter(|(it, _)| **it != Subject::Cluster)
            .map(|(_, delay)| *delay)
            .max()
            .unwrap_or_default();
        log.troubles.is_rough |=
            !stability::has_time(&self.hosts, self.latency.saturating_add(longest / DELAYED_STEPS));
        self.add_changes(&mut sample, log, &image, now);
        self.add_aftermath(&mut sample, log, now);
        log.troubles.is_calm =
            !sample.0.iter().any(|(subject, delay)| matches!(subject, Subject::Node(_)) && *delay == OUTAGE);
        self.spread(&mut sample, log, &image, now);
        for topic in image.topics() {
            let in_chaos = self.tape.world.phases.chaos().contains(&(before.as_millis() as u64));
            for (index, partition) in topic.partitions() {
                let delay = sample.of(&Subject::Partition(topic.name.to_string(), index.0));
                sample.add(Subject::Partition(topic.id.to_string(), index.0), delay);
                let links = [partition.leader.map(|it| it.0 as usize - 1), None]
                    .map(|it| sample.of(&Subject::Link(it, None)));
                // An outage excuses nothing once the cluster has recovered.
                let is_felt = |delay: &Duration| {
                    *delay != OUTAGE || log.aftermath.is_recovering || !log.corrupted.is_empty()
                };
                let limit = [delay, links[0].max(links[1])]
                    .into_iter()
                    .filter(is_felt)
                    .fold(self.latency, Duration::saturating_add);
                log.troubles.samples.0 += u64::from(in_chaos);
                log.troubles.samples.1 += u64::from(in_chaos && limit < JUDGED_LIMIT_MAX);
            }
        }
        for (subject, delay) in sample.0 {
            log.troubles.note(subject, times, delay);
        }
        self.image = image;
    }

    fn add_faults(
        &mut self,
        sample: &mut Sample,
        log: &mut FaultLog,
        image: &Image,
        times @ (before, now): (Duration, Duration),
    ) {
        for period in
            log.periods.iter().filter(|period| period.meets(before.saturating_sub(effect::OUTLASTS_MAX), now))
        {
            let delay = effect::delay(&period.fault, &self.tape.world, &self.hosts);
            // A fail point does nothing between its strikes.
            if let Fault::FailPoint { point, delay_ms, .. } = &period.fault {
                if point != NO_HIGH_WATERMARK
                    && !self.is_felt(point, probes::hits(point), Duration::from_millis(*delay_ms), times)
                {
                    continue;
                }
            }
            if period
                .meets(before.saturating_sub(effect::outlasts(&period.fault, &self.tape.world, delay)), now)
            {
                log.troubles.is_rough |= operator::is_change(period.fault.kind());
                for subject in effect::subjects(&period.fault, image) {
                    sample.add(subject, delay);
                }
            }
        }
        // The others report a dead node too, which is no trouble of their own.
        let is_of_dead_node = |text: &String| {
            let mut dead = self.hosts.iter().filter(|host| !host.is_running()).map(|host| host.node());
            dead.any(|node| {
                ["fenced", "unreachable"].iter().any(|it| text.contains(&format!(" {node} is {it}")))
            })
        };
        // A process that starts, ends, has failed or was fenced has a fault's trouble, whenever that struck.
        for host in self
            .hosts
            .iter()
            .filter(|host| log.troubles.is_rough || (host.incarnation() == 1 && !host.served()))
        {
            let serves = host.monitor().is_some_and(|it| {
                it.failures().iter().all(|it| is_of_dead_node(it) || tier::is_of_store(it))
            }) && !host.is_stopping();
            let stays =
                image.is_alive(host.node()) && image.departure(host.node()) != Some(Departure::Stopping);
            if (host.is_member() && !(serves && stays)) || host.restarts().last() >= Some(&before) {
                sample.add(Subject::Node(host.index), OUTAGE);
            }
        }
    }

    /// Whether an event with this count has happened in the interval, or lasts into it.
    fn is_felt(
        &mut self,
        name: &str,
        count: u64,
        lasts: Duration,
        (before, now): (Duration, Duration),
    ) -> bool {
        let (known, at) = self.counts.entry(name.to_owned()).or_default();
        *at = if std::mem::replace(known, count) < count { now } else { *at };
        count > 0 && *at + lasts > before
    }

    fn add_random_events(&mut self, sample: &mut Sample, image: &Image, times: (Duration, Duration)) {
        for (name, ms, is_of_metadata) in SLEEPS {
            let sleep = Duration::from_millis(ms);
            if self.is_felt(name, probes::hits(name), sleep, times) {
                sample.add(
                    if is_of_metadata { Subject::Cluster } else { Subject::Link(None, None) },
                    sleep * DELAYED_STEPS,
                );
                // A new partition waits for the logs that its broker opens first.
                for topic in image.topics().filter(|_| name == SLOW_OPEN) {
                    let new = topic.partitions().filter(|(_, it)| it.leader_epoch.0 == 0);
                    let new = new.map(|(index, _)| Subject::Partition(topic.name.to_string(), index.0));
                    for it in new.filter(|it| self.outages.contains_key(it)) {
                        sample.add(it, OUTAGE);
                    }
                }
            }
        }
        if self.is_felt("reset", NetCtl::current().stats().random_resets, Duration::ZERO, times) {
            for node in 0..self.hosts.len() {
                sample.add(Subject::Node(node), OUTAGE);
            }
        }
        if self.is_felt(COORDINATOR_GIVES_UP, probes::hits(COORDINATOR_GIVES_UP), Duration::ZERO, times) {
            for it in
                image.topics().filter(|topic| topic.is_internal()).flat_map(|topic| effect::partitions(topic))
            {
                sample.add(it, OUTAGE);
            }
        }
    }

    /// Adds the elections and other changes since the last sample, and the partitions that cannot commit.
    fn add_changes(&self, sample: &mut Sample, log: &mut FaultLog, image: &Image, now: Duration) {
        let troubles = &mut log.troubles;
        if std::mem::take(&mut troubles.elections) > 0 && (troubles.is_rough || self.image.topic_count() == 0)
        {
            sample.add(Subject::Metadata, OUTAGE);
        }
        for gone in self.image.topics().filter(|topic| image.topic(topic.id).is_none()) {
            let by_id = gone.partitions().map(|(index, _)| Subject::Partition(gone.id.to_string(), index.0));
            for subject in effect::partitions(gone).chain(by_id) {
                troubles
                    .courses
                    .entry(subject)
                    .or_default()
                    .leaders
                    .push((now.saturating_sub(INTERVAL), None));
            }
        }
        for topic in image.topics() {
            let before = self.image.topic(topic.id);
            let min_isr = image.min_insync_replicas_of(topic.id);
            for (index, next) in topic.partitions() {
                let former = before.and_then(|it| it.partition(index));
                let has_epoch = former.is_some_and(|it| it.leader_epoch == next.leader_epoch);
                for name in [topic.name.to_string(), topic.id.to_string()].into_iter().filter(|_| !has_epoch)
                {
                    let leaders =
                        &mut troubles.courses.entry(Subject::Partition(name, index.0)).or_default().leaders;
                    // A leader hands over before the metadata tell of it.
                    leaders.extend([
                        (now.saturating_sub(INTERVAL + self.latency), None),
                        (now, next.leader.map(|it| it.0 as usize - 1)),
                    ]);
                }

                let has_only_grown = |it: &Arc<Partition>| {
                    has_epoch
                        && (next.partition_epoch.0 - it.partition_epoch.0) as isize
                            <= next.isr.len() as isize - it.isr.len() as isize
                };
                let is_planned =
                    former.is_none() || (!has_epoch && next.leader == next.replicas.first().copied());
                let is_stuck = next.leader.is_none() || next.isr.len() < min_isr.min(next.replicas.len());

                // After a recovery, only the store knows which offsets are taken.
                let is_stuck = is_stuck || topic.tier(index).is_some_and(|tier| tier.is_outdated);
                if is_planned || (troubles.is_rough && (is_stuck || !former.is_some_and(has_only_grown))) {
                    sample.add(Subject::Partition(topic.name.to_string(), index.0), OUTAGE);
                }
            }
        }
    }

    /// Lets each outage last until the network has drained and the brokers have had the time to react, or the cluster has recovered.
    fn add_aftermath(&mut self, sample: &mut Sample, log: &FaultLog, now: Duration) {
        let slowest = sample.0.values().copied().filter(|delay| *delay != OUTAGE).max().unwrap_or_default();
        self.outages.extend(
            sample.0.iter().filter(|(_, delay)| **delay == OUTAGE).map(|(it, _)| (it.clone(), (now, None))),
        );
        self.outages.retain(|subject, (struck, until)| {
            if *struck < now && until.is_none() {
                let drained = || {
                    Some(
                        NetCtl::current().drained_by()?.saturating_duration_since(clock::now())
                            + REDIALS_WITHIN,
                    )
                };
                let rest = if matches!(subject, Subject::Node(_) | Subject::Link(..)) {
                    drained()
                } else {
                    Some(Duration::ZERO)
                };
                *until = rest.map(|rest| now + rest + self.latency);
            }
            sample.add(subject.clone(), OUTAGE);
            until.is_none_or(|until| now < until + slowest / DELAYED_STEPS)
                && now < log.aftermath.recovered_from(*struck)
        });
    }

    /// Passes the troubles of nodes on.
    fn spread(&mut self, sample: &mut Sample, log: &FaultLog, image: &Image, now: Duration) {
        let hosts = self.hosts.clone();
        let members: Vec<_> = hosts.iter().filter(|host| host.is_member()).collect();
        let overdue = self.overdue(sample, log, &members, now);
        let of = |node: &NodeId| if Some(*node) == overdue { Duration::ZERO } else { sample.of_node(*node) };
        let voters = log.newest.voters();
        let decides = |host: &&BrokerHost| {
            host.monitor().is_some_and(|it| it.is_controller()) && sample.of_node(host.node()) != OUTAGE
        };
        let has_majority =
            2 * voters.iter().filter(|voter| sample.of_node(**voter) != OUTAGE).count() > voters.len();

        // Without a controller, leaders lose their sessions.
        let of_all =
            if (has_majority && members.iter().any(decides)) || overdue.is_some() || !log.troubles.is_rough {
                Duration::ZERO
            } else {
                OUTAGE
            };
        let slowest = |nodes: &mut dyn Iterator<Item = &NodeId>| nodes.map(of).fold(of_all, Duration::max);
        let unfenced: Vec<_> =
            image.registrations().filter(|it| !it.fenced).map(|it| it.node).into_iter().collect();
        let mut spread = vec![(Subject::Metadata, slowest(&mut unfenced.iter()))];
        let of_topic = |topic: &Topic| {
            topic
                .partitions()
                .map(|(index, it)| {
                    let requested = log.troubles.requested.get(&(topic.id, index));
                    let requested = requested.filter(|last| last.partition_epoch == it.partition_epoch);
                    let mut awaited = it.isr.iter().chain(requested.into_iter().flat_map(|last| &last.isr));
                    // Corrupt records are met whenever they are read.
                    let delay =
                        if log.has_flipped(&topic.name, index.0) { OUTAGE } else { slowest(&mut awaited) };
                    (Subject::Partition(topic.name.to_string(), index.0), delay)
                })
                .into_iter()
                .collect::<Vec<_>>()
        };
        spread.extend(image.topics().flat_map(|topic| of_topic(topic)));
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
        let troubled: Vec<_> = members.iter().filter(|host| !sample.of_node(host.node()).is_zero()).collect();
        let voters = log.newest.voters();
        let (since, node) = self.alone;
        self.alone = match troubled[..] {
            [] => (now, None),
            [host] if !host.is_running() && node.is_none_or(|it| it == host.index) => {
                (since, Some(host.index))
            }
            _ => (Duration::MAX, None),
        };

        let host = &self.hosts[self.alone.1?];
        let can_spare = voters.len() > 2 || !voters.contains(&host.node());
        let limit =
            host.silence_timeout() + REPLACED_WITHIN + 2 * self.latency + sample.of(&Subject::Cluster);
        (can_spare && now.saturating_sub(self.alone.0) > limit).then(|| host.node())
    }
}
