//! The faults of `norn dev`. Each is something that a Kafka cluster may do to a correct application, and each heals by itself.
//!
//! A seed or the control port arms a fault in the schedule. The relays report requests to the schedule until the fault is due.
//! A task then executes it, with signals and with ordinary requests: the nodes have no hook for faults.

mod fault;
mod groups;
mod injection;
mod leaders;
mod members;
mod observed_request;
mod plan;
mod processes;
mod rotation;
mod schedule;
mod shared_schedule;
mod spacing;
mod spec;
#[cfg(test)]
mod tests;

use norn_env::clock::{self, Duration};
use norn_env::net::Listener;
use norn_env::task::Tasks;

pub use self::fault::{Fault, FaultId, Moment, State, Verdict};
pub use self::groups::remove_members;
pub use self::members::Member;
pub use self::observed_request::{Content, ObservedRequest};
pub use self::plan::Choice;
pub use self::processes::FAILOVER_NODES_MIN;
pub use self::schedule::{AppExit, FAULTS_MAX, Rejection, Schedule};
pub use self::shared_schedule::SharedSchedule;
pub use self::spec::{Api, Kind, MILLIS_MAX, Spec, SpecError};
use super::cluster::{NodeError, Nodes};
use super::report::Reporter;
use super::{control, relay};
use crate::client::ClientError;

/// How long the cluster may take to become healthy after a fault.
const HEALING_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a fault has not struck, or has not healed.
#[derive(Debug, thiserror::Error)]
pub enum FaultError {
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(
        "nothing could move: no such partition exists with a second replica in sync. \
         Create the topic first, or use a group or a transaction before you move its coordinator"
    )]
    NothingToMove,
    #[error("the group is empty, or is rebalancing already")]
    UnstableGroup,
    #[error("the cluster has not responded in time")]
    TimedOut,
}

pub struct Listeners {
    pub relays: Vec<NodeListeners>,
    pub control: Listener,
    /// A name under which the control port may be reached.
    pub advertised_host: String,
}

/// The ports that a node advertises.
pub struct NodeListeners {
    pub id: i32,
    pub client: Listener,
    pub peer: Listener,
}

/// Owns the relays, the control port and the tasks of faults. Dropping it ends them.
pub struct Faults {
    shared_schedule: SharedSchedule,
    nodes: Nodes,
    _tasks: Tasks<()>,
}

impl Faults {
    /// Call this before the nodes start, since they find each other through the relays.
    pub fn start(listeners: Listeners, nodes: Nodes, schedule: Schedule, reporter: Reporter) -> Faults {
        let shared_schedule = SharedSchedule::new(schedule);

        let transactions = relay::Transactions::default();
        let mut tasks = Tasks::new();
        for ports in listeners.relays {
            let name = format!("relays of node {}", ports.id);
            let relays = relay::serve(
                ports,
                nodes.clone(),
                shared_schedule.clone(),
                reporter.clone(),
                transactions.clone(),
            );
            tasks.spawn(name, relays);
        }
        tasks.spawn(
            "control port",
            control::serve(
                listeners.control,
                listeners.advertised_host,
                nodes.clone(),
                shared_schedule.clone(),
                reporter,
            ),
        );
        tasks.spawn("faults", injection::run(shared_schedule.clone(), nodes.clone()));
        Faults { shared_schedule, nodes, _tasks: tasks }
    }

    pub fn shared_schedule(&self) -> SharedSchedule {
        self.shared_schedule.clone()
    }

    /// Ends all faults, and waits for a healthy cluster.
    pub async fn finish(&mut self) -> Result<(), FaultError> {
        self.shared_schedule.update(Schedule::end);
        self.shared_schedule
            .wait(injection::INJECTION_TIMEOUT, |schedule| !schedule.faults().iter().any(Fault::is_active))
            .await;
        self.nodes.until_healthy(clock::now() + HEALING_TIMEOUT).await?;
        Ok(())
    }

    /// The faults that have struck, in that order.
    pub fn struck(&self) -> Vec<Fault> {
        self.shared_schedule.read(|schedule| {
            let due = schedule.due().iter().map(|id| schedule.fault(*id));
            due.filter(|fault| fault.effect.is_some()).cloned().collect()
        })
    }

    /// The faults that could not be injected, and the requested ones that never became due.
    pub fn missed(&self) -> Vec<Fault> {
        self.shared_schedule.read(|schedule| {
            let missed =
                schedule.faults().iter().filter(|fault| fault.effect.is_none() && fault.error.is_some());
            missed.cloned().collect()
        })
    }
}
