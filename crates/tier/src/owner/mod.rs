//! A broker's part in its cluster's ownership of the store. [`norn_core::tier::OwnerWatch`] decides.
//!
//! The `keeper` checks the store and renews the lease. It publishes its status (`owner_status`), which the other tasks consult
//! before they change anything. During the `startup`, tiered partitions reject records.

mod keeper;
mod owner_status;
mod startup;

use std::sync::Arc;

use futures::future::join;
use norn_env::{
    clock::{self, Duration},
    select, task,
    watched_task::WatchedTask,
};
use norn_node::status::TierWork;
use uuid::Uuid;

use self::keeper::{Keeper, Next, REPORTED_AFTER};
pub(super) use self::{keeper::holder, owner_status::OwnerStatus};
use super::{TierContext, error::TierError, reporter::Reporter};

/// The longest pause after a failed check, while tiered partitions reject records.
const STARTUP_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Runs as long as the store with this id is the cluster's.
pub(super) async fn run(context: Arc<TierContext>, id: Uuid) {
    join(startup::run(&context), check_regularly(&context, id)).await;
}

async fn check_regularly(context: &Arc<TierContext>, id: Uuid) {
    let owner_status = &context.owner_status;
    let mut reporter = Reporter::new(context, TierWork::Check, "this broker".to_owned());
    let mut keeper = Keeper::new(context.clone(), id);
    let watched_task = WatchedTask::new("store checks");
    loop {
        watched_task.due_in(context.settings.task_interval);
        if !owner_status.is_needed() {
            reporter.succeeded();
            context.verified.send_replace(None);
            keeper.pause().await;
            watched_task.due_at(None);
            task::idle(|| "a use of the remote storage".into(), owner_status.changed.notified()).await;
            continue;
        }

        let began = clock::now();
        let mut interval = context.manifest_interval();
        match Box::pin(keeper.check()).await {
            Ok(Next::AtOnce) => continue,
            Ok(Next::Later) => reporter.succeeded(),
            Ok(Next::Soon) => {
                reporter.succeeded();
                interval = interval.min(REPORTED_AFTER);
            }
            // These errors describe the state of the store, so an earlier retry would not help.
            Err(
                error @ (TierError::Superseded(_)
                | TierError::Closed(_)
                | TierError::Unfenced(_)
                | TierError::Leased(_)
                | TierError::AwaitsSilence(_)
                | TierError::Moved(_)
                | TierError::Contested(_)),
            ) => {
                reporter.report(&error);
            }
            Err(error) => {
                let pause_max = if context.shared_status.tier.awaits_store() {
                    interval.min(STARTUP_PAUSE_MAX)
                } else {
                    interval
                };
                select! {
                    _ = clock::wait_until(clock::now() + pause_max, reporter.failed(error)) => {}
                    () = owner_status.changed.notified() => {}
                }
                continue;
            }
        }

        let due =
            task::idle(|| "the next check of the remote storage".into(), clock::idle_until(began + interval));
        select! {
            () = owner_status.changed.notified() => {}
            () = due => {}
        }
    }
}
