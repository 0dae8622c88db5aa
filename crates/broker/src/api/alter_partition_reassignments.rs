//! AlterPartitionReassignments (key 45, KIP-455). The controller decides for each partition. The response says that a move has
//! begun, not that it is complete.

use kafka_protocol::messages::{
    alter_partition_reassignments_request::ReassignablePartition,
    alter_partition_reassignments_response::{ReassignablePartitionResponse, ReassignableTopicResponse},
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
};
use norn_core::{
    controller::{ControllerError, Failure, PartitionMove, ReassignmentError, Request, ITEMS_MAX},
    metadata::{FeatureLevel, Image},
};
use norn_protocol::types::{NodeId, PartitionIndex};

use super::{item_results::ItemResults, strings::str_bytes, Call, Yielder};
use crate::{controller::Controller, server::Reply};

pub(super) async fn handle(
    call: Call,
    request: AlterPartitionReassignmentsRequest,
    controller: &Controller,
) -> Reply {
    let may_change_factor = request.allow_replication_factor_change;
    let response = AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(may_change_factor);
    let deadline = call.deadline_of_replicas(request.timeout_ms);
    let image = match controller.current_image(deadline).await {
        Ok(image) => image,
        Err(error) => {
            let response = response.with_error_code(error.code().code());
            return call.ready(&response.with_error_message(Some(str_bytes(&error.to_string()))));
        }
    };
    // For each partition its result, or `None` if the controller decides.
    let (mut known, mut moves, mut yielder) = (vec![], vec![], Yielder::default());
    for topic in &request.topics {
        for requested in &topic.partitions {
            yielder.tick().await;
            known.push(match to_forward(&image, topic.name.as_str(), requested, may_change_factor) {
                Ok(Some(asked)) => {
                    moves.push(asked);
                    None
                }
                answered => Some(answered.map(drop).map_err(Failure::from)),
            });
        }
    }
    let mut decided = vec![];
    for moves in moves.chunks(ITEMS_MAX) {
        let reassign = Request::Reassign { moves: moves.to_vec(), may_change_factor };
        let mut results = ItemResults::from(controller.request(reassign, deadline).await);
        decided.extend(moves.iter().map(|_| results.next()));
    }
    let mut decided = decided.into_iter();
    let mut results = known.into_iter().filter_map(|known| known.or_else(|| decided.next()));
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut results);
        let partitions = partitions.map(|(requested, altered)| result(requested.partition_index, altered));
        ReassignableTopicResponse::default().with_partitions(partitions.collect()).with_name(topic.name)
    });
    call.ready(&response.with_error_message(None).with_responses(topics.collect()))
}

/// The move that the controller has to decide on; `None` if nothing has to change.
fn to_forward(
    image: &Image,
    name: &str,
    requested: &ReassignablePartition,
    may_change_factor: bool,
) -> Result<Option<PartitionMove>, ControllerError> {
    let topic = image.topic_by_name(name).ok_or_else(|| ReassignmentError::UnknownTopic(name.to_owned()))?;
    let partition = PartitionIndex(requested.partition_index);
    if topic.partition(partition).is_none() {
        return Err(ReassignmentError::UnknownPartition(name.to_owned(), partition.0).into());
    }
    let target = requested.replicas.as_ref().map(|nodes| nodes.iter().map(|node| NodeId(node.0)).collect());
    let asked = PartitionMove { topic: topic.id, partition, target };
    // An invalid target may have any length, and the controller of a lower level does not know the request.
    if asked.target.is_some() || !image.has_level(FeatureLevel::NODE_CHANGES) {
        asked.check(image, may_change_factor)?;
    }
    Ok(image.has_level(FeatureLevel::NODE_CHANGES).then_some(asked))
}

fn result(index: i32, altered: Result<(), Failure>) -> ReassignablePartitionResponse {
    let response = ReassignablePartitionResponse::default().with_partition_index(index);
    match altered {
        Ok(()) => response.with_error_message(None),
        Err(failure) => response
            .with_error_code(failure.code.code())
            .with_error_message(Some(str_bytes(&failure.message))),
    }
}
