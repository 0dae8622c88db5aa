//! The simulated operator, who changes the cluster during the faults: its nodes, voters, feature level and replica placement.
//!
//! An operator action is not a fault. It explains leader changes and the resulting client errors, but no delay and no loss. The
//! operator retries each action until it takes effect, even after the faults. Each action checks its own preconditions, so any
//! other action can be removed from a tape.
//!
//! # Not covered
//!
//! - The operator changes one node at a time, and never in a world with idle partitions, a `blunder` or a
//!   `lost-majority`.
//! - The moves of a plan seldom wait, so a plan hardly ever outlives a change of the brokers.
//! - Few steps of a removal or a balance fail, and nothing aims the deletion of a topic at a shutdown.
//! - The id of a removed node is never reused, and a single broker never grows into a cluster.
//! - No call between brokers lacks the name of its process, and no joint change of the quorum changes only
//!   learners.
//! - No metadata log is lost in a cluster that has changed from or to fewer than three voters.

mod losses;
mod nodes;
mod operator_errors;
mod reclaims;
mod replicas;
pub mod requests;
mod tiers;
mod topics;

use std::time::Duration;

use norn_clients::check::History;
use norn_clients::workload::Plan;
use norn_clients::workload::tools::Tools;
use norn_core::metadata::FeatureLevel;
use norn_env::clock::{self, Instant};
use norn_env::sim::world;
use norn_env::task::Tasks;

pub use self::losses::Rebootstrapped;
pub use self::operator_errors::OperatorError;
pub use self::reclaims::start_reclaims;
pub use self::tiers::TierMode;
use super::Fault;
use super::FaultKind::{self, *};
use super::injector::FaultInjector;
use crate::report::Finding;
use crate::tape::{Tape, Timed};
use crate::world::{BrokerHost, FaultLog, FaultPeriod, Newest, Scope, addresses};

/// The kinds of operator actions. Actions in the same row run one after another.
pub const KINDS: [&[FaultKind]; 8] = [
    &[Join, Promote, Demote, Remove, Upgrade, Blunder, LostMajority],
    &[Reassign, Balance],
    &[Throttle],
    &[Configure, Recreate, SwitchTier],
    &[Trim],
    &[UncleanElection],
    &[Requests],
    &[Drain],
];
/// The setting that caps a node's feature level, so that it behaves like an older build.
pub const LEVEL_MAX: &str = "internal.feature.level.max";

/// The time limit for a change, from its start or from the end of the faults.
const ENDS_WITHIN: Duration = Duration::from_secs(120);
/// How long a request may still be in flight after the faults.
const LATE_BY: Duration = Duration::from_secs(5);
/// The operator abandons no request that is answered within this time.
const PROMPT_MAX: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The highest feature level of the host's next process.
pub fn level_max(host: &BrokerHost) -> u16 {
    host.setting(LEVEL_MAX).and_then(|level| level.parse().ok()).unwrap_or(FeatureLevel::HIGHEST.0)
}

/// Performs operator actions, one after another.
struct Operator {
    injector: FaultInjector,
    tools: Tools,
    newest: Newest,
    plan: Plan,
    /// The history of the clients, whose checkers must know of changes to their topics.
    history: History,
    /// The number of brokers that the clients' topics need.
    brokers_min: usize,
    /// Whether the tape removes nodes, which a partition with more replicas could prevent.
    removes_nodes: bool,
    /// Whether the operator takes risky steps without waiting for a quiet moment.
    is_hasty: bool,
    /// The index of the current action among the periods of the fault log.
    period: Option<usize>,
    /// The state of the operation `requests`, if this operator runs it.
    desk: Option<requests::Desk>,
}

/// Returns whether there was no disruption for as long as a request can be in flight.
fn has_been_quiet(injector: &FaultInjector, tape: &Tape) -> bool {
    let now = world().elapsed();
    let delay = injector.fault_log().disruptions.delay(&Scope::Anything, now.saturating_sub(LATE_BY)..=now);
    delay.saturating_add(tape.world.latency_max()) < PROMPT_MAX
}

/// Performs the tape's operator actions, whose times count from now. Returns once the cluster has completed them, or returns a
/// finding for those that did not complete.
pub async fn run(injector: FaultInjector, tape: Tape, history: History) -> Vec<Finding> {
    let start = clock::now();
    let mut rows = Tasks::new();
    for kinds in KINDS {
        let changes: Vec<_> =
            tape.faults.iter().filter(|fault| kinds.contains(&fault.fault.kind())).cloned().collect();
        rows.spawn(
            format!("operator for {}", kinds[0]),
            Operator::new(&injector, &tape, &history, kinds[0].name()).run(start, changes),
        );
    }

    // These faults would start work that the final checks do not expect.
    let may_be_late = tape.faults.iter().any(|fault| {
        [Reassign, Balance, Throttle, Configure, Remove, SwitchTier, Drain].contains(&fault.fault.kind())
    });
    clock::sleep_until(injector.end).await;
    if may_be_late && !has_been_quiet(&injector, &tape) {
        clock::sleep(LATE_BY).await;
    }
    let mut findings = vec![];
    while let Some((_, finding)) = rows.join_next().await {
        findings.extend(finding.ok().flatten());
    }

    let mut operator = Operator::new(&injector, &tape, &history, "end");
    if findings.is_empty()
        && clock::timeout_at(clock::now() + ENDS_WITHIN, operator.settle(&tape)).await.is_err()
    {
        findings.push(operator.overdue("a reassignment or replica balancing").await);
    }
    findings
}

