//! `secure-cluster`: an operator secures a running cluster with two rolling restarts, as the manual says.

use std::time::Duration;

use norn_env::clock;

use crate::faults::Fault;
use crate::faults::injector::FaultInjector;
use crate::world::security::{Stage, auth};

const POLL_MS: u64 = 100;
/// How often the operator polls a restarted node before restarting the next one regardless. Other faults may keep the node down.
const POLLS_MAX: u32 = 40;
/// How long a node then has to catch up.
const CATCHES_UP_MS: u64 = 500;
/// How long a change of the metadata may take after the faults, and then after the restart of the nodes whose disks have failed.
const CHANGED_WITHIN: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(120)];

impl FaultInjector {
    /// Secures the running cluster. Each step counts as a separate fault, with its own tolerated effects. Steps that remain when
    /// the faults end run without a pause.
    pub(in crate::faults) async fn secure_cluster(&self) {
        if self.security.stage() != Stage::Open {
            return;
        }
        self.note(&Fault::SecureCluster);
        self.roll(Stage::Mixed).await;
        self.complete(auth::admit_clients(None, &self.brokers)).await;
        self.security.move_clients();
        for broker in 0..self.brokers.len() {
            self.inject(Fault::LinkReset { broker, client: None }).await;
        }
        self.wait_ms(CATCHES_UP_MS).await;
        self.complete(auth::enforce(&self.brokers)).await;
        self.roll(Stage::Secured).await;
        self.security.complete();
    }

    /// Awaits a step that needs the quorum. If it never ends, the clients' checks fail.
    async fn complete(&self, step: impl Future<Output = ()>) {
        let mut step = std::pin::pin!(step);
        if clock::timeout_at(self.end.max(clock::now()) + CHANGED_WITHIN[0], &mut step).await.is_err() {
            self.heal();
            let _ = clock::timeout_at(clock::now() + CHANGED_WITHIN[1], step).await;
        }
    }

    /// Returns when no process of an earlier stage is left.
    async fn roll(&self, stage: Stage) {
        self.security.enter(stage);
        let former: Vec<_> = self.brokers.iter().map(|host| host.incarnation()).collect();
        for (host, former) in self.brokers.iter().zip(former) {
            let is_left = || host.is_running() && host.incarnation() == former;
            if is_left() {
                self.inject(Fault::GracefulStop { broker: host.index, down_ms: POLL_MS }).await;
            }
            // Another fault has asked the process to stop, and kills it if it does not.
            if is_left() && host.is_member() {
                host.ended().await;
            }
            for _ in 0..POLLS_MAX {
                if !host.is_member() || host.monitor().is_some() {
                    break;
                }
                self.wait_ms(POLL_MS).await;
            }
            self.wait_ms(if host.is_member() { CATCHES_UP_MS } else { 0 }).await;
        }
    }
}
