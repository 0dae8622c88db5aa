//! OffsetCommit (key 8). The commits are sent to the group's coordinator in chunks that each fit into one batch. Each chunk is
//! committed atomically. Partitions that do not exist get their error in this handler.
//!
//! From version 10 on a request names its topics by id, so that a late commit cannot reach a new topic of the same name.

use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, TopicName,
    offset_commit_request::OffsetCommitRequestTopic,
    offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic},
};
use norn_coordinators::coordinator::{Coordinators, await_response};
use norn_core::{
    acl::{Operation, Resource},
    group::{CommitRequest, Event, PartitionCommit, Response, TopicCommits},
    metadata::{Image, Topic},
    mirror::epochs::Lineage,
};
use norn_env::clock::Instant;
use norn_node::controller::Controller;
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, Offset, PartitionIndex, TopicId},
};
use tokio::sync::oneshot;

use super::{
    Call, Change, Responder, Yielder,
    common::{
        admin::change::word,
        authorization::access::{Denied, Need},
        coordinators::group,
        request::strings,
    },
};
use crate::server::{self, Reply};

/// From this version on, the error for a group that does not exist is GROUP_ID_NOT_FOUND.
const GROUP_ID_NOT_FOUND_SINCE: i16 = 9;
const TOPIC_IDS_SINCE: i16 = 10;

pub(super) async fn handle(
    call: Call,
    mut request: OffsetCommitRequest,
    coordinators: &Coordinators,
    controller: &Controller,
) -> Reply {
    let responder = call.responder();
    let deadline = call.received + group::COORDINATOR_TIMEOUT;
    coordinators.await_loaded(request.group_id.0.as_str()).await;
    let names = resolve_names(&mut request.topics, call.version, &controller.image()).await;
    let denied = call.access.denied(&names, |name| Need::new(Operation::Read, Resource::topic(name))).await;
    let image = controller.image();
    let chunks = chunks(&request, &image, &denied).await;
    let commit = CommitRequest {
        group_id: strings::shared_str(&request.group_id.0),
        generation: request.generation_id_or_member_epoch,
        member_id: strings::shared_str(&request.member_id),
        instance_id: strings::nullable_shared_str(&request.group_instance_id),
        retention_ms: (call.version <= 4 && request.retention_time_ms >= 0)
            .then_some(request.retention_time_ms),
        knows_group_id_not_found: call.version >= GROUP_ID_NOT_FOUND_SINCE,
        transaction: None,
        topics: vec![],
    };
    let event = |topics| {
        let request = CommitRequest { topics, ..commit.clone() };
        move |slot| Event::CommitOffsets { slot, request }
    };
    let events = chunks.into_iter().map(event).collect();
    let group_id = commit.group_id.clone();
    let outsider = (commit.generation < 0).then(|| call.client.clone());
    let resetter = outsider.as_ref().filter(|client| !client.keeps_committing(&group_id));
    let change =
        resetter.map(|client| Change::new(client, format_args!("set offsets of group {}", word(&group_id))));
    let submitted = group::submit_chunks(&call, coordinators, &commit.group_id, events).await;
    Reply::Pending(Box::pin(async move {
        let results = results(submitted, denied, deadline).await;
        if let Some(change) = change {
            results.audit(change);
        }
        if let Some(client) = outsider
            && results.has_success()
        {
            client.note_commit(group_id);
        }
        encode(responder, &request, &image, results).await
    }))
}

/// Resolves the names of topics that have only an id, and returns the names to authorize. An unknown id gets no name.
async fn resolve_names(
    topics: &mut [OffsetCommitRequestTopic],
    version: i16,
    image: &Image,
) -> Vec<TopicName> {
    let mut names = Vec::with_capacity(topics.len());
    let mut yielder = Yielder::default();
    for requested in topics {
        yielder.tick().await;
        if version >= TOPIC_IDS_SINCE {
            let Some(topic) = image.topic(TopicId(requested.topic_id)) else { continue };
            requested.name = TopicName(strings::borrowed_str_bytes(&topic.name));
        }
        names.push(requested.name.clone());
    }
    names
}

/// Finds a requested topic. It must still have the requested id, since it may have been replaced while the ACLs were checked.
fn find<'a>(requested: &OffsetCommitRequestTopic, image: &'a Image) -> Option<&'a Topic> {
    let topic: &Topic = image.topic_by_name(requested.name.as_str())?;
    let id_matches = requested.topic_id.is_nil() || requested.topic_id == topic.id.0;
    id_matches.then_some(topic)
}

