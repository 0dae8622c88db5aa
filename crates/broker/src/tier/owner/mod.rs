//! A broker's part in its cluster's ownership of the store. [`norn_core::tier::OwnerWatch`] decides.
//!
//! The `keeper` checks the store and renews the lease. It publishes its `standing`, which the other tasks consult before they change
//! anything. During the `startup`, tiered partitions reject records.

mod keeper;
mod standing;
mod startup;

use std::sync::Arc;

use futures::future::join;
use norn_env::{clock, select, task};
use uuid::Uuid;

use self::keeper::{Keeper, Next};
pub(super) use self::{keeper::holder, standing::Standing};
use super::{claims::Checker, error::TierError, reporter::Reporter, TierContext};
use crate::status::TierWork;

/// Runs as long as the store with this id is the cluster's.
pub(super) async fn run(context: Arc<TierContext>, id: Uuid) {
    join(startup::run(&context), check_regularly(&context, id)).await;
}

async fn check_regularly(context: &Arc<TierContext>, id: Uuid) {
    let standing = &context.standing;
    let mut reporter = Reporter::new(context, TierWork::Check, "this broker".to_owned());
    let mut checker = Checker::new(context.clone(), id);
    let mut keeper = Keeper::new(context.clone(), id);
    loop {
        if !standing.is_needed() {
            reporter.succeeded();
            context.verified.send_replace(None);
            keeper.pause().await;
            task::idle(|| "a use of the remote storage".into(), standing.changed.notified()).await;
            continue;
        }

        let began = clock::now();
        let is_guarded = context.is_guarded();
        let interval = if is_guarded { context.manifest_interval() } else { context.settings.task_interval };
        let outcome = if is_guarded {
            Box::pin(keeper.check()).await
        } else {
            Box::pin(checker.check()).await.map(|()| Next::Later)
        };
        match outcome {
            Ok(Next::AtOnce) => continue,
            Ok(Next::Later) => reporter.succeeded(),
            // These are states of the store, which an earlier check would not change.
            Err(error @ (TierError::Superseded(_) | TierError::Closed(_) | TierError::Unfenced(_))) => {
                let _ = clock::timeout_at(began + interval, reporter.failed(error)).await;
            }
            Err(error) => {
                let _ = clock::timeout_at(clock::now() + interval, reporter.failed(error)).await;
                continue;
            }
        }

        let due = task::idle(
            || "the next check of the remote storage".into(),
            clock::sleep_until(began + interval),
        );
        select! {
            () = standing.changed.notified() => {}
            () = due => {}
        }
    }
}
