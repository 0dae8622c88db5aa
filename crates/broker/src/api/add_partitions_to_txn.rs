//! AddPartitionsToTxn (key 24): adds partitions to a transaction of the first protocol version.
//!
//! From version 4 on a request has several transactions, and may only verify their partitions. Kafka's brokers send those to each
//! other; Norn's have their own call (`partition::verify`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    add_partitions_to_txn_request::{AddPartitionsToTxnTopic as Topic, AddPartitionsToTxnTransaction},
    add_partitions_to_txn_response::{
        AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult,
        AddPartitionsToTxnTopicResult as TopicResult,
    },
};
use norn_coordinators::transactions::TxnCoordinators;
use norn_core::{
    acl::{Operation, Resource},
    metadata::{Image, is_internal},
    txn::{Request, TopicPartition},
};
use norn_env::clock::Instant;
use norn_protocol::{ErrorCode, types::PartitionIndex};

use super::{
    Call, Yielder,
    common::{
        authorization::access::Need,
        coordinators::{
            group::COORDINATOR_TIMEOUT,
            txn::{ask_coordinator, code_of, producer},
        },
        request::strings::shared_str,
    },
};
use crate::server::Reply;

const FENCED_SINCE: i16 = 2;
const BATCHED_SINCE: i16 = 4;

pub(super) async fn handle(
    call: Call,
    request: AddPartitionsToTxnRequest,
    transactions: &Arc<TxnCoordinators>,
) -> Reply {
    let responder = call.responder();
    let response = AddPartitionsToTxnResponse::default();
    if call.version >= BATCHED_SINCE {
        if let Err(error) = call.access.check(Operation::ClusterAction, Resource::CLUSTER).await {
            return call.ready(&response.with_error_code(error.code()));
        }
        let transactions = transactions.clone();
        let deadline = call.received + COORDINATOR_TIMEOUT;
        return Reply::Pending(Box::pin(async move {
            let mut results = vec![];
            let mut yielder = Yielder::default();
            for requested in request.transactions {
                yielder.tick().await;
                let topics = add_or_verify(&transactions, &requested, deadline).await;
                let result =
                    AddPartitionsToTxnResult::default().with_transactional_id(requested.transactional_id);
                results.push(result.with_topic_results(topics));
            }
            responder.respond(&response.with_results_by_transaction(results))
        }));
    }

    let topics = request.v3_and_below_topics;
    let id = Resource::transactional_id(&request.v3_and_below_transactional_id);
    if let Err(error) = call.access.check(Operation::Write, id).await {
        return call
            .ready(&response.with_results_by_topic_v3_and_below(results(&topics, |_, _| error.code())));
    }

    let denied =
        call.access.denied(&topics, |topic| Need::new(Operation::Write, Resource::topic(&topic.name))).await;
    // As in Kafka, no client may add an internal topic. AddOffsetsToTxn adds a group's partition.
    let is_denied = |name: &str| denied.contains(name) || is_internal(name);
    let partitions = match existing(&transactions.controller.image(), &topics, is_denied) {
        Ok(partitions) => partitions,
        Err(rejected) => return call.ready(&response.with_results_by_topic_v3_and_below(rejected)),
    };
    let producer = producer(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch);
    let add = Request::Add { producer, partitions, is_version_2: false };
    ask_coordinator(&call, transactions, &request.v3_and_below_transactional_id, add, move |outcome| {
        let code = code_of(&outcome, responder.version >= FENCED_SINCE);
        responder.respond(&response.with_results_by_topic_v3_and_below(results(&topics, |_, _| code)))
    })
    .await
}

async fn add_or_verify(
    transactions: &TxnCoordinators,
    requested: &AddPartitionsToTxnTransaction,
    deadline: Instant,
) -> Vec<TopicResult> {
    let partitions = match existing(&transactions.controller.image(), &requested.topics, |_| false) {
        Ok(partitions) => partitions,
        Err(rejected) => return rejected,
    };
    let id = shared_str(&requested.transactional_id);
    let producer = producer(requested.producer_id, requested.producer_epoch);
    if !requested.verify_only {
        let code =
            ask(transactions, id, Request::Add { producer, partitions, is_version_2: false }, deadline).await;
        return results(&requested.topics, |_, _| code);
    }

    let mut codes = BTreeMap::new();
    for partition in partitions {
        let verify = Request::Verify { producer, partition: partition.clone() };
        let code = ask(transactions, id.clone(), verify, deadline).await;
        codes.insert(partition, code);
    }
    let unknown = ErrorCode::UnknownServerError.code();
    results(&requested.topics, |name, index| codes.get(&(Arc::from(name), index)).copied().unwrap_or(unknown))
}

async fn ask(transactions: &TxnCoordinators, id: Arc<str>, request: Request, deadline: Instant) -> i16 {
    match transactions.submit(id, request, deadline).await {
        Ok(submitted) => submitted.owner().await.err().map_or(0, |error| error.code()),
        Err(error) => error.code(),
    }
}

/// Returns the deduplicated partitions of a request. If any is denied, mirrored or missing, none is added, and the error holds
/// the per-partition results.
fn existing(
    image: &Image,
    topics: &[Topic],
    is_denied: impl Fn(&str) -> bool,
) -> Result<Vec<TopicPartition>, Vec<TopicResult>> {
    let exists =
        |name: &str, index| image.topic_by_name(name).is_some_and(|topic| topic.partition(index).is_some());
    let is_mirrored = |name: &str| image.topic_by_name(name).is_some_and(|topic| topic.mirrored().is_some());
    let mut partitions = BTreeSet::new();
    for topic in topics {
        let name = shared_str(&topic.name);
        for index in topic.partitions.iter().copied().map(PartitionIndex) {
            if is_denied(&name) || !exists(&name, index) || is_mirrored(&name) {
                return Err(results(topics, |name, index| {
                    let error = if is_denied(name) {
                        ErrorCode::TopicAuthorizationFailed
                    } else if !exists(name, index) {
                        ErrorCode::UnknownTopicOrPartition
                    } else if is_mirrored(name) {
                        ErrorCode::PolicyViolation
                    } else {
                        ErrorCode::OperationNotAttempted
                    };
                    error.code()
                }));
            }
            partitions.insert((name.clone(), index));
        }
    }
    Ok(partitions.into_iter().collect())
}

fn results(topics: &[Topic], code: impl Fn(&str, PartitionIndex) -> i16) -> Vec<TopicResult> {
    let of_topic = |topic: &Topic| {
        let result = |index: &i32| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*index)
                .with_partition_error_code(code(topic.name.as_str(), PartitionIndex(*index)))
        };
        TopicResult::default()
            .with_name(topic.name.clone())
            .with_results_by_partition(topic.partitions.iter().map(result).collect())
    };
    topics.iter().map(of_topic).collect()
}
