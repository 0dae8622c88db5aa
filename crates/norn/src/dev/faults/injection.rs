//! Executes faults. Each has a task from the moment when it is due until it has healed.

use norn_env::clock::{self, Duration};
use norn_env::select;
use norn_env::task::Tasks;

use super::{Fault, FaultError, Kind, SharedSchedule, groups, leaders, processes, spacing};
use crate::dev::cluster::Nodes;
use crate::dev::process::app_tree;

/// How long a fault may need to take effect and to heal, beside its duration.
pub const INJECTION_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a failed transaction waits for its abort. This is the default of `transaction.timeout.ms`.
const ABORT_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two questions to the cluster.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Owns the tasks of the faults, until it is dropped.
pub async fn run(shared_schedule: SharedSchedule, nodes: Nodes) {
    let mut injections = Tasks::<()>::new();
    let mut started = 0;
    loop {
        select! {
            Some(_) = injections.join_next(), if !injections.is_empty() => continue,
            () = shared_schedule.until(move |schedule| schedule.due().len() > started) => {}
        }
        let fault = shared_schedule.read(|schedule| schedule.fault(schedule.due()[started]).clone());
        started += 1;
        let name = format!("fault {}", fault.id);
        injections.spawn(
            name,
            Injection { fault, nodes: nodes.clone(), shared_schedule: shared_schedule.clone() }.run(),
        );
    }
}

pub struct Injection {
    /// The fault as it was when it became due.
    pub fault: Fault,
    pub nodes: Nodes,
    pub shared_schedule: SharedSchedule,
}

impl Injection {
    async fn run(self) {
        let deadline = clock::now() + self.fault.spec.duration() + INJECTION_TIMEOUT;
        let outcome = clock::timeout_at(deadline, Box::pin(self.execute())).await;
        let error = outcome.unwrap_or(Err(FaultError::TimedOut)).err();
        self.shared_schedule
            .update(|schedule| schedule.ended(self.fault.id, error.map(|error| error.to_string())));
    }

    async fn execute(&self) -> Result<(), FaultError> {
        spacing::let_clients_catch_up(self).await;

        let target = &self.fault.target;
        let delay = self.fault.spec.delay();
        match self.fault.spec.fault {
            Kind::MoveLeader | Kind::MoveCoordinator => leaders::move_all(self).await?,
            Kind::RestartNode => processes::restart(self).await?,
            Kind::KillNode => processes::kill(self).await?,
            Kind::KillLeader => processes::kill_leader(self).await?,
            Kind::FreezeNode => processes::freeze(self).await?,
            Kind::ExpireMember | Kind::ExpireAfterCommit => groups::expire_member(self).await?,
            Kind::Rebalance => groups::rebalance(self).await?,
            Kind::Crash | Kind::CrashAfterRequest => {
                app_tree::kill(target.app_pid.expect("a crash is due only while the application runs")).await;
                self.struck("the application was killed".to_owned());
            }
            Kind::LoseResponse => {
                self.struck(format!(
                    "the response of node {} to client {} was lost",
                    target.node, target.client
                ));
            }
            Kind::FailTransaction => {
                let id = target.transactional_id().unwrap_or_default();
                self.struck(format!("a transaction of {id} got an error that requires an abort"));
                self.until_client_is_reached(ABORT_TIMEOUT).await;
            }
            Kind::SlowResponses => spacing::persist_delay(self, format!("responses took {delay:?}")).await,
            Kind::Throttle => {
                spacing::persist_delay(self, format!("clients were throttled by {delay:?}")).await
            }
            Kind::TooFewReplicas => self.persist("records with acks=all were rejected".to_owned()).await,
        }
        Ok(())
    }

    /// Publishes the effect, which also releases a request that waits for the fault.
    pub fn struck(&self, effect: String) {
        self.shared_schedule.update(|schedule| schedule.struck(self.fault.id, effect));
    }

    /// Publishes the effect, and waits for the fault's duration.
    pub async fn persist(&self, effect: String) {
        self.struck(effect);
        self.pause(self.fault.spec.duration()).await;
    }

    /// Waits, unless the fault is lifted.
    pub async fn pause(&self, duration: Duration) {
        let id = self.fault.id;
        self.shared_schedule.wait(duration, move |schedule| !schedule.fault(id).is_in_force).await;
    }

    pub async fn until_client_is_reached(&self, limit: Duration) {
        let id = self.fault.id;
        let reached = self.shared_schedule.wait(limit, move |schedule| {
            let fault = schedule.fault(id);
            fault.has_reached_client || !fault.is_in_force
        });
        reached.await;
    }
}
