//! DescribeShareGroupOffsets (key 90, KIP-932): the stored start offsets of share groups, and their lag (KIP-1226). The group's
//! coordinator knows which partitions have a state, the share coordinators know the offsets, and the leaders know the logs.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use kafka_protocol::messages::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, TopicName,
    describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestTopic as RequestedTopic,
    describe_share_group_offsets_response::{
        DescribeShareGroupOffsetsResponseGroup as GroupOffsets,
        DescribeShareGroupOffsetsResponsePartition as PartitionOffset,
        DescribeShareGroupOffsetsResponseTopic as TopicOffsets,
    },
};
use norn_coordinators::{coordinator::Coordinators, share::state::ShareStates};
use norn_core::{
    acl::{Operation, Resource},
    group::{Coordinator, share::StoredPartitions},
    metadata::Image,
    share_state::{Outcome, Request, ShareKey, Snapshot, StateError},
};
use norn_env::clock::{self, Duration, Instant};
use norn_node::{budgets::Budgets, controller::Controller};
use norn_partition::partition::readable_offsets;
use norn_protocol::types::{LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId};

use super::{
    Access, Call, Yielder,
    common::{
        coordinators::{
            group::{COORDINATOR_TIMEOUT, query_group},
            share_group::{denial, error_fields},
        },
        limits::listing::{Listing, RESPONSE_FULL, response_full_message},
        request::strings::{shared_str, str_bytes},
    },
};
use crate::server::Reply;

/// How long the share coordinators may take for one group. A partition without a response then has an error.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

const LAG_SINCE: i16 = 1;
/// How long the leaders may take for one group. The lag of a partition without a response stays unknown.
const LAG_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of full share-partition states that are read concurrently. Each may be a megabyte.
const STATES_AT_ONCE: usize = 16;

pub(super) async fn handle(
    call: Call,
    request: DescribeShareGroupOffsetsRequest,
    coordinators: &Arc<Coordinators>,
    controller: &Controller,
    budgets: &Budgets,
) -> Reply {
    let responder = call.responder();
    let deadline = call.received + COORDINATOR_TIMEOUT;
    let access = call.access.clone();
    let coordinators = coordinators.clone();
    let controller = controller.clone();
    let mut groups = Listing::new(responder, budgets);
    Reply::Pending(Box::pin(async move {
        let states = ShareStates::new(controller.clone());
        for requested in request.groups {
            let id = requested.group_id;
            let topics = requested.topics;
            let response = || GroupOffsets::default().with_group_id(id.clone());
            let described = async {
                let stored =
                    query_group(&access, &coordinators, deadline, &id, Coordinator::share_partitions).await;
                let stored = match stored.map_err(error_fields) {
                    Ok(stored) => stored,
                    Err((code, message)) => {
                        return response().with_error_code(code).with_error_message(message);
                    }
                };
                let image = controller.image();
                let mut topics = match topics {
                    Some(topics) => named(topics, &access, &image).await,
                    None => all(&stored, &access, &image),
                };
                let group = shared_str(&id);
                fill(&mut topics, &group, &stored, &states, deadline).await;
                if responder.version >= LAG_SINCE {
                    fill_lags(&mut topics, &group, &controller, &states, deadline).await;
                }
                response().with_topics(topics)
            };
            let refusal = || {
                response().with_error_code(RESPONSE_FULL.code()).with_error_message(response_full_message())
            };
            groups.add(described, refusal).await;
        }
        groups.respond(
            DescribeShareGroupOffsetsResponse::default(),
            DescribeShareGroupOffsetsResponse::with_groups,
        )
    }))
}

fn without_offset(index: i32) -> PartitionOffset {
    let partition = PartitionOffset::default().with_partition_index(index);
    partition.with_start_offset(Offset::NONE.0).with_leader_epoch(LeaderEpoch::NONE.0)
}

/// Returns the requested topics, without offsets yet. A denied topic has no id. As in Kafka, a missing topic has no error.
async fn named(requested: Vec<RequestedTopic>, access: &Access, image: &Image) -> Vec<TopicOffsets> {
    let mut topics = Vec::with_capacity(requested.len());
    let mut yielder = Yielder::default();
    for RequestedTopic { topic_name, partitions: indexes, .. } in requested {
        yielder.tick().await;
        let allowed = access.check(Operation::Describe, Resource::topic(&topic_name)).await;
        let topic_id = allowed
            .ok()
            .and_then(|()| image.topic_by_name(&topic_name))
            .map_or(TopicId::NONE, |topic| topic.id);
        let (code, message) = allowed.err().map_or((0, None), |code| error_fields(denial(code)));
        let mut partitions = Vec::with_capacity(indexes.len());
        for index in indexes {
            yielder.tick().await;
            partitions.push(without_offset(index).with_error_code(code).with_error_message(message.clone()));
        }
        topics.push(
            TopicOffsets::default()
                .with_topic_name(topic_name)
                .with_topic_id(topic_id.0)
                .with_partitions(partitions),
        );
    }
    topics
}

