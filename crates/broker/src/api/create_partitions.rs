//! CreatePartitions (key 37). All topics of a request are sent to the controller in a single request.

use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse,
    create_partitions_request::{CreatePartitionsAssignment, CreatePartitionsTopic},
    create_partitions_response::CreatePartitionsTopicResult,
};
use norn_core::{
    acl::{Operation, Resource},
    controller::{Failure, PartitionsToCreate, Request},
};
use norn_node::{controller::Controller, security::quotas::mutate};
use norn_protocol::{ErrorCode, types::NodeId};
use norn_tier::confirm_reach;

use super::{
    Call, Change, TopicCreator, Yielder,
    common::{
        admin::{
            change::{end_next, word},
            item_results::{ItemResults, duplicates},
            topics::{open_deadline, warn_if_limited},
        },
        authorization::access::{Need, failure},
        request::strings::str_bytes,
    },
};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: CreatePartitionsRequest,
    controller: &Controller,
    creator: &TopicCreator,
) -> Reply {
    let deadline = call.deadline(request.timeout_ms);
    let duplicates = duplicates(request.topics.iter().map(|topic| topic.name.as_str()));
    let denied = call
        .access
        .denied(&request.topics, |topic| Need::new(Operation::Alter, Resource::topic(&topic.name)))
        .await;
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut yielder = Yielder::default();
    for topic in request.topics.iter().filter(|topic| !duplicates.contains(topic.name.as_str())) {
        yielder.tick().await;
        if !denied.contains(&topic.name) {
            topics.push(partitions_to_create(topic));
        }
    }
    if has_tiered(controller, &topics) {
        confirm_reach(controller, deadline).await;
    }

    let change = |topic: &PartitionsToCreate| {
        let PartitionsToCreate { name, total, .. } = topic;
        Change::new(&call.client, format_args!("grow topic {} to {total} partitions", word(name)))
    };
    let changes: Vec<_> = if request.validate_only { vec![] } else { topics.iter().map(change).collect() };
    let mut changes = changes.into_iter();
    let mut item_results = if topics.is_empty() {
        ItemResults::Each(vec![].into_iter())
    } else {
        let create = Request::CreatePartitions { topics, validate_only: request.validate_only };
        ItemResults::from(mutate(call.quota.as_ref(), controller, create, deadline).await)
    };
    let results: Vec<Result<(), Failure>> = request
        .topics
        .iter()
        .map(|topic| {
            if duplicates.contains(topic.name.as_str()) {
                let message = "Duplicate topic in request.".to_owned();
                Err(Failure { code: ErrorCode::InvalidRequest, message })
            } else if denied.contains(&topic.name) {
                Err(failure(ErrorCode::TopicAuthorizationFailed))
            } else {
                end_next(&mut changes, item_results.next())
            }
        })
        .collect();
    warn_if_limited(&results);
    if !request.validate_only {
        let deadline = open_deadline(deadline, request.topics.len() as i32);
        for (topic, _) in request.topics.iter().zip(&results).filter(|(_, result)| result.is_ok()) {
            creator.wait_until_created(topic.name.as_str(), deadline).await;
        }
    }

    let results = request.topics.iter().zip(results).map(|(topic, result)| {
        let response = CreatePartitionsTopicResult::default().with_name(topic.name.clone());
        match result {
            Ok(()) => response,
            Err(failure) => response
                .with_error_code(failure.code.code())
                .with_error_message(Some(str_bytes(&failure.message))),
        }
    });
    call.ready(&CreatePartitionsResponse::default().with_results(results.collect()))
}

fn has_tiered(controller: &Controller, topics: &[PartitionsToCreate]) -> bool {
    let image = controller.image();
    topics.iter().filter_map(|requested| image.topic_by_name(&requested.name)).any(|topic| topic.is_tiered())
}

fn partitions_to_create(topic: &CreatePartitionsTopic) -> PartitionsToCreate {
    let nodes = |a: &CreatePartitionsAssignment| a.broker_ids.iter().map(|id| NodeId(id.0)).collect();
    PartitionsToCreate {
        name: topic.name.as_str().to_owned(),
        total: topic.count,
        assignments: topic.assignments.as_ref().map(|all| all.iter().map(nodes).collect()),
    }
}
