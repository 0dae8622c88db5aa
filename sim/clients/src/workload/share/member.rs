//! A share consumer of the plan. Besides consuming, it drops its sessions and connections, deletes records that it has acquired,
//! and leaves during its group's scheduled breaks.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::consumer::Consumer;
use super::offsets;
use crate::check::TopicPartition;
use crate::workload::admin::delete_before;
use crate::workload::share_plan::SharePlan;
use crate::workload::{Actor, TrimPlan};

/// Each period of the history ends with a break, which gives the log cleaner time for a pass.
const PERIOD_MS: u64 = 17_000;
const BREAK_MS: u64 = 3_500;
/// The time that the other members get to leave before a reset.
const LEFT_WITHIN: Duration = Duration::from_millis(1_500);
/// The fraction of acquisitions after which DeleteRecords moves the log start offset into the acquired range, if the topic allows
/// that.
const TRIMMED: f64 = 0.15;
/// The fraction of processes that fetch from all partitions once they are assigned any, as a member with a stale assignment may.
/// The assignor itself lets members share a partition only if there are more members than partitions.
const GREEDY: f64 = 0.6;

/// Works until the end of the faults. The final reader consumes the rest.
pub async fn run(actor: &mut Actor, plan: SharePlan) {
    let all = actor.plan.shared_partitions(&plan.group);
    if all.is_empty() {
        return;
    }

    let is_greedy = actor.cluster.rng().chance(GREEDY);
    let mut consumer = Consumer::new(actor, plan).await;
    // The last offset that this process has acquired in each partition.
    let mut positions = BTreeMap::new();
    while actor.goes_on().await {
        if consumer.plan.group.has_breaks && rest_of_break(actor).is_some() {
            take_break(actor, &mut consumer, &positions).await;
            continue;
        }
        if consumer.group.stay(actor).await.is_err() {
            actor.cluster.pause().await;
        }
        if consumer.group.is_outdated {
            consumer.leave(actor).await;
            consumer = Consumer::new(actor, consumer.plan).await;
        }

        let assigned = &consumer.group.assigned;
        // A recreated topic may have partitions that a later incarnation lacks, so only the plan's partitions are fetched.
        let wanted: Vec<_> = all
            .iter()
            .filter(|tp| assigned.contains(tp) || (is_greedy && !assigned.is_empty()))
            .cloned()
            .collect();
        for (tp, offsets) in consumer.poll(actor, &wanted).await {
            trim(actor, &tp, &offsets).await;
            positions.insert(tp, *offsets.end());
        }
        match actor.cluster.rng().below(60) {
            0 => actor.cluster.hang_up(),
            1 => consumer.close_sessions(actor).await,
            _ => {}
        }
        actor.think().await;
    }
    let _op = actor.begin("leave its share group");
    consumer.leave(actor).await;
}

fn rest_of_break(actor: &Actor) -> Option<Duration> {
    let left_ms = PERIOD_MS - actor.history().now().as_millis() as u64 % PERIOD_MS;
    (left_ms <= BREAK_MS).then(|| Duration::from_millis(left_ms))
}

async fn take_break(actor: &mut Actor, consumer: &mut Consumer, positions: &BTreeMap<TopicPartition, i64>) {
    // The records of the last responses then wait for the end of the break.
    if actor.cluster.rng().chance(0.5) {
        actor.cluster.hang_up();
    }
    consumer.leave(actor).await;
    if consumer.plan.resets {
        actor.rest(LEFT_WITHIN).await;
        offsets::reset(actor, &mut consumer.group, positions).await;
    }
    if let Some(rest) = rest_of_break(actor) {
        actor.rest(rest).await;
    }
}

/// Sometimes deletes the records before one of these offsets, which is mostly within a batch.
async fn trim(actor: &mut Actor, tp: &TopicPartition, offsets: &RangeInclusive<i64>) {
    let is_allowed =
        actor.plan.topics.iter().any(|topic| *topic.name == *tp.topic && topic.trim == TrimPlan::Records);
    if is_allowed && !offsets.is_empty() && actor.cluster.rng().chance(TRIMMED) {
        let before = actor.cluster.rng().range(*offsets.start() as u64..*offsets.end() as u64 + 1);
        let (connection, _) = actor.cluster.leader(&tp.topic, tp.partition).await;
        let _ = delete_before(actor, &connection, tp, Some(before as i64)).await;
    }
}
