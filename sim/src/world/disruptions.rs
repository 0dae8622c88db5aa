//! Decides which delays, errors and losses the checks tolerate because of a fault. The rules query this model directly, and the
//! clients' checkers receive it as part of the history. [`FaultLog`] answers for lasting damage, and [`DisruptionLog`] for the rest.
//!
//! A *disruption* is a period in which a node, link or partition is slow or unavailable. It arises in four
//! steps:
//!
//! 1. `faults::effect` says which nodes or links a fault affects, and how much delay it adds.
//! 2. The fault opens a [`Window`], its grace period. Cluster changes, experiments, process starts and stops,
//!    and random connection resets open windows too.
//! 3. During a window, the [`sampler`] records every 100 ms which nodes, links and partitions are affected.
//!    The rest of the cluster is still checked.
//! 4. A client records what each late or failed request depended on, and the checkers look up the disruptions of
//!    those parts.
//!
//! A rule calls `DisruptionLog::delay` with a scope and a span of time. The response is final up to `known_until`.
//! An experiment opens its window with `declare`, or with `plan` if clients must see no delay. Killing or
//! starting a member needs neither call.
//!
//! # The end of a window
//!
//! A window's deadline is the end of its cause plus the following times. Nothing that a broker does can
//! extend it.
//!
//! - The time for operations that the fault has left in progress.
//! - 12 s plus a broker's session, for the timeouts and pauses of one recovery.
//! - 25 times the world's latency limit, and 15 ms per idle partition, for the work of the recovery.
//! - 5 s, and after `disk-slow` also the stall timeout, for timers that the fault has started. This is the
//!   *echo*.
//!
//! A disk that has hung still counts as slow for two stall timeouts. If that is longer than the recovery, it takes its place.
//!
//! Clients' delays and errors are tolerated only until the cluster has recovered, as `world::recovery` defines it.
//! Leaders and ISRs may change for one more echo. Even without a recovery, a fault explains clients' delays
//! for at most 6 s after its end, stale metadata for 5 s, and deleted records for 40 s. No window applies to
//! the clients of the liveness phase.
//!
//! # What a disruption explains
//!
//! - A short stall, a slightly slower disk or link, or a late step explains a proportional delay, and no
//!   error.
//! - Any other fault that clients can notice is an *outage*, which explains errors and any delay. So are the
//!   startup of the brokers, the creation of a topic, a preferred election and a random connection reset.
//! - A node's disruption extends to each partition that has the node in its ISR, or in a pending ISR change. It
//!   also extends to the metadata until the node is fenced. A single dead node thus explains delays of others for its
//!   session plus about 2 s.
//! - A node's fault explains that this node is fenced, leaves an ISR, or is replaced as leader or controller. A
//!   leader's fault also explains that its followers leave the ISR. A link's fault counts for both its nodes.
//! - A change of the cluster explains new leaders, the errors that announce them, and the closed connections
//!   of a departing node. It explains no delay and no loss, even with `acks=1`.
//! - A single broker may close an `acks=0` connection only during an outage of the metadata, or of a
//!   partition that the client wrote to.
//! - No fault explains a wrong response to a metadata change. Only a description that took about a second may
//!   be stale, because a broker that reaches no controller answers from its own copy.
//!
//! # The strictly checked share
//!
//! A partition is *strictly checked* (`judged=` in a report) while no error is tolerated for it and its responses must take less than 2 s. A run
//! reports the share of such samples. The share includes the quiet period after the faults, so a high value
//! does not mean that much is checked during a fault. A world whose latency limit is 2 s or more scores 0.
//! Sweeps require no minimum.
//!
//! # Not covered
//!
//! - An outage of any unfenced node counts as one of the metadata, so it explains failed admin requests and
//!   transactions.
//! - In a world with idle partitions, all nodes count as unavailable until the cluster has recovered.
//! - An operator action, or faults of half of the voters, permit leader and ISR changes in the whole cluster.
//! - Until its grace period ends, a fault of any node explains a replica that stays outside its ISR.
//! - A slow world, or one with idle partitions, needs no fault for such a change. There `stable` finds only
//!   problems that outlast the time limit of a recovery.
//! - A partition that was once corrupt may lack a replica.
//! - In a cluster, a closed `acks=0` connection is always tolerated.
//! - Once the liveness phase or the final shutdown begins, the rules tolerate all delays.

mod causes;
mod changes;
mod delay_histories;
mod export;
mod fault_log;
mod flips;
mod sampler;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use norn_clients::check::{OUTAGE, Subject};
use norn_env::clock;
use norn_env::sim::{probes, try_world, world};
use norn_env::sync::Mutex;
use norn_protocol::types::{PartitionId, TopicId};

