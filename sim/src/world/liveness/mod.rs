//! The harness for lasting faults: a minority of the nodes stays faulty, and the others serve clients by a deadline.
//!
//! The faults of a tape end within seconds, and checks tolerate their partitions' delays meanwhile. So no other check notices a node that
//! blocks a partition for as long as its fault lasts. A [`Phase`] runs after the checkers, on a cluster that has recovered:
//!
//! 1. Its clients create their topics, and complete a round of requests.
//! 2. `onset` begins the fault on the `victims`, at a time, a disk operation or a probe.
//! 3. The clients must complete further rounds by the `deadline`.
//!
//! A run has up to three such phases. The experiments `failover` and `slow_disks` lose one node, which then returns. `permanent`
//! is the liveness phase, with any fault and the full `load`.

mod deadline;
mod failover;
mod load;
mod onset;
mod permanent;
mod slow_disks;
mod victims;

use std::time::Duration;

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use norn_clients::workload::liveness::{Client, Settings, Work};
use norn_env::clock;
use norn_env::sim::{Stream, world};
use norn_env::task::{self, Tasks};
use tokio::sync::oneshot;

use self::deadline::Timeouts;
use self::load::Load;
use self::victims::Victims;
use super::{BrokerHost, FaultLog, addresses, brokers, members, on_host, recovery};
use crate::faults::injector::FaultInjector;
use crate::report::Finding;
use crate::run::waits;
use crate::tape::{Liveness, Tape};

/// The name of the liveness phase's check.
pub const CHECK: &str = "lasting-fault";
/// The probes of a run whose tape has a liveness phase, and of one that does not skip it.
pub const PHASE_IS_DUE: &str = "liveness phase is due";
pub const PHASE_RUNS: &str = "liveness phase runs";
/// The time limit for a step without a deadline, such as the return of a broker, which may recover thousands of segments.
const LASTS_MAX: Duration = Duration::from_secs(75);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A finding, and the wait-for report at its time.
pub struct Failed {
    pub finding: Finding,
    pub waits: Vec<String>,
}

async fn fail<T>(finding: Finding) -> Result<T, Failed> {
    Err(Failed { finding, waits: waits::lines().await })
}

/// Runs the phases that the tape has, up to the first finding. The liveness phase leaves its faulty nodes down.
pub async fn check(tape: &Tape, hosts: &[BrokerHost], injector: &FaultInjector) -> Result<(), Failed> {
    failover::check(tape, hosts, injector).await?;
    slow_disks::check(tape, hosts, injector).await?;
    recovery::await_verdict(hosts, &injector.fault_log()).await;
    permanent::check(tape, hosts, injector).await
}

/// One lasting fault, and what all steps of its check share.
struct Phase<'a> {
    /// The name of the check that its findings belong to.
    check: &'static str,
    tape: &'a Tape,
    spec: Liveness,
    hosts: &'a [BrokerHost],
    injector: &'a FaultInjector,
    victims: Victims,
    timeouts: Timeouts,
    /// The faults before the phase. Its metadata stay current.
    fault_log: FaultLog,
}

/// Keeps the clients of a phase running until it is dropped.
struct RunningClients {
    _end: oneshot::Sender<()>,
    _host: task::Handle<Option<()>>,
}

impl<'a> Phase<'a> {
    /// Returns `None` if the cluster can lose no node.
    fn new(
        check: &'static str,
        tape: &'a Tape,
        spec: Liveness,
        hosts: &'a [BrokerHost],
        injector: &'a FaultInjector,
    ) -> Option<Self> {
        let fault_log = injector.fault_log();
        let nodes = members(hosts);
        let victims = Victims::select(&spec, &nodes, &fault_log.newest.voters())?;
        let timeouts = Timeouts::new(tape, spec.fault, &nodes);
        Some(Self { check, tape, spec, hosts, injector, victims, timeouts, fault_log })
    }

    fn creator(&self, topic: CreatableTopic) -> Client {
        Client::new(Work::Creation(topic), Settings::impatient(self.timeouts.request))
    }

    /// Starts the clients on a host with this name and number. Returns once the topics exist, and each busy client has completed a
    /// round, which it then repeats.
    async fn start(&self, name: &'static str, number: u8, load: &Load) -> Result<RunningClients, Failed> {
        let (end, ended) = oneshot::channel::<()>();
        let seed = self.tape.seed;
        let bootstrap = addresses(&brokers(self.hosts));
        let clients = [&load.creators[..], &load.busy, &load.idle].concat();
        let work = async move {
            let mut tasks = Tasks::new();
            for (index, client) in clients.into_iter().enumerate() {
                let rng = Stream::detached(seed, &format!("{name}/{index}"));
                tasks.spawn("liveness client", client.run(bootstrap.clone(), rng));
            }
            let _ = task::idle(|| "the end of the phase".into(), ended).await;
        };
        let running = RunningClients { _end: end, _host: task::spawn(name, on_host(name, number, work)) };

        self.complete_round(&load.creators, LASTS_MAX, "in a healthy cluster").await?;
        self.complete_round(&load.busy, LASTS_MAX, "in a healthy cluster").await?;
        for client in &load.busy {
            client.repeat_rounds();
        }
        Ok(running)
    }

    /// Fails with a finding of the phase's check. The HTML report opens with the times of the message in view.
    async fn fail<T>(&self, detail: String) -> Result<T, Failed> {
        let now_s = world().elapsed().as_secs_f64();
        fail(Finding::new(self.check, format!("{detail}\nchecked at {now_s:.3} s"))).await
    }

    /// Requires a round of each client within `limit`. A finding names the `occasion`.
    async fn complete_round(
        &self,
        clients: &[Client],
        limit: Duration,
        occasion: &str,
    ) -> Result<(), Failed> {
        let due = clock::now() + limit;
        let Some(stuck) = run_round(clients, |_| clock::now() >= due).await else { return Ok(()) };
        let work = stuck.work.description();
        self.fail(format!("clients cannot {work} within {limit:?} {occasion}\n{}", self.describe(&stuck)))
            .await
    }

    /// The client's last failures, and the state of its partitions.
    fn describe(&self, client: &Client) -> String {
        let mut lines: Vec<_> = client.failures().iter().map(ToString::to_string).collect();
        lines.extend(load::describe_partitions(&client.work, &self.fault_log.newest.image()));
        lines.join("\n")
    }
}

/// Requests a round of each client, and waits for all. Returns the first client that is late.
async fn run_round(clients: &[Client], is_late: impl Fn(&Client) -> bool) -> Option<Client> {
    for client in clients {
        client.request_round();
    }
    while !clients.iter().all(Client::is_done) {
        if let Some(stuck) = clients.iter().find(|client| !client.is_done() && is_late(client)) {
            return Some(stuck.clone());
        }
        clock::sleep(POLL_INTERVAL).await;
    }
    None
}

/// Waits until the condition holds. Returns false if it does not within [`LASTS_MAX`].
async fn becomes_true(condition: impl Fn() -> bool) -> bool {
    let deadline = clock::now() + LASTS_MAX;
    while !condition() {
        if clock::now() >= deadline {
            return false;
        }
        clock::sleep(POLL_INTERVAL).await;
    }
    true
}
