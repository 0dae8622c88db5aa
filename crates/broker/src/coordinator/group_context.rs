//! What the group coordinators of a broker share, and how their jobs take turns.

use std::sync::Arc;

use norn_core::group::{Event, GroupConfig, Job};
use norn_env::{budget::Budget, task};

use crate::{controller::Controller, metrics::Metrics};

/// Assignors and patterns that run at once on a broker: a large group does not stop the others, and many groups take few
/// threads.
const JOBS_MAX: u64 = 4;

/// What all group coordinators of a broker share.
pub(crate) struct GroupContext {
    pub config: GroupConfig,
    pub controller: Controller,
    pub metrics: Arc<Metrics>,
    jobs: Budget,
}

impl GroupContext {
    pub fn new(config: GroupConfig, controller: Controller, metrics: Arc<Metrics>) -> GroupContext {
        GroupContext { config, controller, metrics, jobs: Budget::new("jobs of groups", JOBS_MAX) }
    }

    /// Runs a job on a thread for blocking work. It is a task of its own: a coordinator that waits for space in its
    /// partition's queue does not poll its calls, and must not keep a permit meanwhile.
    pub(super) async fn run(self: Arc<Self>, job: Job) -> Event {
        let running = task::spawn("a job of a group", async move {
            let _permit = self.jobs.acquire(1).await;
            let image = self.controller.image();
            task::blocking("assign partitions", move || job.run(&*image)).await
        });
        match running.await {
            Ok(event) => event,
            // The runtime is shutting down, and the coordinator with it.
            Err(_) => std::future::pending().await,
        }
    }
}
