//! WriteTxnMarkers (key 27): an operator's abort of a transaction in a partition (KIP-664). Coordinators send their markers
//! over the connections between nodes, so a commit is rejected here.

use std::sync::Arc;

use kafka_protocol::messages::{
    WriteTxnMarkersRequest, WriteTxnMarkersResponse,
    write_txn_markers_request::WritableTxnMarker,
    write_txn_markers_response::{
        WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    },
};
use norn_coordinators::{coordinator::Coordinators, transactions::end_locally};
use norn_core::{
    acl::{Operation, Resource},
    producer::{Cause, Ending},
    txn::TRANSACTION_STATE_TOPIC,
};
use norn_env::clock::{self, Instant};
use norn_protocol::{
    ErrorCode,
    batch::EndMarker,
    types::{LeaderEpoch, ProducerEpoch, ProducerId, TopicId},
};
use tracing::warn;

use super::{
    Call, Change, Client, REQUEST_TIMEOUT, Replicas, Yielder,
    common::{
        authorization::{
            access::{Alternative, Need},
            rules::refuse_without,
        },
        partitions::lookup::PartitionLookup,
    },
    error_code,
};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: WriteTxnMarkersRequest,
    replicas: &Arc<Replicas>,
    coordinators: &Arc<Coordinators>,
) -> Reply {
    let need =
        Need::new(Operation::Alter, Resource::CLUSTER).or(Alternative::OnCluster(Operation::ClusterAction));
    if let Some(denial) = refuse_without(&call, &request, need).await {
        return denial;
    }

    let responder = call.responder();
    let replicas = replicas.clone();
    let coordinators = coordinators.clone();
    let client = call.client.clone();
    Reply::Pending(Box::pin(async move {
        let aborts = Aborts { client, replicas, coordinators, deadline: clock::now() + REQUEST_TIMEOUT };
        let mut results = Vec::with_capacity(request.markers.len());
        let mut yielder = Yielder::default();
        for marker in request.markers {
            results.push(aborts.for_producer(marker, &mut yielder).await);
        }
        responder.respond(&WriteTxnMarkersResponse::default().with_markers(results))
    }))
}

/// The aborts of one request.
struct Aborts {
    client: Arc<Client>,
    replicas: Arc<Replicas>,
    coordinators: Arc<Coordinators>,
    deadline: Instant,
}

impl Aborts {
    async fn for_producer(
        &self,
        request: WritableTxnMarker,
        yielder: &mut Yielder,
    ) -> WritableTxnMarkerResult {
        let marker = EndMarker {
            producer_id: ProducerId(request.producer_id.0),
            producer_epoch: ProducerEpoch(request.producer_epoch),
            is_commit: request.transaction_result,
            coordinator_epoch: LeaderEpoch(request.coordinator_epoch),
        };
        let cause =
            if request.transaction_version >= 2 { Cause::OperatorWithEpochBump } else { Cause::Operator };
        let mut topics = Vec::with_capacity(request.topics.len());
        for topic in request.topics {
            let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
            for index in topic.partition_indexes {
                yielder.tick().await;
                let error =
                    self.in_partition(topic.name.as_str(), index, Ending { marker, cause }).await.err();
                let result = WritableTxnMarkerPartitionResult::default().with_partition_index(index);
                partitions.push(result.with_error_code(error_code(error)));
            }
            topics.push(
                WritableTxnMarkerTopicResult::default().with_name(topic.name).with_partitions(partitions),
            );
        }
        WritableTxnMarkerResult::default().with_producer_id(request.producer_id).with_topics(topics)
    }

    async fn in_partition(&self, topic: &str, index: i32, ending: Ending) -> Result<(), ErrorCode> {
        let marker = ending.marker;
        if marker.is_commit || !marker.producer_id.is_some() || marker.producer_epoch.0 < 0 {
            return Err(ErrorCode::InvalidRequest);
        }
        if topic == TRANSACTION_STATE_TOPIC {
            return Err(ErrorCode::InvalidTopicException);
        }
        if clock::now() >= self.deadline {
            return Err(ErrorCode::RequestTimedOut);
        }

        let partition = PartitionLookup::new(&self.replicas).resolve(Some(topic), TopicId::NONE, index)?;
        let producer = marker.producer_id.0;
        let change = Change::new(
            &self.client,
            format_args!("abort the transaction of producer {producer} in {topic}-{index}"),
        );
        let ended = end_locally(&partition, &self.coordinators, ending, self.deadline).await;
        change.end(ended.as_ref().err().copied());
        ended?;
        warn!(%topic, partition = index, producer_id = marker.producer_id.0, "aborted a transaction on an operator's request");
        Ok(())
    }
}
