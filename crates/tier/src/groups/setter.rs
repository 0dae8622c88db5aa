//! The client and server sides of the call that sets a group's offsets in a restored topic.

use std::{collections::BTreeMap, sync::Arc};

use norn_coordinators::{
    coordinator::{CoordinatorHandle, await_response},
    groups::OFFSETS_TOPIC,
};
use norn_core::{
    group::{
        self, Coordinator, CopyRequest, Event, PartitionCommit, Response, TopicCommits,
        share::{ShareEvent, ShareResponse},
    },
    metadata::Topic,
};
use norn_env::backoff::Backoff;
use norn_env::clock::{self, Duration, Instant};
use norn_env::stall::Awaited;
use norn_node::rpc::{
    CallResult, Handler, RestoreOffsetsRequest, RestoreOffsetsResponse, RestoredOffset, topic_id,
};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId},
};

use super::TierGroups;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The outcome for each offset that the group lacked or had with another value: an error, or `None` if the offset was set.
type Outcomes = Vec<Option<ErrorCode>>;

impl TierGroups {
    /// Sends the request to the group's coordinator, and retries while the coordinator is loading or moving.
    pub(crate) async fn set_offsets(
        &self,
        request: &RestoreOffsetsRequest,
        retry_until: Instant,
    ) -> RestoreOffsetsResponse {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut set = 0;
        loop {
            let response = self.call(request).await.unwrap_or_else(|error| respond(vec![Some(error)]));
            set += response.set;
            let error = ErrorCode::try_from_code(response.code as i16);
            if error.is_none_or(|error| !error.is_retriable()) || clock::now() >= retry_until {
                return RestoreOffsetsResponse { set, code: response.code };
            }
            backoff.pause("restore the offsets of a group", Awaited::Anything).await;
        }
    }

    async fn call(&self, request: &RestoreOffsetsRequest) -> Result<RestoreOffsetsResponse, ErrorCode> {
        let controller = &self.context.controller;
        let deadline = clock::now() + CALL_TIMEOUT;
        if controller.image().topic_by_name(OFFSETS_TOPIC).is_none() {
            (self.create_offsets_topic)(deadline).await?;
        }
        if request.is_share {
            (self.create_share_topic)(deadline).await?;
        }

        let leader = controller.image().topic_by_name(OFFSETS_TOPIC).and_then(|topic| {
            topic.partition(group::partition_for(&request.group, topic.partition_count()))?.leader
        });
        let leader = leader.ok_or(ErrorCode::CoordinatorNotAvailable)?;
        controller
            .calls()
            .ask(leader, request.clone(), deadline)
            .await
            .ok_or(ErrorCode::CoordinatorNotAvailable)
    }

    async fn set_here(
        &self,
        request: RestoreOffsetsRequest,
        deadline: Instant,
    ) -> Result<Outcomes, ErrorCode> {
        let image = self.context.controller.image();
        let topic = topic_id(&request.topic).and_then(|id| image.topic(id));
        let topic = topic.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let coordinator = self.coordinators.for_key(&request.group)?;
        if request.is_share {
            set_starts(&coordinator, topic.id, request, deadline).await
        } else {
            commit(&coordinator, topic, request, deadline).await
        }
    }
}

impl Handler<RestoreOffsetsRequest> for TierGroups {
    async fn handle(
        &self,
        request: RestoreOffsetsRequest,
        deadline: Instant,
    ) -> CallResult<RestoreOffsetsRequest> {
        Ok(respond(self.set_here(request, deadline).await.unwrap_or_else(|error| vec![Some(error)])))
    }
}

fn respond(outcomes: Outcomes) -> RestoreOffsetsResponse {
    let set = outcomes.iter().filter(|error| error.is_none()).count() as u32;
    // An offset that was committed in this cluster is not a failure, so its code must not hide a real error.
    let error = outcomes.into_iter().flatten().min_by_key(|error| *error == CopyRequest::COMMITTED_HERE);
    RestoreOffsetsResponse { set, code: error.map_or(0, |error| error.code().into()) }
}

async fn commit(
    coordinator: &CoordinatorHandle,
    topic: &Topic,
    requested: RestoreOffsetsRequest,
    deadline: Instant,
) -> Result<Outcomes, ErrorCode> {
    // The stored offset may have been lowered, and would then belong to another leader epoch.
    let partitions = requested.offsets.into_iter().map(|restored: RestoredOffset| PartitionCommit {
        partition: PartitionIndex(restored.partition),
        offset: Offset(restored.offset),
        leader_epoch: LeaderEpoch::NONE,
        metadata: Some(restored.metadata.into()),
    });
    let commits =
        TopicCommits { topic: topic.name.clone(), topic_id: topic.id, partitions: partitions.collect() };
    let request = CopyRequest::of_restore(requested.group.into(), vec![commits]);
    let response = coordinator.submit(deadline, move |slot| Event::CopyOffsets { slot, request }).await?;
    let Response::CommitOffsets(response) = await_response(response, deadline).await? else {
        return Err(ErrorCode::UnknownServerError);
    };
    Ok(response.topics.into_iter().flat_map(|(_, outcomes)| outcomes).map(|outcome| outcome.error).collect())
}

/// Sets the start offsets of the partitions for which the share group has no state. The coordinator refuses while it has members.
async fn set_starts(
    coordinator: &CoordinatorHandle,
    topic: TopicId,
    request: RestoreOffsetsRequest,
    deadline: Instant,
) -> Result<Outcomes, ErrorCode> {
    let group: Arc<str> = request.group.into();
    let id = group.clone();
    let response =
        coordinator.query(deadline, move |state: &Coordinator| state.share_partitions(&id)).await?;
    let stored = await_response(response, deadline).await??;

    let mut outcomes = vec![];
    let mut offsets = BTreeMap::new();
    for restored in request.offsets {
        let partition = PartitionIndex(restored.partition);
        if stored.initialized.get(&topic).is_some_and(|partitions| partitions.contains(&partition)) {
            outcomes.push(Some(CopyRequest::COMMITTED_HERE));
        } else {
            offsets.insert(PartitionId::new(topic, partition), Some(Offset(restored.offset)));
        }
    }
    if offsets.is_empty() {
        return Ok(outcomes);
    }

    let keys: Vec<_> = offsets.keys().copied().collect();
    let event = move |slot| Event::Share(ShareEvent::AlterOffsets { slot, group, offsets });
    let response = coordinator.submit(deadline, event).await?;
    let Response::Share(ShareResponse::Offsets(result)) = await_response(response, deadline).await? else {
        return Err(ErrorCode::UnknownServerError);
    };
    let failures = result.map_err(|refusal| refusal.code)?;
    outcomes.extend(keys.iter().map(|key| failures.get(key).copied()));
    Ok(outcomes)
}
