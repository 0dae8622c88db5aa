//! `lasting-fault`: a minority of the nodes stays faulty, and the others serve clients by a deadline.
//!
//! The faults of a tape end within seconds, and checks tolerate their partitions' delays meanwhile. So no other check notices a node that
//! blocks a partition for as long as its fault lasts. This phase runs after the checkers, on a cluster that has recovered:
//!
//! 1. `load` creates topics that roll, expire, are trimmed and are cleaned all the time. Each client completes a round.
//! 2. `onset` begins the fault, at a time, a disk operation or a probe. The metadata of that moment say which clients are checked.
//! 3. Each of these clients must complete a round by the `deadline`, and then another. Some tapes begin that round only at the deadline.
//! 4. Some tapes then check that a faulty broker gives no stale responses. That finding belongs to `metadata-linearizable`.
//!    An isolated broker also gets a record with `acks=1`, for `isolated-leader`.
//!
//! The invariants stay on. The rules on delays do not, since the faulty nodes never recover.

mod deadline;
mod load;
mod onset;
mod victims;

use std::time::Duration;

use norn_clients::workload::liveness::{self, Client, Work, stale_leader, stale_responses};
use norn_env::clock::{self, Instant};
use norn_env::sim::{Stream, world};
use norn_env::task::{self, Tasks};
use tokio::sync::oneshot;

use self::deadline::Timeouts;
use self::load::Load;
use self::victims::Victims;
use super::failover::LASTS_MAX;
use super::{BrokerHost, Presence, addresses, brokers, host_numbers, members, on_host, recovery};
use crate::faults::Direction;
use crate::faults::injector::FaultInjector;
use crate::report::Finding;
use crate::run::logs::PHASES;
use crate::run::waits;
use crate::tape::{LastingFault, Liveness, Tape};
use crate::world::FaultLog;

/// The name of the check.
pub const CHECK: &str = "lasting-fault";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The least time from the onset to the last round. A node measures its free space once a second.
const NOTICED_WITHIN: Duration = Duration::from_millis(1_200);
/// The time beyond its session after which `isolated-leader` forbids any acknowledgement, however short the session is.
const ISOLATION_MARGIN: Duration = Duration::from_secs(7);

/// What all steps of the phase share.
struct Phase<'a> {
    tape: &'a Tape,
    spec: &'a Liveness,
    victims: Victims,
    timeouts: Timeouts,
    /// The faults before the phase. Its metadata stay current.
    fault_log: FaultLog,
}

/// Runs the phase, if the tape has one and the cluster can lose a node. The faulty nodes are down afterwards. With a finding, `waits`
/// gets the wait-for report.
pub async fn check(
    tape: &Tape,
    hosts: &[BrokerHost],
    injector: &FaultInjector,
    waits: &mut Vec<String>,
) -> Option<Finding> {
    let spec = tape.liveness.as_ref()?;
    tracing::info!(target: PHASES, "Liveness");
    let fault_log = injector.fault_log();
    fault_log.disruptions.declare_stop();
    if !recovers(hosts, &fault_log).await {
        tracing::info!(target: "norn_sim::liveness", "the cluster is not whole");
        return None;
    }

    let nodes = members(hosts);
    let victims = Victims::select(spec, &nodes, &fault_log.newest.voters())?;
    let timeouts = Timeouts::new(tape, spec.fault, &nodes);
    let phase = Phase { tape, spec, victims, timeouts, fault_log };
    let load = Load::plan(&phase);
    let bootstrap = addresses(&brokers(hosts));
    let rng = Stream::detached(tape.seed, "liveness");

    let creation = liveness::create_topics(load.topics, bootstrap.clone(), phase.timeouts.request, rng);
    let created = clock::timeout_at(
        clock::now() + LASTS_MAX,
        on_host("liveness-setup", host_numbers::LIVENESS_SETUP, creation),
    );
    let failure = match created.await {
        Ok(Some(created)) => created.err().map(|failure| failure.to_string()),
        _ => Some(format!("no success within {LASTS_MAX:?}")),
    };
    if let Some(failure) = failure {
        return Some(Finding::new(CHECK, format!("CreateTopics fails in a healthy cluster\n{failure}")));
    }

    // The clients end when this function drops the sender.
    let (_running, ended) = oneshot::channel::<()>();
    let seed = tape.seed;
    let clients = load.clients.clone();
    let work = async move {
        let mut tasks = Tasks::new();
        for (number, client) in clients.into_iter().enumerate() {
            let rng = Stream::detached(seed, &format!("liveness/{number}"));
            tasks.spawn("liveness client", client.run(bootstrap.clone(), rng));
        }
        let _ = task::idle(|| "the end of the phase".into(), ended).await;
    };
    let _clients = task::spawn("liveness", on_host("liveness", host_numbers::LIVENESS_CLIENTS, work));
    phase.run(load.clients, injector, waits).await
}

/// Starts the nodes that an experiment has left down, and waits until the cluster is whole. The check `stable` reports one that is not.
async fn recovers(hosts: &[BrokerHost], fault_log: &FaultLog) -> bool {
    let nodes = members(hosts);
    if nodes.iter().any(|host| host.presence() != Presence::Member) {
        return false;
    }
    for host in &nodes {
        host.heal();
    }

    let deadline = clock::now() + LASTS_MAX;
    let lacks_vote = || fault_log.newest.members().replacements().next().is_some();
    while recovery::has_flaw(hosts, fault_log) || lacks_vote() {
        if clock::now() >= deadline {
            return false;
        }
        clock::sleep(POLL_INTERVAL).await;
    }
    true
}

