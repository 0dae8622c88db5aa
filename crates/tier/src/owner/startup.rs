//! Ends the period after startup in which tiered partitions reject records, unless a check of the store ends it first.
//!
//! A restart looks the same as a startup from a disk snapshot, after which the store may already have records at the next
//! offsets. A peer that has kept running knows the difference, so a rolling restart never waits for the store.

use futures::{StreamExt, future::join, stream::FuturesUnordered};
use norn_env::backoff::Backoff;
use norn_env::{
    clock::{self, Duration, Instant},
    task,
};
use norn_node::{
    rpc::{CallResult, Handler, StoreStatusRequest, StoreStatusResponse},
    status::TierWork,
};
use tracing::warn;

use crate::TierContext;

const ASK_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// A wait that lasts this long counts as a failure.
const REPORTED_AFTER: Duration = Duration::from_secs(2);

impl Handler<StoreStatusRequest> for TierContext {
    async fn handle(&self, _: StoreStatusRequest, _: Instant) -> CallResult<StoreStatusRequest> {
        Ok(StoreStatusResponse {
            accepts_records: !self.shared_status.tier.awaits_store(),
            is_member: self.owner_status.is_member(&self.controller.image()),
        })
    }
}

pub(super) async fn run(context: &TierContext) {
    join(learn_from_peers(context), limit_wait(context)).await;
}

async fn learn_from_peers(context: &TierContext) {
    let mut backoff = Backoff::new(PAUSE_MIN, ASK_TIMEOUT);
    // This also runs for an unused store. Otherwise this broker would start a new owner epoch at the store's next use, and wait
    // for its own peers' leases to go silent.
    let mut is_first = true;
    while !has_learned(context) {
        if std::mem::take(&mut is_first) || context.owner_status.is_needed() {
            ask_peers(context).await;
        }
        task::idle(
            || "the next question about the store's owner".into(),
            clock::idle_for(backoff.next_pause()),
        )
        .await;
    }
}

fn has_learned(context: &TierContext) -> bool {
    let image = context.controller.image();
    // A cluster that has resigned needs a new epoch, which this broker will see committed.
    let has_resigned = image.tier_store().is_some_and(|store| store.is_superseded);
    !context.shared_status.tier.awaits_store() && (has_resigned || context.owner_status.is_member(&image))
}

async fn ask_peers(context: &TierContext) {
    let controller = &context.controller;
    let deadline = clock::now() + ASK_TIMEOUT;
    let mut responses = FuturesUnordered::new();
    for broker in controller.image().brokers() {
        if broker.node != controller.node() && !broker.fenced {
            responses.push(controller.calls().ask(broker.node, StoreStatusRequest {}, deadline));
        }
    }

    while let Some(response) = responses.next().await {
        let Some(response) = response.filter(|response| response.accepts_records) else { continue };
        // The peer may just have committed that the tiers are outdated.
        if controller.current_image(clock::now() + ASK_TIMEOUT).await.is_err() {
            return;
        }
        context.shared_status.tier.end_wait();
        if response.is_member {
            context.shared_status.tier.end_wait_for_owner();
            context.owner_status.set_vouched();
            context.owner_status.changed.notify_one();
            return;
        }
    }
}

async fn limit_wait(context: &TierContext) {
    let failures = &context.shared_status.tier;
    let began = clock::now();
    while failures.awaits_store() {
        let waited = clock::now() - began;
        let limit = context.effective_config.remote_startup_wait(&context.controller.image());
        if limit.is_some_and(|limit| waited >= limit) {
            warn!(
                "tiered partitions accept records without the remote storage, because \
                 remote.log.startup.wait.ms has elapsed"
            );
            context.shared_status.tier.end_wait();
            break;
        }
        if waited >= REPORTED_AFTER {
            let cause = "tiered partitions reject records until the remote storage has answered";
            failures.failed(TierWork::Startup, "the startup", &cause);
        }
        context.tick().await;
    }
    failures.succeeded(TierWork::Startup);
}
