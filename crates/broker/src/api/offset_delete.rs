//! OffsetDelete (key 47, KIP-496): deletes a group's committed offsets for partitions to which no member subscribes.

use std::sync::Arc;

use kafka_protocol::messages::{
    OffsetDeleteRequest, OffsetDeleteResponse,
    offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic},
};
use norn_coordinators::coordinator::{Coordinators, await_response};
use norn_core::{
    acl::{Operation, Resource},
    group::{DeleteOffsetsRequest, Event, Response},
    metadata::Image,
};
use norn_node::controller::Controller;
use norn_protocol::{ErrorCode, types::PartitionIndex};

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

pub(super) async fn handle(
    call: Call,
    request: OffsetDeleteRequest,
    coordinators: &Coordinators,
    controller: &Controller,
) -> Reply {
    if request.group_id.is_empty() {
        return call
            .ready(&OffsetDeleteResponse::default().with_error_code(ErrorCode::InvalidGroupId.code()));
    }

    let responder = call.responder();
    let deadline = call.received + group::COORDINATOR_TIMEOUT;
    let denied = call
        .access
        .denied(&request.topics, |topic| Need::new(Operation::Read, Resource::topic(&topic.name)))
        .await;
    let image = controller.image();
    let group_id = strings::shared_str(&request.group_id.0);
    let event = |topics| {
        let request = DeleteOffsetsRequest { group_id: group_id.clone(), topics };
        move |slot| Event::DeleteOffsets { slot, request }
    };
    let events = chunks(&request, &image, &denied).await.into_iter().map(event).collect();
    let change = Change::new(&call.client, format_args!("delete offsets of group {}", word(&group_id)));
    let submitted = group::submit_chunks(&call, coordinators, &group_id, events).await;
    Reply::Pending(Box::pin(async move {
        let mut results = group::PartitionResults::without(denied);
        for response in submitted {
            let response = match response {
                Ok(response) => await_response(response, deadline).await,
                Err(error) => Err(error),
            };
            let error = match response {
                Ok(Response::DeleteOffsets(Ok(response))) => {
                    results.add(response).await;
                    continue;
                }
                Ok(Response::DeleteOffsets(Err(error))) => error,
                Ok(_) => ErrorCode::UnknownServerError,
                Err(error) => error,
            };
            results.chunk_error = Some(error);
            results.audit(change);
            // As in Kafka, an error of the whole group is returned without partitions.
            return responder.respond(&OffsetDeleteResponse::default().with_error_code(error.code()));
        }
        results.audit(change);
        encode(responder, &request, &image, results).await
    }))
}

/// The existing partitions of permitted topics. Without any there is one empty chunk, since the coordinator still checks the group.
async fn chunks(
    request: &OffsetDeleteRequest,
    image: &Image,
    denied: &Denied,
) -> Vec<Vec<(Arc<str>, Vec<PartitionIndex>)>> {
    let mut chunks = group::Chunks::default();
    let mut yielder = Yielder::default();
    for requested in &request.topics {
        yielder.tick().await;
        let topic = image.topic_by_name(requested.name.as_str());
        let Some(topic) = topic.filter(|topic| !denied.contains(&topic.name)) else { continue };
        let name = strings::shared_str(&requested.name.0);
        chunks.start_topic();
        for requested in &requested.partitions {
            yielder.tick().await;
            let partition = PartitionIndex(requested.partition_index);
            if topic.partition(partition).is_none() {
                continue;
            }
            let bytes = name.len() + request.group_id.len();
            let new_topic = || (name.clone(), vec![]);
            if let Some((_, partitions)) = chunks.topic_for_next(bytes, new_topic) {
                partitions.push(partition);
            }
        }
    }

    let mut chunks = chunks.finish();
    chunks.resize(chunks.len().max(1), vec![]);
    chunks
}

/// Encodes the results in the order of the request.
async fn encode(
    responder: Responder,
    request: &OffsetDeleteRequest,
    image: &Image,
    results: group::PartitionResults,
) -> server::Response {
    let mut yielder = Yielder::default();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        yielder.tick().await;
        let indexes = topic.partitions.iter().map(|partition| partition.partition_index);
        let codes = results.codes(image, topic.name.as_str(), indexes, &mut yielder).await;
        let response = |(index, code)| {
            OffsetDeleteResponsePartition::default().with_partition_index(index).with_error_code(code)
        };
        let partitions = codes.into_iter().map(response).collect();
        topics.push(
            OffsetDeleteResponseTopic::default().with_name(topic.name.clone()).with_partitions(partitions),
        );
    }
    responder.respond(&OffsetDeleteResponse::default().with_topics(topics))
}
