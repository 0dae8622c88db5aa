//! The state that a broker's group coordinators share, and the scheduling of their CPU-heavy jobs.

use std::sync::Arc;

use norn_core::group::{Event, GroupConfig, Job, JobKind};
use norn_env::{
    budget::Budget,
    clock::{self, Duration},
    task,
};
use norn_node::{controller::Controller, metrics::Metrics};

/// The maximum number of assignors that run concurrently on a broker. One large group does not block the others, and many groups
/// still use few threads.
const ASSIGNORS_MAX: u64 = 4;
/// The slices of pattern matching that run at once. First slices and later slices each have this limit, so slow patterns use
/// few cores.
const SLICES_MAX: u64 = 1;
/// The time slice for pattern matching. It ends with the first topic name after this time. Permits are fair, and a group has one
/// job at a time, so groups take turns.
const SLICE: Duration = Duration::from_millis(20);

/// The state that all group coordinators of a broker share.
pub struct GroupContext {
    pub config: GroupConfig,
    pub controller: Controller,
    pub metrics: Arc<Metrics>,
    assignors: Budget,
    first_slices: Budget,
    later_slices: Budget,
}

impl GroupContext {
    pub fn new(config: GroupConfig, controller: Controller, metrics: Arc<Metrics>) -> GroupContext {
        GroupContext {
            config,
            controller,
            metrics,
            assignors: Budget::new("assignors of groups", ASSIGNORS_MAX),
            first_slices: Budget::new("first slices of patterns", SLICES_MAX),
            later_slices: Budget::new("later slices of patterns", SLICES_MAX),
        }
    }

    /// Runs a job on a thread for blocking work. It is a task of its own: a coordinator that waits for space in its
    /// partition's queue does not poll its calls, and must not keep a permit meanwhile.
    pub(super) async fn run(self: Arc<Self>, job: Job) -> Event {
        let running = task::spawn("a job of a group", async move {
            let (permits, name) = match job.kind() {
                JobKind::Assignor => (&self.assignors, "assign partitions"),
                JobKind::FirstSlice => (&self.first_slices, "match patterns"),
                JobKind::LaterSlice => (&self.later_slices, "match patterns"),
            };
            let _permit = permits.acquire(1).await;
            let image = self.controller.image();
            task::blocking(name, move || {
                let end = clock::now() + SLICE;
                job.run_until(&*image, &|| clock::now() >= end)
            })
            .await
        });
        match running.await {
            Ok(event) => event,
            // The runtime is shutting down, and the coordinator with it.
            Err(_) => std::future::pending().await,
        }
    }
}
