//! AlterShareGroupOffsets (key 91, KIP-932): sets the start offsets of a share group without members. All records from there on
//! become available, with no deliveries counted.

use std::collections::BTreeMap;

use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse,
    alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic as RequestedTopic,
    alter_share_group_offsets_response::{
        AlterShareGroupOffsetsResponsePartition as PartitionResult,
        AlterShareGroupOffsetsResponseTopic as TopicResult,
    },
};
use norn_coordinators::coordinator::Coordinators;
use norn_core::{
    acl::{Operation, Resource},
    group::{
        Refusal, Slot,
        share::{Failures, ShareEvent},
    },
    metadata::Image,
};
use norn_node::controller::Controller;
use norn_protocol::{
    ErrorCode,
    types::{Offset, PartitionId, PartitionIndex, TopicId},
};

use super::{
    Call, Responder, TopicCreator, Yielder,
    common::{
        coordinators::share_group::{change_offsets, denial, error_fields, prepare_state_topic},
        request::strings::shared_str,
    },
};
use crate::server::{self, Reply};

type Offsets = BTreeMap<PartitionId, Option<Offset>>;

pub(super) async fn handle(
    call: Call,
    request: AlterShareGroupOffsetsRequest,
    coordinators: &Coordinators,
    controller: &Controller,
    creator: &TopicCreator,
) -> Reply {
    let responder = call.responder();
    let group_id = request.group_id;

    // The client may have created a topic just now, through another broker.
    let image = controller.catch_up().await;
    let (offsets, results) = admit(&call, request.topics, &image).await;
    let denied = ErrorCode::TopicAuthorizationFailed.code();
    if results.iter().all(|topic| topic.partitions.iter().all(|partition| partition.error_code == denied)) {
        return Reply::Ready(encode(responder, results, Ok(Failures::new())));
    }
    if !offsets.is_empty()
        && let Err(refusal) = prepare_state_topic(&call, creator).await
    {
        return Reply::Ready(encode(responder, results, Err(refusal)));
    }

    let group = shared_str(&group_id);
    let event = move |slot: Slot| ShareEvent::AlterOffsets { slot, group, offsets };
    change_offsets(&call, coordinators, &group_id, event, move |outcome| encode(responder, results, outcome))
        .await
}

/// Validates and authorizes the request. Returns the offsets to send to the coordinator, and results that hold the errors of all
/// other partitions.
async fn admit(call: &Call, requested: Vec<RequestedTopic>, image: &Image) -> (Offsets, Vec<TopicResult>) {
    let mut offsets = Offsets::new();
    let mut results = vec![];
    let mut yielder = Yielder::default();
    for RequestedTopic { topic_name, partitions, .. } in requested {
        yielder.tick().await;
        let allowed = call.access.check(Operation::Read, Resource::topic(&topic_name)).await;
        let topic = allowed.ok().and_then(|()| image.topic_by_name(&topic_name));
        let topic_id = topic.map_or(TopicId::NONE, |topic| topic.id);
        let denied = allowed.err().map(|code| error_fields(denial(code)));
        let mut result = TopicResult::default().with_topic_name(topic_name).with_topic_id(topic_id.0);
        for partition in partitions {
            yielder.tick().await;
            let index = PartitionIndex(partition.partition_index);
            let offset = Offset(partition.start_offset);
            let (code, message) = if let Some(denied) = &denied {
                denied.clone()
            } else if topic.and_then(|topic| topic.partition(index)).is_none() {
                error_fields(ErrorCode::UnknownTopicOrPartition)
            } else if offset < Offset::NONE {
                error_fields(Refusal::new(ErrorCode::InvalidRequest, "A start offset must be at least -1."))
            } else {
                offsets.insert(PartitionId::new(topic_id, index), (offset != Offset::NONE).then_some(offset));
                (0, None)
            };
            let outcome = PartitionResult::default().with_partition_index(index.0);
            result.partitions.push(outcome.with_error_code(code).with_error_message(message));
        }
        results.push(result);
    }
    (offsets, results)
}

fn encode(
    responder: Responder,
    mut results: Vec<TopicResult>,
    outcome: Result<Failures, Refusal>,
) -> server::Response {
    let response = AlterShareGroupOffsetsResponse::default();
    let failures = match outcome.map_err(error_fields) {
        Ok(failures) => failures,
        Err((code, message)) => {
            return responder.respond(&response.with_error_code(code).with_error_message(message));
        }
    };
    for topic in &mut results {
        for partition in topic.partitions.iter_mut().filter(|partition| partition.error_code == 0) {
            let key = PartitionId::new(TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
            partition.error_code = failures.get(&key).map_or(0, |error| error.code());
        }
    }
    responder.respond(&response.with_responses(results))
}