use self::delay_histories::DelayHistories;
pub use self::fault_log::{FaultLog, FaultPeriod};
use self::sampler::Sampler;
use self::window::Window;
use super::Cluster;
use crate::faults::effect::{Effect, Part, Severity};
use crate::tape::Tape;

const INTERVAL: Duration = Duration::from_millis(100);

/// The resources that some work depends on, or that an action of the simulator disrupts. Nodes are identified by their host
/// index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// A process and its disks.
    Node(usize),
    /// Two nodes and their link.
    Peers(usize, usize),
    /// A node and its links to clients.
    Clients(usize),
    /// The resources that the clients of a partition need.
    Partition(PartitionId),
    /// A partition, with the nodes and links of all its replicas, also outside the ISR.
    Replicas(PartitionId),
    Metadata,
    /// A node and its access to the object store.
    Store(usize),
    /// A mirror's source and the links to it.
    Source,
    /// Anything but the links to clients, and a mirror's source.
    Cluster,
    /// All of these, and the moment at which a wall clock jumps.
    Anything,
}

/// The record of one cluster's disruptions: the periods in which a fault made a part slow or unavailable. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct DisruptionLog(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    host_count: usize,
    windows: Vec<Window>,
    delay_histories: DelayHistories,
    known_until: Duration,
    /// When the simulator began to fail or stop nodes permanently.
    stopped_at: Option<Duration>,
    source: Option<DisruptionLog>,
    /// The names of the sampled topics. Idle topics are not sampled.
    names: BTreeMap<TopicId, String>,
    /// When each leader epoch of a partition began, and its leader.
    leaders: BTreeMap<Subject, Vec<(Duration, Option<usize>)>>,
    /// The positions among [`FaultLog::periods`] of the faults that the injector is still applying.
    applying: BTreeSet<usize>,
    is_quiet: bool,
    /// How long the world's own slowness may keep the cluster unhealthy outside the grace periods.
    grace: Duration,
    /// The number of samples of partitions during the faults.
    samples: u64,
    /// The number of these samples in which the partition was checked strictly.
    strict_samples: u64,
}

/// A disruptive action of the simulator, which lasts until this value is dropped. It gets the same grace period as a fault.
#[must_use = "the simulator's action ends when this value is dropped"]
pub struct DisruptionGuard {
    disruptions: DisruptionLog,
    window: usize,
}

impl Drop for DisruptionGuard {
    fn drop(&mut self) {
        if let Some(world) = try_world() {
            self.disruptions.0.lock().windows[self.window].ends = world.elapsed();
        }
    }
}

impl DisruptionLog {
    /// Returns the longest tolerated delay within the span: zero if there was no disruption, and [`OUTAGE`] if anything may have
    /// failed.
    pub fn delay(&self, scope: &Scope, span: RangeInclusive<Duration>) -> Duration {
        let state = self.0.lock();
        if state.stopped_at.is_some_and(|at| at <= *span.end()) {
            return OUTAGE;
        }

        // The last sample stands for the time after it.
        let sampled = state.known_until.min(*span.start())..=*span.end();
        let own = state.delay_histories.delay(&state.sampled_scope(scope), &sampled);
        match (scope, &state.source) {
            (Scope::Source | Scope::Anything, Some(source)) => own.max(source.delay(&Scope::Anything, span)),
            _ => own,
        }
    }

    /// Returns the time up to which disruptions are known. Results for spans that end by then are final.
    pub fn known_until(&self) -> Duration {
        let state = self.0.lock();
        // A mirror's source is sampled at other moments.
        let lag = if state.source.is_some() { INTERVAL } else { Duration::ZERO };
        state.known_until.saturating_sub(lag)
    }

    /// Returns the longest time for which an unhealthy cluster is still tolerated because of causes that have ended.
    pub(super) fn flaw_tolerated_max(&self) -> Duration {
        let state = self.0.lock();
        let rough = state.windows.iter().filter(|window| window.effect.is_rough);
        rough.map(|window| window.effect.outlasts + window.limit).max().unwrap_or_default() + state.grace
    }

    /// Describes the last disruption of the scope before this time, and its likely cause.
    pub fn nearest(&self, scope: &Scope, at: Duration) -> String {
        let state = self.0.lock();
        match (scope, &state.source) {
            (Scope::Source, Some(source)) => {
                format!("at the source, {}", source.nearest(&Scope::Anything, at))
            }
            _ => state.nearest(scope, at),
        }
    }

    /// Declares an action that counts as a fault: anything in these scopes may be late or fail. Links to clients and to the store
    /// are affected without their nodes.
    pub fn declare(&self, cause: &str, scopes: &[Scope]) -> DisruptionGuard {
        DisruptionGuard { disruptions: self.clone(), window: self.open(cause, scopes, Severity::Delays) }
    }

    /// Declares a disruptive action that lasts until the end of the run.
    pub fn declare_lasting(&self, cause: &str, scopes: &[Scope]) {
        self.open(cause, scopes, Severity::Delays);
    }

