//! The last member of each share group, which accepts all remaining records. It runs before the final read, so every record that
//! the final read finds was also available to this member.

use std::collections::BTreeMap;
use std::time::Duration;

use super::consumer::Consumer;
use super::offsets;
use crate::check::ShareEvent;
use crate::workload::actor::Actor;
use crate::workload::reading::{TRANSFERRED_IN_TIME, latest};
use crate::workload::share_plan::{ShareGroupPlan, SharePlan};

/// The time in which some start offset must move. Dead members, their locks and open transactions have timed out by then.
const MOVES_WITHIN: Duration = Duration::from_secs(60);

pub async fn run(actor: &mut Actor) {
    for group in actor.plan.clone().share_groups() {
        drain(actor, group.clone()).await;
    }
}

async fn drain(actor: &mut Actor, group: ShareGroupPlan) {
    let from_latest = group.from_latest;
    // By partition, the stored start offset and the end of the log.
    let mut bounds = BTreeMap::new();
    for tp in actor.plan.shared_partitions(&group) {
        let end = latest(actor, &tp).await;
        bounds.insert(tp, (-1, end));
    }

    let max_bytes = TRANSFERRED_IN_TIME;
    let plan =
        SharePlan { group, max_records: 2_000, max_bytes, max_wait_ms: 300, fussy_percent: 0, resets: false };
    let mut consumer = Consumer::new(actor, plan).await;
    let mut deadline = actor.history().now() + MOVES_WITHIN;
    while bounds.values().any(|(start, end)| start < end) && actor.history().now() < deadline {
        let _ = consumer.group.stay(actor).await;
        let mut behind = consumer.group.assigned.clone();
        behind.retain(|tp| bounds.get(tp).is_some_and(|(start, end)| start < end));
        if consumer.poll(actor, &behind).await.is_empty() {
            actor.cluster.pause().await;
        }
        for (tp, stored) in offsets::describe(actor, &mut consumer.group).await.unwrap_or_default() {
            if let Some((start, _)) = bounds.get_mut(&tp).filter(|(start, _)| *start < stored) {
                *start = stored;
                deadline = actor.history().now() + MOVES_WITHIN;
            }
        }
    }
    for (tp, (start, end)) in bounds {
        let at = actor.history().now();
        consumer.group.record(actor, &tp, ShareEvent::Drained { start, end, from_latest, at });
    }
    consumer.leave(actor).await;
}