impl Phase<'_> {
    async fn run(
        &self,
        mut clients: Vec<Client>,
        injector: &FaultInjector,
        waits: &mut Vec<String>,
    ) -> Option<Finding> {
        let began = clock::now();
        if let Some(stuck) = run_round(&self.busy(&clients), |_| began + LASTS_MAX).await {
            *waits = waits::lines().await;
            let summary = format!("clients cannot {} in a healthy cluster", stuck.work.description());
            return Some(Finding::new(CHECK, format!("{summary}\n{}", self.describe(&stuck))));
        }

        for client in self.busy(&clients) {
            client.repeat_rounds();
        }
        let fault = onset::begin(self, injector).await;
        let image = self.fault_log.newest.image();
        for exempt in clients.extract_if(.., |client| !load::can_go_on(&client.work, &self.victims, &image)) {
            exempt.request_round();
        }

        let deadline = self.timeouts.deadline(self.spec.fault, fault.has_metadata_log);
        let stuck = self.check_progress(&clients, deadline).await;
        let mut finding = None;
        if let Some(stuck) = stuck {
            *waits = waits::lines().await;
            let detail = format!(
                "clients cannot {} while {}\n{fault}; the deadline was {deadline:.1?}, and {:.1?} more for a round\n{}",
                stuck.work.description(),
                self.spec.fault.description(),
                self.timeouts.round(self.spec.fault, deadline, &stuck, &self.victims),
                self.describe(&stuck),
            );
            finding = Some(Finding::new(CHECK, detail));
        } else if self.spec.checks_stale_responses {
            finding = self.check_stale_responses().await;
            self.produce_to_isolated().await;
        }
        fault.end(self, injector);
        finding
    }

    /// Creates a topic through a healthy broker, and checks what the first faulty broker answers about it.
    async fn check_stale_responses(&self) -> Option<Finding> {
        let recipient =
            |host: &BrokerHost| stale_responses::Broker { index: host.index, address: host.address() };
        let faulty = brokers(&self.victims.faulty).first().map(recipient)?;
        let healthy: Vec<_> = brokers(&self.victims.healthy).iter().map(recipient).collect();
        let rng = Stream::detached(self.tape.seed, "liveness/stale-answers");
        let began = world().elapsed();

        let search = stale_responses::find(healthy, faulty, rng);
        let violation = on_host("liveness-admin", host_numbers::LIVENESS_ADMIN, search).await.flatten()?;
        let detail = format!(
            "{}\nthe operations were sent while {}, and their times count from {:.3} s",
            violation.detail,
            self.spec.fault.description(),
            began.as_secs_f64(),
        );
        Some(Finding::new(violation.checker, detail))
    }

    /// Sends two records to the first faulty broker, further apart than it may acknowledge records in isolation. `isolated-leader`
    /// counts that time from a partition's first acknowledgement.
    async fn produce_to_isolated(&self) {
        if !matches!(self.spec.fault, LastingFault::Isolation { cut: Direction::Both }) {
            return;
        }
        let Some(faulty) = brokers(&self.victims.faulty).first().map(BrokerHost::address) else { return };

        let healthy = addresses(&brokers(&self.victims.healthy));
        let rng = Stream::detached(self.tape.seed, "liveness/stale-leader");
        let request_timeout = self.timeouts.request;
        let pause = self.timeouts.session + ISOLATION_MARGIN;
        let produce = async move {
            let send = || {
                stale_leader::produce(
                    healthy.clone(),
                    faulty,
                    load::first_partition(),
                    request_timeout,
                    rng.clone(),
                )
            };
            send().await;
            clock::sleep(pause).await;
            send().await;
        };
        on_host("liveness-producer", host_numbers::LIVENESS_PRODUCER, produce).await;
    }

    /// Requires a round of each busy client from the onset on, and then one of all. Returns a client that is late.
    async fn check_progress(&self, clients: &[Client], deadline: Duration) -> Option<Client> {
        let injected_at = clock::now();
        let allowance =
            |client: &Client| self.timeouts.round(self.spec.fault, deadline, client, &self.victims);
        let first = self.busy(clients);
        if let Some(stuck) = run_round(&first, |client| injected_at + deadline + allowance(client)).await {
            return Some(stuck);
        }

        clock::sleep_until(injected_at + if self.spec.awaits_deadline { deadline } else { NOTICED_WITHIN })
            .await;
        let due = clock::now().max(injected_at + deadline);
        let stuck = run_round(clients, |client| due + allowance(client)).await;
        if stuck.is_none() {
            norn_env::sometimes!("clients go on while a fault lasts");
        }
        stuck
    }

    /// The clients that work before the last round. New topics cost the most CPU time, so they wait unless the onset needs them.
    fn busy(&self, clients: &[Client]) -> Vec<Client> {
        let is_busy = |client: &&Client| match client.work {
            Work::IdleRecords(_) => false,
            Work::Topics { .. } => onset::needs_new_topics(self.spec.onset),
            _ => true,
        };
        clients.iter().filter(is_busy).cloned().collect()
    }

    /// The client's last failures, and the state of its partitions.
    fn describe(&self, client: &Client) -> String {
        let mut lines: Vec<_> = client.failures().iter().map(ToString::to_string).collect();
        lines.extend(load::describe_partitions(&client.work, &self.fault_log.newest.image()));
        lines.join("\n")
    }
}

/// Requests a round of each client, and waits for all. Returns the first client that exceeds its `limit`.
async fn run_round(clients: &[Client], limit: impl Fn(&Client) -> Instant) -> Option<Client> {
    for client in clients {
        client.request_round();
    }
    while !clients.iter().all(Client::is_done) {
        if let Some(stuck) = clients.iter().find(|client| !client.is_done() && clock::now() >= limit(client))
        {
            return Some(stuck.clone());
        }
        clock::sleep(POLL_INTERVAL).await;
    }
    None
}