/// The topics for which the group has state, and which the client may describe, as yet without offsets.
fn all(stored: &StoredPartitions, access: &Access, image: &Image) -> Vec<TopicOffsets> {
    let existing = stored.names.keys().filter_map(|topic_id| image.topic(*topic_id));
    let allowed = existing.filter(|topic| access.permits(Operation::Describe, Resource::topic(&topic.name)));
    let topics = allowed.map(|topic| {
        TopicOffsets::default()
            .with_topic_name(TopicName(str_bytes(&topic.name)))
            .with_topic_id(topic.id.0)
            .with_partitions(stored.partitions(topic.id).map(|index| without_offset(index.0)).collect())
    });
    let mut topics: Vec<TopicOffsets> = topics.filter(|topic| !topic.partitions.is_empty()).collect();
    topics.sort_by(|one, other| one.topic_name.as_str().cmp(other.topic_name.as_str()));
    topics
}

/// Sets the offsets of those partitions that have a state.
async fn fill(
    topics: &mut [TopicOffsets],
    group: &Arc<str>,
    stored: &StoredPartitions,
    states: &ShareStates,
    deadline: Instant,
) {
    let mut outcomes = BTreeMap::<PartitionId, Outcome>::new();
    let mut yielder = Yielder::default();
    for topic in topics.iter() {
        for partition in &topic.partitions {
            yielder.tick().await;
            let key = PartitionId::new(TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
            if stored.contains(key) {
                outcomes.insert(key, Err(StateError::Unavailable));
            }
        }
    }

    let summarize = |key: &PartitionId| (ShareKey::new(group.clone(), *key), Request::Summarize);
    let requests = outcomes.keys().map(summarize).collect();
    let responses = states.ask_all(requests, deadline.min(clock::now() + READ_TIMEOUT)).await;
    for (outcome, response) in outcomes.values_mut().zip(responses) {
        *outcome = response;
    }
    for topic in topics {
        for partition in &mut topic.partitions {
            yielder.tick().await;
            let key = PartitionId::new(TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
            match outcomes.get(&key) {
                None | Some(Ok(None) | Err(StateError::Missing)) => {}
                Some(Ok(Some(snapshot))) => {
                    partition.start_offset = snapshot.progress.start_offset.unwrap_or(Offset::NONE).0;
                    partition.leader_epoch = snapshot.leader_epoch.0;
                }
                Some(Err(error)) => {
                    partition.error_code = error.error_code().code();
                    partition.error_message = Some(str_bytes(&error.to_string()));
                }
            }
        }
    }
}

/// Sets the lag of those partitions that have a start offset.
async fn fill_lags(
    topics: &mut [TopicOffsets],
    group: &Arc<str>,
    controller: &Controller,
    states: &ShareStates,
    deadline: Instant,
) {
    let mut started = BTreeMap::<PartitionId, &mut PartitionOffset>::new();
    let mut yielder = Yielder::default();
    for topic in topics {
        for partition in &mut topic.partitions {
            yielder.tick().await;
            if partition.start_offset >= 0 {
                let key =
                    PartitionId::new(TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
                started.insert(key, partition);
            }
        }
    }

    let keys: Vec<_> = started.keys().copied().collect();
    let mut readable = readable_offsets(controller, &keys, deadline.min(clock::now() + LAG_TIMEOUT)).await;
    // The lag needs the full state, which alone says which records after the start offset are finished.
    let mut behind = vec![];
    for (key, described) in started {
        yielder.tick().await;
        match readable.remove(&key) {
            Some(offsets) if described.start_offset < offsets.end.0 => behind.push((key, offsets, described)),
            Some(_) => described.lag = 0,
            None => {}
        }
    }

    let deadline = deadline.min(clock::now() + READ_TIMEOUT);
    for chunk in behind.chunks_mut(STATES_AT_ONCE) {
        let mut requests = Vec::with_capacity(chunk.len());
        for (key, ..) in &*chunk {
            requests.push((ShareKey::new(group.clone(), *key), Request::Read));
        }
        let outcomes = states.ask_all(requests, deadline).await;
        for ((_, offsets, described), outcome) in chunk.iter_mut().zip(outcomes) {
            if let Ok(Some(state)) = outcome {
                describe_with_lag(described, &state, offsets);
            }
        }
    }
}

/// Fills all fields from the same state snapshot. The start offset may have moved since the summary was read, and the lag is
/// counted from it.
fn describe_with_lag(described: &mut PartitionOffset, state: &Snapshot, readable: &Range<Offset>) {
    let Some(start) = state.progress.start_offset else { return };
    let Some(lag) = state.progress.lag(readable) else { return };
    described.start_offset = start.0;
    described.leader_epoch = state.leader_epoch.0;
    described.lag = lag;
}

#[cfg(test)]
mod tests {
    use norn_core::share_state::{Progress, Version};

    use super::*;

    #[test]
    fn a_lag_comes_with_the_start_offset_from_which_it_counts() {
        let version = Version { state_epoch: 1, snapshot_epoch: 4 };
        for (start, lag) in [(17, 6), (20, 3)] {
            let progress = Progress { start_offset: Some(Offset(start)), batches: vec![] };
            let state = Snapshot { version, leader_epoch: LeaderEpoch(9), progress };
            let mut described = PartitionOffset::default().with_start_offset(18);
            describe_with_lag(&mut described, &state, &(Offset(17)..Offset(23)));
            assert_eq!((described.start_offset, described.leader_epoch, described.lag), (start, 9, lag));
        }
    }
}