/// Waits for the coordinator's responses to all chunks.
pub(super) async fn results(
    submitted: Vec<Result<oneshot::Receiver<Response>, ErrorCode>>,
    denied: Denied,
    deadline: Instant,
) -> group::PartitionResults {
    let mut results = group::PartitionResults::without(denied);
    for response in submitted {
        let response = match response {
            Ok(response) => await_response(response, deadline).await,
            Err(error) => Err(error),
        };
        match response {
            Ok(Response::CommitOffsets(response)) => results.add(response).await,
            Ok(_) => results.chunk_error = Some(ErrorCode::UnknownServerError),
            Err(error) => results.chunk_error = Some(error),
        }
    }
    results
}

/// The commits for existing partitions of permitted topics. A request without topics gives one empty chunk, with which the coordinator validates
/// the member.
pub(super) async fn chunks(
    request: &OffsetCommitRequest,
    image: &Image,
    denied: &Denied,
) -> Vec<Vec<TopicCommits>> {
    let mut chunks = group::Chunks::default();
    let mut yielder = Yielder::default();
    for requested in &request.topics {
        yielder.tick().await;
        let topic = find(requested, image);
        let Some(topic) = topic.filter(|topic| !denied.contains(&topic.name)) else { continue };
        let name = strings::shared_str(&requested.name.0);
        chunks.start_topic();
        for requested in &requested.partitions {
            yielder.tick().await;
            let partition = PartitionIndex(requested.partition_index);
            if topic.partition(partition).is_none() {
                continue;
            }

            let metadata = strings::nullable_shared_str(&requested.committed_metadata);
            let bytes = name.len() + request.group_id.len() + metadata.as_ref().map_or(0, |text| text.len());
            let leader_epoch = LeaderEpoch(requested.committed_leader_epoch);
            let mut offset = Offset(requested.committed_offset);
            if let Some(lineage) = Lineage::of(topic, partition) {
                offset = lineage.resumed_offset(offset, leader_epoch);
            }
            let commit = PartitionCommit { partition, offset, leader_epoch, metadata };
            let new_topic = || TopicCommits { topic: name.clone(), topic_id: topic.id, partitions: vec![] };
            if let Some(commits) = chunks.topic_for_next(bytes, new_topic) {
                commits.partitions.push(commit);
            }
        }
    }

    let mut chunks = chunks.finish();
    if chunks.is_empty() && request.topics.is_empty() {
        chunks.push(vec![]);
    }
    chunks
}

/// Encodes the results in the order of the request.
async fn encode(
    responder: Responder,
    request: &OffsetCommitRequest,
    image: &Image,
    results: group::PartitionResults,
) -> server::Response {
    let mut yielder = Yielder::default();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        yielder.tick().await;
        let indexes = topic.partitions.iter().map(|partition| partition.partition_index);
        let codes = if responder.version >= TOPIC_IDS_SINCE && find(topic, image).is_none() {
            indexes.map(|index| (index, ErrorCode::UnknownTopicId.code())).collect()
        } else {
            results.codes(image, topic.name.as_str(), indexes, &mut yielder).await
        };
        let response = |(index, code)| {
            OffsetCommitResponsePartition::default().with_partition_index(index).with_error_code(code)
        };
        let partitions = codes.into_iter().map(response).collect();
        topics.push(
            OffsetCommitResponseTopic::default()
                .with_name(topic.name.clone())
                .with_topic_id(topic.topic_id)
                .with_partitions(partitions),
        );
    }
    responder.respond(&OffsetCommitResponse::default().with_topics(topics))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use kafka_protocol::messages::{ApiKey, offset_commit_request::OffsetCommitRequestPartition};

    use super::*;

    #[test]
    fn very_many_partitions_are_processed_with_yields() {
        norn_env::testing::run(|| async {
            let partitions = vec![OffsetCommitRequestPartition::default()];
            let topics = vec![OffsetCommitRequestTopic::default().with_partitions(partitions); 1000];
            let request = OffsetCommitRequest::default().with_topics(topics);
            let image = Image::default();
            assert!(chunks(&request, &image, &Denied::default()).now_or_never().is_none());
            let responder =
                Responder { key: ApiKey::OffsetCommit, version: 8, correlation: 1, bytes_max: usize::MAX };
            let encoded = encode(responder, &request, &image, group::PartitionResults::default());
            assert!(encoded.now_or_never().is_none());
        });
    }
}
