//! The rule `no-rescue`: work is driven by events, and depends on a timer only after a fault.
//!
//! A timeout or a retry turns a lost message, a lost wake-up or a deadlock into a delay that clients may never notice. Such a
//! delay is a *masked stall*. The brokers report each one ([`norn_env::stall`]), and a disruption of the resource that
//! the work waited for must explain the wait.
//!
//! Sleeps and deadlines report each wait of 50 ms or more. The seed fails in these cases:
//!
//! - A deadline ended a wait, or a task waited although it had work, for longer than the allowance.
//! - A wait ended before its deadline, or the pauses between attempts added up, to more than twice the
//!   allowance.
//! - A connection between nodes failed while the allowance was below 1 s.
//! - A timer found work whose event should have come first, or new records did not wake a waiting Fetch.
//!
//! A call between nodes depends on both nodes, their link and the metadata. `policy` lists the calls that
//! depend on more. A call that `buggify!` delivers twice explains nothing.
//!
//! A node cannot tell a clone from a process whose registration or handshake is still on its way, so it waits before it
//! refuses the clone. A clone explains the waits for its own admission, and no others.
//!
//! # Not covered
//!
//! - Nodes that are starting or stopping, including the drain of a shutdown.
//! - A stall that a timer ends within the bound, such as the next Raft heartbeat.
//! - Short sleeps in a loop without `Retries`, and waits that are dropped.
//! - Timers in the coordinators' cores, which show only as late responses.
//! - A disruption of any node explains slow calls whose handlers wait for further nodes. Any disruption explains a wait
//!   that does not name what it awaits, such as a connection attempt or `Calls::ask`.
//! - The retries of tiered storage and mirrors name no partition, so a flipped bit explains all of them on the
//!   partition's brokers.

mod corruption;
mod isr;
mod policy;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use norn_env::clock;
use norn_env::sim::{node, probes, world};
use norn_env::stall::{Awaited, Kind, MaskedStall, Work};
use norn_env::sync::Mutex;
use norn_env::task::Tasks;
use norn_node::observation::{IncarnationChosen, Observation, ReplicaObservation};
use norn_protocol::types::{NodeId, PartitionId, PartitionIndex, TopicId};
use uuid::Uuid;

use self::corruption::Reader;
use self::isr::IsrRequests;
use self::policy::{Needs, Terms};
use crate::report::Finding;
use crate::tape::Tape;
use crate::world::{BrokerHost, Cluster, FaultLog, Scope, current_host, observe};

const INTERVAL: Duration = Duration::from_millis(250);

/// A stall that a timer masked, and that a fault must explain.
struct Suspect {
    host: usize,
    work: Work,
    kind: Kind,
    terms: Terms,
    span: RangeInclusive<Duration>,
    /// The host that was elected controller last.
    controller: Option<usize>,
}

/// Keeps the suspected stalls until the disruptions of their time are known.
struct Rule {
    hosts: Arc<Vec<BrokerHost>>,
    latency: Duration,
    controller: Option<usize>,
    isr_requests: IsrRequests,
    suspects: VecDeque<Suspect>,
    /// The last time at which corrupt records may have held up each reader of a node.
    held_up_at: BTreeMap<(Reader, NodeId), Duration>,
    /// The node key in `norn_env::sim` of each process, by its incarnation id.
    processes: BTreeMap<Uuid, u64>,
}

/// Applies the rule to a cluster until `tasks` is dropped.
pub fn watch(tape: &Tape, cluster: &Cluster, tasks: &mut Tasks<()>) {
    let rule = Arc::new(Mutex::new(Rule {
        hosts: cluster.hosts.clone(),
        latency: tape.world.latency_max(),
        controller: None,
        isr_requests: IsrRequests::default(),
        suspects: VecDeque::new(),
        held_up_at: BTreeMap::new(),
        processes: BTreeMap::new(),
    }));
    let shared = rule.clone();
    observe(&cluster.hosts, move |value| note(&shared, value));

    // `observe` leaves out the clones.
    let shared = rule.clone();
    probes::add_observer(move |value| note_process(&shared, value));

    tasks.spawn("rule on rescues", run(rule, cluster.fault_log.clone()));
}

fn note_process(rule: &Mutex<Rule>, value: &dyn Any) {
    if let Some(chosen) = value.downcast_ref::<IncarnationChosen>() {
        rule.lock().processes.insert(chosen.incarnation, node::current());
    }
}

