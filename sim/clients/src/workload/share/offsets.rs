//! What an operator does with the start offsets of a share group: describe, alter and delete them.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::*;

use super::group::Group;
use crate::check::{ShareEvent, TopicPartition};
use crate::client::topic_name;
use crate::workload::actor::Actor;
use crate::workload::requests;

/// The errors that guarantee that nothing was changed.
const REFUSALS: [ResponseError; 2] = [NonEmptyGroup, GroupIdNotFound];
/// How far a reset goes back at most.
const REWOUND_MAX: u64 = 60;

/// The ways to reset start offsets.
#[derive(Clone, Copy)]
enum ResetKind {
    DeleteGroup,
    DeleteOffsets,
    AlterOffset,
}

/// The stored start offsets of the group.
pub async fn describe(actor: &mut Actor, group: &mut Group) -> Result<BTreeMap<TopicPartition, i64>, i16> {
    let request = requests::share_starts(&group.plan.name);
    let response = group.ask(actor, request, &[GroupIdNotFound]).await?;
    let mut starts = BTreeMap::new();
    for topic in response.groups.iter().flat_map(|described| &described.topics) {
        for part in topic.partitions.iter().filter(|part| part.error_code == 0) {
            if let Some(tp) = group.partition(topic.topic_id, part.partition_index) {
                starts.insert(tp, part.start_offset);
            }
        }
    }
    Ok(starts)
}

/// Moves the start offset of a partition to about this consumer's position, or deletes the offsets of its topic, or the group.
pub async fn reset(actor: &mut Actor, group: &mut Group, positions: &BTreeMap<TopicPartition, i64>) {
    let rng = actor.cluster.rng().clone();
    let drawn = rng.below(positions.len().max(1) as u64);
    let Some((tp, position)) = positions.iter().nth(drawn as usize) else {
        return;
    };
    let mut partitions = actor.plan.shared_partitions(&group.plan);
    let kind = match rng.below(6) {
        0 => ResetKind::DeleteGroup,
        1 => ResetKind::DeleteOffsets,
        _ => ResetKind::AlterOffset,
    };
    let reset = actor.history().next_id();
    let to = match kind {
        ResetKind::DeleteGroup | ResetKind::DeleteOffsets => 0,
        ResetKind::AlterOffset => (position + 1 - rng.below(REWOUND_MAX) as i64).max(0),
    };

    partitions.retain(|other| match kind {
        ResetKind::DeleteGroup => true,
        ResetKind::DeleteOffsets => other.topic == tp.topic,
        ResetKind::AlterOffset => other == tp,
    });
    for tp in &partitions {
        group.record(actor, tp, ShareEvent::ResetSent { reset, to, at: actor.history().now() });
    }

    let response = match kind {
        ResetKind::DeleteGroup => {
            let request = DeleteGroupsRequest::default().with_groups_names(vec![group.id()]);
            group.ask(actor, request, &REFUSALS).await.map(drop)
        }
        ResetKind::DeleteOffsets => {
            let topic = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name(&tp.topic));
            let request = DeleteShareGroupOffsetsRequest::default().with_group_id(group.id());
            group.ask(actor, request.with_topics(vec![topic]), &REFUSALS).await.map(drop)
        }
        ResetKind::AlterOffset => {
            let request = requests::set_share_starts(&group.plan.name, &tp.topic, &[(tp.partition, to)]);
            group.ask(actor, request, &REFUSALS).await.map(drop)
        }
    };
    if response.is_ok() || REFUSALS.iter().any(|refusal| response == Err(refusal.code())) {
        for tp in &partitions {
            let at = actor.history().now();
            group.record(actor, tp, ShareEvent::ResetDone { reset, acked: response.is_ok(), at });
        }
    }
}
