//! DescribeProducers (key 61, KIP-664): the active producers of partitions. A partition returns them in pages, and
//! can append records between two pages.

use std::sync::Arc;

use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeProducersResponse, ProducerId,
    describe_producers_request::TopicRequest,
    describe_producers_response::{PartitionResponse, ProducerState, TopicResponse},
};
use norn_core::acl::{Operation, Resource};
use norn_env::clock::{self, Instant};
use norn_node::budgets::Reservation;
use norn_partition::partition::Partition;
use norn_protocol::{ErrorCode, layout::ELEMENTS_MAX, topic, types::TopicId};

use super::{
    Call, REQUEST_TIMEOUT, Replicas, Yielder,
    common::{
        authorization::access::{Denied, Need, failure},
        limits::listing::Messages,
        partitions::lookup::PartitionLookup,
    },
};
use crate::server::Reply;

/// The maximum number of producers in one response. It equals the limit on elements in a request.
const PRODUCERS_MAX: usize = ELEMENTS_MAX;

/// The memory for one producer until the response is encoded.
const PRODUCER_BYTES: usize = 128;

pub(super) async fn handle(call: Call, request: DescribeProducersRequest, replicas: &Arc<Replicas>) -> Reply {
    let denied = call
        .access
        .denied(&request.topics, |topic| Need::new(Operation::Read, Resource::topic(&topic.name)))
        .await;
    let responder = call.responder();
    let replicas = replicas.clone();
    Reply::Pending(Box::pin(async move {
        // The timeout starts when the connection's earlier responses are complete.
        let deadline = clock::now() + REQUEST_TIMEOUT;
        let mut description = Description {
            memory: replicas.budgets.long_responses().reservation(),
            replicas,
            denied,
            deadline,
            producers_left: PRODUCERS_MAX,
            messages: Messages::default(),
        };
        let mut topics = Vec::with_capacity(request.topics.len());
        let mut yielder = Yielder::default();
        for topic in request.topics {
            topics.push(description.topic(topic, &mut yielder).await);
        }
        responder
            .respond(&DescribeProducersResponse::default().with_topics(topics))
            .holding(description.memory)
    }))
}

/// The state of one request.
struct Description {
    replicas: Arc<Replicas>,
    denied: Denied,
    deadline: Instant,
    /// How many more producers the response may contain.
    producers_left: usize,
    messages: Messages,
    memory: Reservation,
}

impl Description {
    async fn topic(&mut self, request: TopicRequest, yielder: &mut Yielder) -> TopicResponse {
        let name = request.name.as_str();
        let topic_error = match topic::validate(name) {
            Err(error) => Some((ErrorCode::InvalidTopicException, error.to_string())),
            Ok(()) if self.denied.contains(name) => {
                let denial = failure(ErrorCode::TopicAuthorizationFailed);
                Some((denial.code, denial.message))
            }
            Ok(()) if self.replicas.controller.image().topic_by_name(name).is_none() => {
                let message = "This server does not host this topic-partition.".to_owned();
                Some((ErrorCode::UnknownTopicOrPartition, message))
            }
            Ok(()) => None,
        };
        let lookup = PartitionLookup::new(&self.replicas);
        let mut partitions = Vec::with_capacity(request.partition_indexes.len());
        for index in request.partition_indexes {
            yielder.tick().await;
            let response = PartitionResponse::default().with_partition_index(index);
            let found = match &topic_error {
                Some((error, message)) => {
                    let message = self.messages.admit(message);
                    partitions.push(response.with_error_code(error.code()).with_error_message(message));
                    continue;
                }
                None => lookup.resolve(Some(name), TopicId::NONE, index),
            };
            let producers = match found {
                Ok(partition) => self.producers(&partition).await,
                Err(error) => Err((error, None)),
            };
            partitions.push(match producers {
                Ok(producers) => response.with_active_producers(producers),
                Err((error, message)) => {
                    let message = message.and_then(|message| self.messages.admit(message));
                    response.with_error_code(error.code()).with_error_message(message)
                }
            });
        }
        TopicResponse::default().with_name(request.name).with_partitions(partitions)
    }

    async fn producers(
        &mut self,
        partition: &Partition,
    ) -> Result<Vec<ProducerState>, (ErrorCode, Option<&'static str>)> {
        let mut all = vec![];
        let mut after = None;
        loop {
            let page = partition.producers(after, self.deadline).await.map_err(|error| (error, None))?;
            let Some(last) = page.last() else { break };
            after = Some(last.id);
            let is_within_limit = all.len() + page.len() <= self.producers_left;
            if !is_within_limit || !self.memory.add(page.len() * PRODUCER_BYTES).await {
                let message =
                    "The partitions have too many producers for one response; request fewer partitions.";
                return Err((ErrorCode::PolicyViolation, Some(message)));
            }
            all.extend(page.iter().map(|producer| {
                ProducerState::default()
                    .with_producer_id(ProducerId(producer.id.0))
                    .with_producer_epoch(i32::from(producer.epoch.0))
                    .with_last_sequence(producer.last_sequence.0)
                    .with_last_timestamp(producer.last_timestamp.0)
                    .with_coordinator_epoch(producer.coordinator_epoch.0)
                    .with_current_txn_start_offset(producer.open.map_or(-1, |open| open.first.0))
            }));
        }
        self.producers_left -= all.len();
        Ok(all)
    }
}
