//! Waits for moves, and measures what they still have to copy.

use std::collections::BTreeMap;

use norn_core::nodes::listed;
use norn_env::task::Shutdown;
use norn_protocol::NodeId;

use super::plan::{Plan, PlannedMove};
use crate::client::{Client, ClientError, Disks, Leaders, Partition, through_failover};
use crate::columns::count;
use crate::node::moves::{Polling, total_size};
use crate::output::Meter;
use crate::replicas;

pub enum Ended {
    Done,
    Interrupted,
}

/// Waits until none of the partitions moves.
pub async fn wait(
    client: &mut Client,
    plan: &Plan,
    interrupted: &mut Shutdown,
) -> Result<Ended, ClientError> {
    let mut unfinished = plan.clone();
    let mut meter = Meter::start();
    let mut polling = Polling::start();
    loop {
        let moves = through_failover(async || replicas::moves(client).await).await?;
        unfinished.retain(|partition, _| moves.contains_key(partition));
        if unfinished.is_empty() {
            return Ok(Ended::Done);
        }

        if meter.is_due() {
            let report = describe(client, &unfinished).await;
            meter.show(|| {
                format!("{} of {} left, {report}", unfinished.len(), count(plan.len(), "partition"))
            });
        }
        norn_env::select! {
            () = interrupted.signaled() => return Ok(Ended::Interrupted),
            () = polling.pause() => {}
        }
    }
}

/// Describes what the moves still have to copy, and the brokers that hold them up.
async fn describe(client: &mut Client, plan: &Plan) -> String {
    let left = total(&bytes_left(client, plan).await, plan);
    let Ok(running) = client.brokers().await else { return format!("{left} to copy") };
    let mut down: Vec<i32> = plan.values().flat_map(|planned| planned.target.iter().copied()).collect();
    down.retain(|node| !running.contains(node));
    down.sort_unstable();
    down.dedup();
    if down.is_empty() {
        return format!("{left} to copy");
    }
    format!("{left} to copy; brokers that are down: {}", listed(down.into_iter().map(NodeId)))
}

/// Returns the bytes that the new replicas of each partition lack. Omits a partition whose size is unknown.
pub async fn bytes_left(client: &mut Client, plan: &Plan) -> BTreeMap<Partition, u64> {
    let mut copied = plan.clone();
    copied.retain(|_, planned| !planned.added().is_empty());
    let wholes = sizes(client, &copied, |planned| planned.present.leader).await;

    let mut left: BTreeMap<Partition, u64> = plan.keys().map(|partition| (partition.clone(), 0)).collect();
    left.retain(|partition, _| wholes.contains_key(partition) || !copied.contains_key(partition));
    let added_max = copied.values().map(|planned| planned.added().len()).max().unwrap_or(0);
    for at in 0..added_max {
        copied.retain(|_, planned| planned.added().len() > at);
        let copies = sizes(client, &copied, |planned| planned.added().get(at).copied()).await;
        for partition in copied.keys() {
            if let Some((left, whole)) = left.get_mut(partition).zip(wholes.get(partition)) {
                *left += whole.saturating_sub(copies.get(partition).copied().unwrap_or(0));
            }
        }
    }
    left
}

/// Returns the size of one replica of each partition, on the broker that `broker_of` chooses.
async fn sizes(
    client: &mut Client,
    plan: &Plan,
    broker_of: impl Fn(&PlannedMove) -> Option<i32>,
) -> BTreeMap<Partition, u64> {
    let mut hosts = Leaders::default();
    for (partition, planned) in plan {
        hosts.insert(partition.clone(), broker_of(planned).unwrap_or(-1));
    }
    let disks = Disks::of_leaders(client, &hosts, &hosts.partitions(), &mut Vec::new()).await;

    let size = |(partition, planned): (&Partition, &PlannedMove)| {
        Some((partition.clone(), disks.replica(&partition.0, partition.1, broker_of(planned)?)?))
    };
    plan.iter().filter_map(size).collect()
}

pub fn total(left: &BTreeMap<Partition, u64>, plan: &Plan) -> String {
    total_size(plan.keys().map(|partition| left.get(partition).copied()))
}
