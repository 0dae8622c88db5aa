//! AlterPartitionReassignments (key 45, KIP-455). The controller decides for each partition. The response says that a move has
//! begun, not that it is complete.

use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    alter_partition_reassignments_request::ReassignablePartition,
    alter_partition_reassignments_response::{ReassignablePartitionResponse, ReassignableTopicResponse},
};
use norn_core::{
    controller::{ControllerError, Failure, ITEMS_MAX, PartitionMove, ReassignmentError, Request},
    metadata::Image,
    nodes::listed,
};
use norn_node::controller::Controller;
use norn_protocol::types::{NodeId, PartitionIndex};
use norn_tier::confirm_reach;

use super::{
    Call, Change, Yielder,
    common::{admin::item_results::ItemResults, limits::listing::Messages, request::strings::str_bytes},
};
use crate::server::Reply;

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

    // The moves that the controller decides on, and the positions of their results in the response.
    let mut places = vec![];
    let mut moves = vec![];
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut messages = Messages::default();
    let mut yielder = Yielder::default();
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for requested in &topic.partitions {
            yielder.tick().await;
            let mut result = ReassignablePartitionResponse::default()
                .with_partition_index(requested.partition_index)
                .with_error_message(None);
            match to_forward(&image, topic.name.as_str(), requested, may_change_factor) {
                Ok(wanted) => {
                    places.push((topics.len(), partitions.len()));
                    moves.push(wanted);
                }
                Err(error) => fail(&mut result, &error.into(), &mut messages),
            }
            partitions.push(result);
        }
        topics.push(ReassignableTopicResponse::default().with_name(topic.name).with_partitions(partitions));
    }
    if moves.iter().any(|wanted| wanted.target.is_some() && image.is_tiered_topic(wanted.topic)) {
        confirm_reach(controller, deadline).await;
    }
    for (moves, places) in moves.chunks(ITEMS_MAX).zip(places.chunks(ITEMS_MAX)) {
        let changes: Vec<_> = moves.iter().map(|wanted| change(&call, &image, wanted)).collect();
        let reassign = Request::Reassign { moves: moves.to_vec(), may_change_factor };
        let mut results = ItemResults::from(controller.request(reassign, deadline).await);
        for (&(topic, partition), change) in places.iter().zip(changes) {
            if let Err(failure) = change.end_with(results.next()) {
                fail(&mut topics[topic].partitions[partition], &failure, &mut messages);
            }
        }
    }
    call.ready(&response.with_error_message(None).with_responses(topics))
}

/// The move that the controller has to decide on.
fn to_forward(
    image: &Image,
    name: &str,
    requested: &ReassignablePartition,
    may_change_factor: bool,
) -> Result<PartitionMove, ControllerError> {
    let topic = image.topic_by_name(name).ok_or_else(|| ReassignmentError::UnknownTopic(name.to_owned()))?;
    let partition = PartitionIndex(requested.partition_index);
    if topic.partition(partition).is_none() {
        return Err(ReassignmentError::UnknownPartition(name.to_owned(), partition.0).into());
    }
    let target = requested.replicas.as_ref().map(|nodes| nodes.iter().map(|node| NodeId(node.0)).collect());
    let wanted = PartitionMove { topic: topic.id, partition, target };
    // Validate locally first, since an invalid target may be arbitrarily long.
    if wanted.target.is_some() {
        wanted.check(image, may_change_factor)?;
    }
    Ok(wanted)
}

fn change(call: &Call, image: &Image, requested: &PartitionMove) -> Change {
    let topic = image.topic(requested.topic).map_or("", |topic| &*topic.name);
    let index = requested.partition;
    let what = match &requested.target {
        Some(target) => format!("move {topic}-{index} to the brokers {}", listed(target.iter().copied())),
        None => format!("cancel the move of {topic}-{index}"),
    };
    Change::new(&call.client, what)
}

fn fail(result: &mut ReassignablePartitionResponse, failure: &Failure, messages: &mut Messages) {
    result.error_code = failure.code.code();
    result.error_message = messages.admit(&failure.message);
}