impl Operator {
    fn new(injector: &FaultInjector, tape: &Tape, history: &History, name: &str) -> Self {
        Self {
            injector: injector.clone(),
            tools: Tools::new(tape.seed, &format!("operator-{name}"), vec![]),
            newest: injector.fault_log().newest,
            plan: tape.clients.clone(),
            history: history.clone(),
            brokers_min: usize::from(tape.clients.replication_factor.unsigned_abs()),
            removes_nodes: tape.faults.iter().any(|timed| timed.fault.kind() == Remove),
            is_hasty: tape.world.hasty_operator,
            period: None,
            desk: if name == Requests.name() { requests::Desk::new(injector, tape) } else { None },
        }
    }

    async fn run(mut self, start: Instant, changes: Vec<Timed>) -> Option<Finding> {
        for Timed { at_ms, fault, .. } in changes {
            clock::sleep_until(start + Duration::from_millis(at_ms)).await;
            let ended = clock::timeout_at(self.deadline(), self.make(&fault)).await;
            self.end_period();
            if ended.is_err() {
                return Some(self.overdue(&fault.to_string()).await);
            }
        }
        if self.desk.is_some() && clock::timeout_at(self.deadline(), self.delete_own_topics()).await.is_err()
        {
            return Some(self.overdue("the deletion of the operator's topics").await);
        }
        None
    }

    async fn make(&mut self, change: &Fault) {
        let hosts = self.injector.brokers.clone();
        match *change {
            Fault::Join { broker } => self.join(change, &hosts[broker]).await,
            Fault::Promote { broker } => self.set_vote(change, &hosts[broker], true).await,
            Fault::Demote { broker } => self.set_vote(change, &hosts[broker], false).await,
            Fault::Remove { broker, is_dead, cancel_after_ms } => {
                self.remove(&hosts[broker], is_dead, cancel_after_ms).await;
            }
            Fault::Upgrade => self.upgrade(change).await,
            // The remaining actions concern the client load, and end with it.
            _ if !self.has_faults() => {}
            Fault::Reassign { .. } => self.reassign(change).await,
            Fault::Configure { .. } => self.configure(change).await,
            Fault::SwitchTier { .. } => self.switch_tier(change).await,
            Fault::Trim { .. } => self.trim(change).await,
            Fault::Recreate { .. } => self.recreate(change).await,
            Fault::Blunder { broker, blunder } => self.blunder(change, &hosts[broker], blunder).await,
            Fault::Requests { .. } => self.send_requests(change).await,
            Fault::UncleanElection { .. } => self.unclean_election(change).await,
            Fault::LostMajority { .. } => self.lost_majority(change).await,
            Fault::Balance { cancel_after_ms } => self.balance(change, cancel_after_ms).await,
            Fault::Drain { broker, for_ms } => self.drain(change, &hosts[broker], for_ms).await,
            Fault::Throttle { is_kafkas, bytes_per_s, for_ms } => {
                self.throttle(change, is_kafkas, bytes_per_s, for_ms).await;
            }
            _ => unreachable!("{change:?} is not an operator action"),
        }
    }

    fn has_faults(&self) -> bool {
        clock::now() < self.injector.end
    }

    fn deadline(&self) -> Instant {
        clock::now().max(self.injector.end) + ENDS_WITHIN
    }

    async fn overdue(&mut self, what: &str) -> Finding {
        let image = self.newest.image();
        let waits = self.tools().waits().await;
        let moving = image.reassignments().next();
        let moving =
            moving.map(|(topic, index, partition)| format!("; {}-{index} is {partition:?}", topic.name));
        let detail = format!(
            "{what} did not finish within {ENDS_WITHIN:?} after the faults ended; it is waiting for \
             {waits}{}",
            moving.unwrap_or_default()
        );
        Finding::new("changes-end", detail)
    }

    /// Returns the admin tools, configured with the brokers that are serving.
    fn tools(&mut self) -> &mut Tools {
        let serves = |host: &&BrokerHost| host.is_broker() && host.monitor().is_some();
        self.tools.brokers = addresses(self.injector.brokers.iter().filter(serves));
        &mut self.tools
    }

    fn log<T>(&self, f: impl FnOnce(&mut FaultLog) -> T) -> T {
        self.injector.log(f)
    }

    /// Records the start of a change, or of its next stage.
    fn begin(&mut self, change: &Fault) {
        self.end_period();
        self.injector.note(change);
        let now = world().elapsed();
        let span = now..=now + (self.deadline() - clock::now());
        self.period = Some(self.log(|log| {
            log.periods.push(FaultPeriod { fault: change.clone(), span });
            log.periods.len() - 1
        }));
    }

    fn end_period(&mut self) {
        let Some(index) = self.period.take() else { return };
        self.log(|log| log.periods[index].span = *log.periods[index].span.start()..=world().elapsed());
    }
}

async fn pause() {
    clock::sleep(POLL_INTERVAL).await;
}