fn note(rule: &Mutex<Rule>, value: &dyn Any) {
    if let Some(stall) = value.downcast_ref::<MaskedStall>() {
        rule.lock().add(stall.work, stall.kind, stall.waited, stall.last_attempt);
    }

    match value.downcast_ref() {
        Some(Observation::ControllerElected { .. }) => {
            let mut rule = rule.lock();
            rule.controller = rule.running_host();
        }
        Some(Observation::Replica(log, ReplicaObservation::IsrRequested { partition_epoch, .. })) => {
            let mut rule = rule.lock();
            let waited = rule.isr_requests.add(log.partition_id(), *partition_epoch, world().elapsed());
            let awaited = Awaited::Partition { topic: log.topic_id.0.into_bytes(), index: log.partition };
            rule.add(Work::new("change the ISR", awaited), Kind::Paused, waited, Duration::ZERO);
        }
        _ => {}
    }
}

/// Reports the first unexplained stall at each source location.
async fn run(rule: Arc<Mutex<Rule>>, fault_log: Arc<Mutex<FaultLog>>) {
    let mut reported = BTreeSet::new();
    loop {
        clock::idle_for(INTERVAL).await;
        let mut rule = rule.lock();
        let mut log = fault_log.lock();
        for reader in [Reader::Tier, Reader::Mirror] {
            for node in reader.held_up(&log) {
                rule.held_up_at.insert((reader, node), world().elapsed());
            }
        }

        let known_until = log.disruptions.known_until();
        while let Some(suspect) = rule.suspects.pop_front_if(|suspect| *suspect.span.end() <= known_until) {
            let key = (suspect.work.site, suspect.work.name, suspect.kind);
            if reported.contains(&key) {
                continue;
            }
            if let Some(finding) = rule.finding(&suspect, &log) {
                reported.insert(key);
                log.findings.push(finding);
            }
        }
    }
}

impl Rule {
    fn running_host(&self) -> Option<usize> {
        current_host(&self.hosts).map(|host| host.index)
    }

    fn host_of(&self, node: i32) -> Option<usize> {
        self.hosts.iter().position(|host| host.node().0 == node)
    }

    /// Returns whether a host is between its startup and its shutdown. Nodes join and leave without any fault.
    fn takes_part(&self, host: usize) -> bool {
        let host = &self.hosts[host];
        host.is_member() && host.serves() && !host.is_stopping()
    }

    fn add(&mut self, work: Work, kind: Kind, waited: Duration, last_attempt: Duration) {
        let waited = policy::recent_wait(waited, last_attempt);
        // Nearly all work completes within the smallest bound, which avoids looking up its limits.
        if kind == Kind::Completed && waited <= self.latency {
            return;
        }

        let Some(host) = self.running_host() else { return };
        let Some(terms) = Terms::for_site(work.site.file(), work.name, kind) else { return };
        if !policy::is_violation(kind, waited, terms.bound(self.latency, Duration::ZERO))
            || !self.takes_part(host)
        {
            return;
        }

        let now = world().elapsed();
        let span = now.saturating_sub(waited)..=now;
        self.suspects.push_back(Suspect { host, work, kind, terms, span, controller: self.controller });
    }

    /// Returns the scopes whose disruptions can explain a stall. `None` if the work waited for a node that is down, starting,
    /// stopping or not a member.
    fn scopes(&self, suspect: &Suspect) -> Option<Vec<Scope>> {
        let own = suspect.host;
        let peer = |node| self.host_of(node).filter(|host| self.takes_part(*host));
        // A node that cannot reach the controller has stale metadata, even while all other nodes are undisturbed.
        let to_controller = |host| match suspect.controller {
            Some(controller) if controller == host => Scope::Node(host),
            Some(controller) => Scope::Peers(host, controller),
            None => Scope::Anything,
        };

        let mut scopes = match (suspect.terms.needs, suspect.work.awaited) {
            (Needs::Node, _) => return Some(vec![Scope::Node(own)]),
            (Needs::Store, _) => return Some(vec![Scope::Store(own)]),
            (Needs::Cluster, _) => return Some(vec![Scope::Cluster]),
            (Needs::Anything, _) => return Some(vec![Scope::Anything, Scope::Source]),
            (Needs::Metadata, _) | (_, Awaited::Metadata) => vec![],
            (_, Awaited::Peer(node)) => vec![Scope::Peers(own, peer(node)?), to_controller(peer(node)?)],
            (_, Awaited::Partition { topic, index }) => vec![Scope::Replicas(partition_id(topic, index))],
            (_, Awaited::Replica { topic, index, node }) => {
                let partition = Scope::Partition(partition_id(topic, index));
                vec![Scope::Peers(own, peer(node)?), to_controller(peer(node)?), partition]
            }
            _ => return Some(vec![Scope::Anything, Scope::Source]),
        };
        scopes.extend([Scope::Metadata, to_controller(own)]);
        Some(scopes)
    }

