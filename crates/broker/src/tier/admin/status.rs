//! The offsets and errors of tiered partitions. This needs no store.

use norn_core::{
    metadata::Topic,
    tier::api::{PartitionStatus, Source, PAGE},
};
use norn_env::task;
use norn_protocol::types::{LeaderEpoch, NodeId, PartitionIndex};

use crate::tier::TierContext;

/// The partitions that follow `after`, by the names of their topics.
pub(super) async fn page(
    context: &TierContext,
    is_led: bool,
    after: Option<(String, i32)>,
) -> Vec<PartitionStatus> {
    let image = context.controller.catch_up().await;
    let (name, last) = after.unwrap_or_default();
    task::compute(true, || {
        let tiered = image.topics_by_name_from(&name).filter(|topic| topic.is_tiered());
        let all = tiered.flat_map(|topic| {
            topic.partitions().map(move |(index, partition)| (topic, index, partition.leader))
        });
        all.skip_while(|(topic, index, _)| *topic.name == *name && index.0 <= last)
            .filter(|(.., leader)| !is_led || *leader == Some(context.controller.node()))
            .map(|(topic, index, leader)| status(context, topic, index, leader))
            .take(PAGE)
            .collect()
    })
}

fn status(
    context: &TierContext,
    topic: &Topic,
    index: PartitionIndex,
    leader: Option<NodeId>,
) -> PartitionStatus {
    let replica = context.partitions.table().resolve(None, topic.id, index.0).ok();
    let view = replica.map(|replica| replica.view()).filter(|view| view.epoch != LeaderEpoch::NONE);
    let tier = topic.tier(index).unwrap_or_default();
    let start = view.as_ref().map_or(tier.start, |view| view.log_start);
    PartitionStatus {
        topic: topic.name.to_string(),
        source: Source { cluster: context.cluster.to_string(), topic_id: topic.id },
        partition: index.0,
        leader,
        start,
        tiered_end: tier.end.max(start),
        tiered_bytes: tier.bytes,
        local: view.as_ref().map(|view| (view.log.start.max(start), view.high_watermark)),
        error: view.and_then(|_| context.board.tier_error(topic.id, index.0)),
    }
}
