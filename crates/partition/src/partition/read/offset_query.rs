//! Asks the leaders of partitions which offsets consumers can read, for the lag of groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use futures::future::join_all;
use norn_env::{clock::Instant, task};
use norn_node::{
    controller::Controller,
    rpc::{CallResult, Handler, HighWatermarks, PartitionValue},
};
use norn_protocol::types::{NodeId, Offset, PartitionId};

use crate::partition::PartitionService;

/// The number of partitions that take about a millisecond to process.
const PARTITIONS_AT_ONCE: usize = 2000;

impl Handler<HighWatermarks> for PartitionService {
    async fn handle(&self, requested: HighWatermarks, _: Instant) -> CallResult<HighWatermarks> {
        let requested: Vec<_> = requested.partitions.iter().filter_map(PartitionValue::id).collect();
        let led = self.table().readable_offsets(&requested).into_iter();
        let (partitions, log_starts) =
            led.map(|(id, offsets)| (PartitionValue::new(id, offsets.end.0), offsets.start.0)).unzip();
        Ok(HighWatermarks { partitions, log_starts })
    }
}

/// The offsets from the log start to the high watermark, of those partitions whose leaders answer in time.
pub async fn readable_offsets(
    controller: &Controller,
    partitions: &[PartitionId],
    deadline: Instant,
) -> BTreeMap<PartitionId, Range<Offset>> {
    let image = controller.image();
    let is_long = partitions.len() > PARTITIONS_AT_ONCE;
    let mut by_leader: BTreeMap<NodeId, BTreeSet<PartitionId>> = BTreeMap::new();
    task::compute(is_long, || {
        for &id in partitions {
            if let Some(leader) = image.partition(id).and_then(|partition| partition.leader) {
                by_leader.entry(leader).or_default().insert(id);
            }
        }
    });

    let mut calls = Vec::with_capacity(by_leader.len());
    for (leader, partitions) in by_leader {
        let partitions = partitions.into_iter().map(|id| PartitionValue::new(id, 0)).collect();
        calls.push(controller.calls().ask(
            leader,
            HighWatermarks { partitions, log_starts: vec![] },
            deadline,
        ));
    }
    let responses = join_all(calls).await;
    task::compute(is_long, || responses.into_iter().flatten().flat_map(offsets_in).collect())
}

fn offsets_in(response: HighWatermarks) -> impl Iterator<Item = (PartitionId, Range<Offset>)> {
    let starts = response.log_starts.into_iter();
    starts
        .zip(response.partitions)
        .filter_map(|(start, end)| Some((end.id()?, Offset(start)..Offset(end.value))))
}
