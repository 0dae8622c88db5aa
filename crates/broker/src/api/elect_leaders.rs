//! ElectLeaders (key 43, KIP-460). The controller runs the elections. If the request is for all partitions, the response contains
//! only those that needed an election.

use kafka_protocol::messages::{
    ElectLeadersRequest, ElectLeadersResponse, TopicName,
    elect_leaders_response::{PartitionResult, ReplicaElectionResult},
};
use norn_core::{
    controller::{ControllerError, Election, Failure, ITEMS_MAX, Request},
    metadata::Image,
};
use norn_node::controller::Controller;
use norn_partition::handover;
use norn_protocol::{
    ErrorCode,
    types::{PartitionId, PartitionIndex, TopicId},
};

use super::{
    Call, Change, Yielder,
    common::{
        admin::{change::end_next, item_results::ItemResults},
        limits::listing::Messages,
        request::strings::str_bytes,
    },
};
use crate::server::Reply;

/// The partitions of one topic. The id is missing if there is no such topic.
type Requested = (TopicName, Option<TopicId>, Vec<i32>);

pub(super) async fn handle(call: Call, request: ElectLeadersRequest, controller: &Controller) -> Reply {
    let Some(election) = Election::from_code(request.election_type) else {
        return call
            .ready(&ElectLeadersResponse::default().with_error_code(ErrorCode::InvalidRequest.code()));
    };
    let deadline = call.deadline(request.timeout_ms);
    let image = match controller.current_image(call.deadline_of_replicas(request.timeout_ms)).await {
        Ok(image) => image,
        Err(error) => return call.ready(&all_failed(request, call.version, error.into())),
    };
    let topics: Vec<Requested> = match request.topic_partitions {
        Some(topics) => topics
            .into_iter()
            .map(|topic| {
                let id = image.topic_by_name(topic.topic.as_str()).map(|found| found.id);
                (topic.topic, id, topic.partitions)
            })
            .collect(),
        None => needed_elections(&image, election).await,
    };
    let known = topics.iter().filter_map(|(_, id, partitions)| Some((*id.as_ref()?, partitions)));
    let partitions =
        known.flat_map(|(id, all)| all.iter().map(move |index| PartitionId::new(id, PartitionIndex(*index))));

    // Only partitions that exist are sent to the controller, which bounds the request's size.
    let exists = |id: &PartitionId| image.partition(*id).is_some();
    let partitions: Vec<PartitionId> = partitions.filter(exists).collect();
    let kind = if election == Election::Preferred { "the preferred" } else { "an unclean" };
    let change = |id: &PartitionId| {
        let topic = image.topic(id.topic).map_or("", |topic| &*topic.name);
        Change::new(&call.client, format_args!("elect {kind} leader of {topic}-{}", id.index))
    };
    let mut elected = vec![];
    for partitions in partitions.chunks(ITEMS_MAX) {
        let mut changes = partitions.iter().map(change).collect::<Vec<_>>().into_iter();
        let mut results = if election == Election::Preferred {
            ItemResults::Each(handover::elect_preferred(controller, partitions, deadline).await.into_iter())
        } else {
            let request = Request::ElectLeaders { election, partitions: partitions.to_vec(), drained: None };
            ItemResults::from(controller.request(request, deadline).await)
        };
        for _ in partitions {
            elected.push(end_next(&mut changes, results.next()));
        }
    }

    let mut elected = elected.into_iter();
    let mut messages = Messages::default();
    let results = topics.into_iter().map(|(topic, id, partitions)| {
        let partitions = partitions.into_iter().map(|index| {
            let partition = PartitionIndex(index);
            let outcome = match id {
                None => Err(ControllerError::UnknownTopic.into()),
                Some(id) if !exists(&PartitionId::new(id, partition)) => {
                    Err(ControllerError::UnknownPartition { partition }.into())
                }
                Some(_) => elected.next().expect("each partition that exists has a result"),
            };
            result(index, outcome, &mut messages)
        });
        ReplicaElectionResult::default().with_topic(topic).with_partition_result(partitions.collect())
    });
    call.ready(&ElectLeadersResponse::default().with_replica_election_results(results.collect()))
}

/// The response to a failed request. As in Kafka, each partition has the error, and from version 1 on the response too.
fn all_failed(request: ElectLeadersRequest, version: i16, failure: Failure) -> ElectLeadersResponse {
    let mut messages = Messages::default();
    let results = request.topic_partitions.into_iter().flatten().map(|topic| {
        let partitions =
            topic.partitions.into_iter().map(|index| result(index, Err(failure.clone()), &mut messages));
        ReplicaElectionResult::default().with_topic(topic.topic).with_partition_result(partitions.collect())
    });
    let code = if version == 0 { 0 } else { failure.code.code() };
    ElectLeadersResponse::default().with_error_code(code).with_replica_election_results(results.collect())
}

/// The partitions of all topics that need an election.
async fn needed_elections(image: &Image, election: Election) -> Vec<Requested> {
    let mut topics = vec![];
    let mut yielder = Yielder::default();
    for topic in image.topics_by_name() {
        let mut partitions = vec![];
        for (index, partition) in topic.partitions() {
            yielder.tick().await;
            if election.is_needed(partition) {
                partitions.push(index.0);
            }
        }
        if !partitions.is_empty() {
            topics.push((TopicName(str_bytes(&topic.name)), Some(topic.id), partitions));
        }
    }
    topics
}

fn result(index: i32, elected: Result<(), Failure>, messages: &mut Messages) -> PartitionResult {
    let result = PartitionResult::default().with_partition_id(index);
    match elected {
        Ok(()) => result.with_error_message(None),
        Err(failure) => {
            result.with_error_code(failure.code.code()).with_error_message(messages.admit(&failure.message))
        }
    }
}