    /// Declares a planned change: leaders and ISRs may change, and clients may get errors within these scopes, but no delays.
    pub fn plan(&self, cause: &str, scopes: &[Scope]) -> DisruptionGuard {
        DisruptionGuard { disruptions: self.clone(), window: self.open(cause, scopes, Severity::Errors) }
    }

    /// Declares that nodes fail or stop permanently from now on.
    pub fn declare_stop(&self) {
        self.0.lock().stopped_at.get_or_insert(world().elapsed());
    }

    fn open(&self, cause: &str, scopes: &[Scope], severity: Severity) -> usize {
        let mut state = self.0.lock();
        let parts: Vec<_> = scopes.iter().flat_map(|scope| affected_parts(scope, state.host_count)).collect();
        let is_aside = |part: &Part| matches!(part, Part::Store(_) | Part::Source);
        let effect = if !parts.is_empty() && parts.iter().all(is_aside) {
            Effect::outage(parts, Severity::Unnoticed)
        } else {
            let is_rough = parts.is_empty() || parts.iter().any(|part| !matches!(part, Part::Link(..)));
            Effect { is_rough, ..Effect::outage(parts, severity) }
        };
        state.windows.push(Window::new(cause.to_owned(), effect, world().elapsed()));
        state.windows.len() - 1
    }

    /// Notes whether the injector is applying the fault of this period, which may take longer than planned.
    pub fn set_applying(&self, period: usize, is_applying: bool) {
        let mut state = self.0.lock();
        if is_applying {
            state.applying.insert(period);
        } else {
            state.applying.remove(&period);
        }
    }

    /// Returns whether all nodes were available in the last sample.
    pub fn is_quiet(&self) -> bool {
        self.0.lock().is_quiet
    }

    pub fn judged_percent(&self) -> u64 {
        let state = self.0.lock();
        100 * state.strict_samples / state.samples.max(1)
    }
}

impl State {
    /// A partition that is not sampled may depend on anything.
    fn sampled_scope(&self, scope: &Scope) -> Scope {
        match scope {
            Scope::Partition(id) | Scope::Replicas(id) if !self.names.contains_key(&id.topic) => {
                Scope::Anything
            }
            _ => scope.clone(),
        }
    }

    fn nearest(&self, scope: &Scope, at: Duration) -> String {
        let Some((part, span)) = self.delay_histories.last_before(&self.sampled_scope(scope), at) else {
            return "no earlier disruption".to_owned();
        };
        let [from, to] = [span.start(), span.end()].map(Duration::as_secs_f64);
        let mut earlier = self.windows.iter().filter(|window| window.from <= at.min(*span.end()));
        let cause = earlier.rfind(|window| window.effect.is_rough || window.effect.parts.contains(&part));
        let cause = cause.map_or_else(|| "no fault".to_owned(), Window::to_string);
        format!("{part:?} was disrupted from {from:.3} s to {to:.3} s, after {cause}")
    }
}

/// Returns the parts that an action on this scope affects.
fn affected_parts(scope: &Scope, host_count: usize) -> Vec<Part> {
    match *scope {
        Scope::Node(host) => vec![Part::Node(host)],
        Scope::Peers(one, other) => vec![Part::peers(one, other)],
        Scope::Clients(host) => vec![Part::Link(Some(host), None)],
        Scope::Partition(id) => vec![Part::Partition(id)],
        Scope::Replicas(id) => vec![Part::Replicas(id)],
        Scope::Metadata => vec![Part::Metadata],
        Scope::Store(host) => vec![Part::Store(host)],
        Scope::Source => vec![Part::Source],
        Scope::Cluster => (0..host_count).map(Part::Node).collect(),
        Scope::Anything => (0..host_count).map(Part::Node).chain([Part::Source]).collect(),
    }
}

/// Begins to watch a cluster. The future samples until it is dropped.
pub fn watch(tape: &Tape, cluster: Cluster) -> impl Future<Output = ()> + Send + use<> {
    let Cluster { hosts, fault_log } = cluster;
    let is_source = hosts.iter().any(|host| host.spec.is_source());
    let disruptions = fault_log.lock().disruptions.clone();
    let mut sampler = Sampler::new(tape, hosts, &mut disruptions.0.lock());
    async move {
        let mut shown = 0;
        let mut before = Duration::ZERO;
        loop {
            clock::sleep(INTERVAL).await;
            let now = world().elapsed();
            sampler.sample(&mut fault_log.lock(), before, now);
            before = now;
            if is_source {
                continue;
            }

            // Like a broken invariant, an observed finding ends a run that needs only its first one.
            let found: Vec<_> = fault_log.lock().findings.iter().skip(shown).cloned().collect();
            shown += found.len();
            for finding in &found {
                probes::observe(finding);
            }
        }
    }
}
