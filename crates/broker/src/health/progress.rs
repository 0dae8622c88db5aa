//! Tracks the progress of a broker's startup, for `/readyz` and the log.

use std::{fmt, pin::pin};

use norn_env::{
    clock::{self, Duration},
    select,
    task::Shutdown,
};
use norn_node::levels::AWAITING_UPGRADE;
use tokio::sync::watch;
use tracing::{info, warn};

/// The time between two log messages about a slow step.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// The steps of startup, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum StartStep {
    #[default]
    TakePorts,
    OpenDirectories,
    RecoverMetadata,
    /// This step runs only if the metadata log is corrupt or missing.
    RepairMetadata,
    JoinQuorum,
    FindLogs,
    Register,
    /// This step runs only if the cluster's feature level is too low for this build.
    AwaitUpgrade,
    OpenPartitions,
    Unfence,
    /// Clients are served from now on.
    Done,
}

impl StartStep {
    /// Returns whether the step ends only once a majority of the voters has responded, or has raised the feature level.
    pub fn needs_quorum(self) -> bool {
        matches!(
            self,
            StartStep::JoinQuorum | StartStep::Register | StartStep::AwaitUpgrade | StartStep::Unfence
        )
    }
}

impl fmt::Display for StartStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StartStep::TakePorts => "binding the ports of the listeners",
            StartStep::OpenDirectories => "opening the data directories",
            StartStep::RecoverMetadata => "recovering the cluster's metadata",
            StartStep::RepairMetadata => {
                "waiting for a majority of the voters, to replace this node's metadata log"
            }
            StartStep::JoinQuorum => "waiting for the metadata quorum to have a leader",
            StartStep::FindLogs => "finding the logs in the data directories",
            StartStep::Register => "waiting for the controller to register this broker",
            StartStep::AwaitUpgrade => AWAITING_UPGRADE,
            StartStep::OpenPartitions => "opening the partitions",
            StartStep::Unfence => "waiting for the controller to unfence this broker",
            StartStep::Done => "done",
        })
    }
}

/// Publishes the current startup step.
pub(crate) struct Progress {
    pub step: watch::Sender<StartStep>,
    pub shutdown: Shutdown,
}

impl Progress {
    /// Like [`step`](Self::step), but returns `None` as soon as the broker gets its shutdown signal.
    pub async fn step_or_stop<T>(&self, step: StartStep, work: impl Future<Output = T>) -> Option<T> {
        let mut shutdown = self.shutdown.clone();
        select! {
            done = self.step(step, work) => Some(done),
            _ = shutdown.signaled() => None,
        }
    }

    /// Runs a step without a timeout. Logs every few seconds that startup is still waiting for the step.
    pub async fn step<T>(&self, step: StartStep, work: impl Future<Output = T>) -> T {
        self.step.send_replace(step);
        let mut work = pin!(work);
        loop {
            match clock::wait_until(clock::now() + LOG_INTERVAL, &mut work).await {
                Ok(done) => return done,
                Err(_) if step.needs_quorum() => warn!("still starting: {step}"),
                Err(_) => info!("still starting: {step}"),
            }
        }
    }
}
