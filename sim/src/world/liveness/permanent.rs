//! `lasting-fault`: the liveness phase, whose fault lasts until the end of the run.
//!
//! - The topics of its `load` roll, expire, are trimmed and are cleaned all the time. The metadata at the onset say which clients are
//!   checked.
//! - Each of these clients must complete a round by the deadline, and then another. Some tapes begin that round only at the deadline.
//! - Each request must get its response by the deadline. Only a patient client can show that, since an impatient one gives up the
//!   request and succeeds with the next.
//! - Some tapes then check that a faulty broker gives no stale responses. That finding belongs to `metadata-linearizable`.
//!   An isolated broker also gets a record with `acks=1`, for `isolated-leader`.
//!
//! The invariants stay on. The rules on delays do not, since the faulty nodes never recover.

use std::time::Duration;

use norn_clients::workload::liveness::{Client, Settings, stale_leader, stale_responses};
use norn_env::clock;
use norn_env::sim::{Stream, probes, world};

use super::load::{self, Load};
use super::onset::{self, ActiveFault};
use super::{CHECK, Failed, PHASE_IS_DUE, PHASE_RUNS, Phase, becomes_true, fail, run_round};
use crate::faults::Direction;
use crate::faults::injector::FaultInjector;
use crate::report::Finding;
use crate::run::logs::PHASES;
use crate::tape::{LastingFault, Tape};
use crate::world::FaultLog;
use crate::world::{BrokerHost, Presence, addresses, brokers, host_numbers, members, on_host, recovery};

/// The least time from the onset to the last round. A node measures its free space once a second.
const NOTICED_WITHIN: Duration = Duration::from_millis(1_200);
/// The time beyond its session after which `isolated-leader` forbids any acknowledgement, however short the session is.
const ISOLATION_MARGIN: Duration = Duration::from_secs(7);

/// Runs the phase, if the tape has one and the cluster can lose a node.
pub async fn check(tape: &Tape, hosts: &[BrokerHost], injector: &FaultInjector) -> Result<(), Failed> {
    let Some(spec) = tape.liveness.clone() else { return Ok(()) };
    tracing::info!(target: PHASES, "Liveness");
    probes::hit(PHASE_IS_DUE);
    let fault_log = injector.fault_log();
    fault_log.disruptions.declare_stop();
    if !recovers(hosts, &fault_log).await {
        tracing::info!(target: "norn_sim::liveness", "the cluster is not whole");
        return Ok(());
    }
    let Some(phase) = Phase::new(CHECK, tape, spec, hosts, injector) else { return Ok(()) };
    probes::hit(PHASE_RUNS);

    let load = Load::plan(&phase);
    let _running = phase.start("liveness", host_numbers::LIVENESS_CLIENTS, &load).await?;
    let fault = onset::begin(&phase).await;
    let mut checked = phase.check_progress(load, &fault).await;
    if phase.spec.checks_stale_responses {
        if checked.is_ok()
            && let Some(finding) = phase.check_stale_responses().await
        {
            checked = fail(finding).await;
        }
        // A leader that ignores its isolation also misses the deadline, which must not hide that it loses records.
        phase.produce_to_isolated().await;
    }

    fault.end(&phase);
    if !phase.spec.fault.keeps_nodes() {
        // These nodes could not stop cleanly.
        for host in &phase.victims.faulty {
            host.take_down();
        }
    }
    checked
}

/// Restarts the nodes whose disks have failed, and waits until the cluster is whole. The check `stable` reports one that is not.
async fn recovers(hosts: &[BrokerHost], fault_log: &FaultLog) -> bool {
    let nodes = members(hosts);
    if nodes.iter().any(|host| host.presence() != Presence::Member) {
        return false;
    }
    for host in &nodes {
        host.heal();
    }

    let lacks_vote = || fault_log.newest.members().replacements().next().is_some();
    becomes_true(|| !recovery::has_flaw(hosts, fault_log) && !lacks_vote()).await
}

impl Phase<'_> {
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
        let settings = Settings::impatient(self.timeouts.request);
        let pause = self.timeouts.session + ISOLATION_MARGIN;
        let produce =
            stale_leader::produce_twice(healthy, faulty, load::first_partition(), settings, pause, rng);
        on_host("liveness-producer", host_numbers::LIVENESS_PRODUCER, produce).await;
    }

    /// Requires a round of each busy client from the onset on, and then one of all.
    async fn check_progress(&self, mut load: Load, fault: &ActiveFault) -> Result<(), Failed> {
        let image = self.fault_log.newest.image();
        let is_exempt = |client: &Client| !load::can_go_on(&client.work, &self.victims, &image);
        load.idle.retain(|client| !is_exempt(client));
        for exempt in load.busy.extract_if(.., |client| is_exempt(client)) {
            exempt.request_round();
        }

        let injected_at = clock::now();
        let deadline = self.timeouts.deadline(fault.has_metadata_log);
        let allowance = |client: &Client| self.timeouts.round(deadline, &client.work, &self.victims);
        // A request may be the first to meet the fault, so its deadline counts from when it is sent.
        let overdue_request = |client: &Client| {
            let limit = deadline + self.timeouts.response(&client.work);
            client.awaited().filter(|request| clock::now() > request.sent.max(injected_at) + limit)
        };
        let is_late = |client: &Client, due: clock::Instant| {
            overdue_request(client).is_some() || clock::now() >= due + allowance(client)
        };

        let mut stuck = run_round(&load.busy, |client| is_late(client, injected_at + deadline)).await;
        if stuck.is_none() {
            let pause = if self.spec.awaits_deadline { deadline } else { NOTICED_WITHIN };
            clock::sleep_until(injected_at + pause).await;
            let due = clock::now().max(injected_at + deadline);
            stuck = run_round(&[load.busy, load.idle].concat(), |client| is_late(client, due)).await;
        }
        let Some(stuck) = stuck else {
            norn_env::sometimes!("clients go on while a fault lasts");
            return Ok(());
        };

        let (symptom, delay) = match overdue_request(&stuck) {
            Some(request) => {
                let waited = clock::now() - request.sent;
                ("a request gets no response".to_owned(), format!("{request} has waited for {waited:.1?}"))
            }
            None => {
                let symptom = format!("clients cannot {}", stuck.work.description());
                (symptom, format!("{:.1?} more for a round", allowance(&stuck)))
            }
        };
        self.fail(format!(
            "{symptom} while {}\n{fault}; the deadline was {deadline:.1?}, and {delay}\n{}",
            self.spec.fault.description(),
            self.describe(&stuck),
        ))
        .await
    }
}
