//! The offsets and errors of tiered partitions, and the bytes that await their deletion. This needs no store.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::{
    metadata::Topic,
    tier::api::{PAGE, PartitionStatus, Source, TopicState, Waiting},
};
use norn_env::task;
use norn_protocol::types::{LeaderEpoch, NodeId, PartitionIndex, TopicId};

use super::catalog;
use crate::TierContext;

/// Returns the status of the partitions that follow `after`, ordered by topic name.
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
        error: view.and_then(|_| context.shared_status.tier_error(topic.id, index.0)),
    }
}

/// Returns the pending deletions of the partitions and deleted topics that follow `after`.
pub(super) async fn waiting(
    context: &TierContext,
    is_led: bool,
    after: Option<(TopicId, Option<i32>)>,
) -> Vec<Waiting> {
    let image = context.controller.catch_up().await;
    task::compute(true, || {
        let mut ids: BTreeSet<_> = image.deleted_tiers().collect();
        ids.extend(image.topics().filter(|topic| topic.uses_store()).map(|topic| topic.id));
        let deleted: BTreeMap<_, _> =
            context.waiting.for_deleted().into_iter().map(|(id, name, bytes)| (id, (name, bytes))).collect();

        let rows_of = |id: &TopicId| {
            let state = catalog::state_in(&image, *id).unwrap_or(TopicState::Unknown);
            if let Some(topic) = image.topic(*id) {
                return waiting_partitions(context, topic, state);
            }
            let (name, bytes) = deleted.get(id).cloned().unzip();
            let topic = name.unwrap_or_default();
            vec![Waiting {
                topic_id: *id,
                topic,
                partition: None,
                leader: None,
                state,
                bytes,
                is_trimmed: false,
            }]
        };
        let first = after.map_or(TopicId::NONE, |(topic, _)| topic);
        let rows = ids.range(first..).flat_map(rows_of);
        rows.filter(|row| Some(row.key()) > after && (!is_led || row.bytes.is_some())).take(PAGE).collect()
    })
}

fn waiting_partitions(context: &TierContext, topic: &Topic, state: TopicState) -> Vec<Waiting> {
    let mut rows = vec![];
    for (index, tier) in topic.tiers().filter(|(_, tier)| topic.is_tiered() || tier.is_trimmed) {
        let leader = topic.partition(index).and_then(|partition| partition.leader);
        let is_led = leader == Some(context.controller.node());
        rows.push(Waiting {
            topic_id: topic.id,
            topic: topic.name.to_string(),
            partition: Some(index.0),
            leader,
            state,
            bytes: if is_led { context.waiting.for_partition(topic.id, index.0) } else { None },
            is_trimmed: tier.is_trimmed,
        });
    }
    rows
}