    fn awaits_clone(&self, work: &Work, log: &FaultLog) -> bool {
        let Awaited::Admission(incarnation) = work.awaited else { return false };
        self.processes.get(&Uuid::from_bytes(incarnation)).is_some_and(|key| log.copies.contains(key))
    }

    fn finding(&self, suspect: &Suspect, log: &FaultLog) -> Option<Finding> {
        let mut scopes = self.scopes(suspect)?;
        if let Needs::ReportedAndTopic(name) = suspect.terms.needs {
            scopes.extend(topic_scopes(name, log));
        }

        let from = *suspect.span.start();
        let to = *suspect.span.end();
        let causes_from = from.saturating_sub(suspect.terms.causes_within + self.latency);
        let node = self.hosts[suspect.host].node();
        let held_up_at = suspect.terms.reader.and_then(|reader| self.held_up_at.get(&(reader, node)));
        if held_up_at.is_some_and(|at| causes_from <= *at + INTERVAL) {
            return None;
        }

        let delays = scopes.iter().map(|scope| log.disruptions.delay(scope, causes_from..=to));
        let tolerated = delays.max().unwrap_or_default();
        let bound = suspect.terms.bound(self.latency, tolerated);
        if !policy::is_violation(suspect.kind, to - from, bound) {
            return None;
        }

        if self.awaits_clone(&suspect.work, log) {
            return None;
        }

        let Work { name, site, awaited, .. } = suspect.work;
        let name = if name.is_empty() { String::new() } else { format!(" ({name})") };
        let detail = format!(
            "{} at {}:{}{name}, and no fault explains it\n\
             node: {}; waited for: {}; from {from:.3?} to {to:.3?}; bound: {bound:.3?}; tolerated delay: {tolerated:.3?}; last disruption: {}",
            describe_kind(suspect.kind),
            site.file(),
            site.line(),
            self.hosts[suspect.host].name(),
            describe_awaited(awaited, &scopes, log),
            log.disruptions.nearest(&Scope::Anything, to),
        );
        Some(Finding { at_ms: Some(to.as_millis() as u64), ..Finding::new("no-rescue", detail) })
    }
}

fn topic_scopes(name: &str, log: &FaultLog) -> Vec<Scope> {
    let image = log.newest.image();
    let Some(topic) = image.topic_by_name(name) else { return vec![Scope::Cluster] };
    topic.partitions().map(|(index, _)| Scope::Replicas(PartitionId::new(topic.id, index))).collect()
}

fn partition_id(topic: [u8; 16], index: i32) -> PartitionId {
    PartitionId::new(TopicId(Uuid::from_bytes(topic)), PartitionIndex(index))
}

fn describe_kind(kind: Kind) -> &'static str {
    match kind {
        Kind::Expired => "a wait timed out",
        Kind::Completed => "a wait finished late",
        Kind::Paused => "work paused",
        Kind::Reconnected => "a connection failed",
        Kind::MissedWakeup => "a task did not process work that was ready",
        Kind::LostWakeup => "a wake-up was lost",
    }
}

fn describe_awaited(awaited: Awaited, scopes: &[Scope], log: &FaultLog) -> String {
    let image = log.newest.image();
    let name = |topic| {
        let id = TopicId(Uuid::from_bytes(topic));
        image.topic(id).map_or_else(|| id.to_string(), |topic| topic.name.to_string())
    };
    match awaited {
        Awaited::Peer(node) => format!("node {node}"),
        Awaited::Partition { topic, index } => format!("{}-{index}", name(topic)),
        Awaited::Replica { topic, index, node } => format!("{}-{index} on node {node}", name(topic)),
        _ => format!("{scopes:?}"),
    }
}
