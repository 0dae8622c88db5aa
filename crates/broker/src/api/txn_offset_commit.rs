//! TxnOffsetCommit (key 28): commits offsets that take effect when their transaction commits (KIP-447).
//!
//! The transaction's coordinator first confirms that the transaction includes the group's partition, or from version 5 on
//! adds it (KIP-890). Only then does the group's coordinator check the member, so that no rebalance comes between that check
//! and the append. The partition rejects the append if the transaction has ended in the meantime.

use kafka_protocol::messages::{
    OffsetCommitRequest, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
    offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
    txn_offset_commit_response::{TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic},
};
use norn_coordinators::{
    coordinator::{CoordinatorHandle, Coordinators},
    groups::OFFSETS_TOPIC,
};
use norn_core::{
    acl::{Operation, Resource},
    group::{CommitRequest, Event, Transaction, partition_for},
    metadata::Image,
    producer::Verified,
    txn::Verification,
};
use norn_env::clock::{self, Duration};
use norn_node::controller::Controller;
use norn_partition::partition;
use norn_protocol::{
    ErrorCode,
    types::{ProducerEpoch, ProducerId},
};

use super::{
    Call, Replicas, Responder, Yielder,
    common::{authorization::access::Need, coordinators::group, request::strings},
    offset_commit,
};
use crate::server::{self, Reply};

/// From these versions on, clients know COORDINATOR_LOAD_IN_PROGRESS (KAFKA-7296) and TRANSACTION_ABORTABLE.
const LOAD_IN_PROGRESS_SINCE: i16 = 2;
const ABORTABLE_SINCE: i16 = 4;
/// From this version on, clients send no AddOffsetsToTxn.
const ADDS_PARTITION_SINCE: i16 = 5;

/// How long the verification may hold up the connection. Then the client retries.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn handle(
    call: Call,
    request: TxnOffsetCommitRequest,
    coordinators: &Coordinators,
    controller: &Controller,
    replicas: &Replicas,
) -> Reply {
    let responder = call.responder();
    let deadline = call.received + group::COORDINATOR_TIMEOUT;
    let denied = call
        .access
        .denied(&request.topics, |topic| Need::new(Operation::Read, Resource::topic(&topic.name)))
        .await;
    coordinators.await_loaded(request.group_id.0.as_str()).await;
    let image = controller.image();
    let chunks = offset_commit::chunks(&plain_offsets(&request).await, &image, &denied).await;
    let mut submitted = Vec::with_capacity(chunks.len());
    if chunks.iter().any(|topics| !topics.is_empty()) {
        match verify(&request, call.version, coordinators, controller, replicas).await {
            Ok((coordinator, transaction)) => {
                for topics in chunks {
                    let request = CommitRequest { topics, ..commit_of(&request, transaction) };
                    let event = move |slot| Event::CommitOffsets { slot, request };
                    submitted.push(coordinator.submit(deadline, event).await);
                }
            }
            Err(error) => submitted.push(Err(error)),
        }
    }
    Reply::Pending(Box::pin(async move {
        let results = offset_commit::results(submitted, denied, deadline).await;
        encode(responder, &request, &image, results).await
    }))
}

/// Converts the request's group and offsets to an OffsetCommit request.
async fn plain_offsets(request: &TxnOffsetCommitRequest) -> OffsetCommitRequest {
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut yielder = Yielder::default();
    for topic in &request.topics {
        yielder.tick().await;
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            yielder.tick().await;
            let partition = OffsetCommitRequestPartition::default()
                .with_partition_index(partition.partition_index)
                .with_committed_offset(partition.committed_offset)
                .with_committed_leader_epoch(partition.committed_leader_epoch)
                .with_committed_metadata(partition.committed_metadata.clone());
            partitions.push(partition);
        }
        topics.push(
            OffsetCommitRequestTopic::default().with_name(topic.name.clone()).with_partitions(partitions),
        );
    }
    OffsetCommitRequest::default().with_group_id(request.group_id.clone()).with_topics(topics)
}

/// Verifies the partition with the transaction's coordinator. The result is valid only for the group coordinator that was running
/// before the call, since a later one may have a different log.
async fn verify(
    request: &TxnOffsetCommitRequest,
    version: i16,
    coordinators: &Coordinators,
    controller: &Controller,
    replicas: &Replicas,
) -> Result<(CoordinatorHandle, Transaction), ErrorCode> {
    // Only OffsetCommit accepts this id, for old consumers.
    if request.group_id.0.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }

    let image = controller.image();
    let topic = image.topic_by_name(OFFSETS_TOPIC).ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let partition = partition_for(request.group_id.0.as_str(), topic.partition_count());
    let coordinator = coordinators.at(partition)?;
    let replica = replicas.table().resolve(Some(OFFSETS_TOPIC), topic.id, partition.0);
    let since = replica.map_err(|_| ErrorCode::NotCoordinator)?.view().high_watermark;
    let producer_id = ProducerId(request.producer_id.0);
    let producer_epoch = ProducerEpoch(request.producer_epoch);
    let adds = version >= ADDS_PARTITION_SINCE;
    let verification = Verification {
        transactional_id: strings::shared_str(&request.transactional_id.0),
        producer_id,
        producer_epoch,
        topic: OFFSETS_TOPIC.into(),
        topic_id: topic.id,
        partition,
        adds,
    };
    let coordinator_epoch =
        partition::verify(controller, verification, clock::now() + VERIFY_TIMEOUT).await?;
    let verified = Verified { since, coordinator_epoch, bumps_epoch: adds };
    Ok((coordinator, Transaction { producer_id, producer_epoch, verified }))
}

fn commit_of(request: &TxnOffsetCommitRequest, transaction: Transaction) -> CommitRequest {
    CommitRequest {
        group_id: strings::shared_str(&request.group_id.0),
        generation: request.generation_id_or_member_epoch,
        member_id: strings::shared_str(&request.member_id),
        instance_id: strings::nullable_shared_str(&request.group_instance_id),
        retention_ms: None,
        knows_group_id_not_found: false,
        transaction: Some(transaction),
        topics: vec![],
    }
}

/// Encodes the results in the order of the request.
async fn encode(
    responder: Responder,
    request: &TxnOffsetCommitRequest,
    image: &Image,
    results: group::PartitionResults,
) -> server::Response {
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut yielder = Yielder::default();
    for topic in &request.topics {
        yielder.tick().await;
        let indexes = topic.partitions.iter().map(|partition| partition.partition_index);
        let codes = results.codes(image, topic.name.as_str(), indexes, &mut yielder).await;
        let response = |(index, code)| {
            let code =
                ErrorCode::try_from_code(code).map_or(0, |error| known_in(responder.version, error).code());
            TxnOffsetCommitResponsePartition::default().with_partition_index(index).with_error_code(code)
        };
        let partitions = codes.into_iter().map(response).collect();
        topics.push(
            TxnOffsetCommitResponseTopic::default().with_name(topic.name.clone()).with_partitions(partitions),
        );
    }
    responder.respond(&TxnOffsetCommitResponse::default().with_topics(topics))
}

/// Maps an error to the equivalent that clients of this version handle.
fn known_in(version: i16, error: ErrorCode) -> ErrorCode {
    match error {
        // The partition answers CONCURRENT_TRANSACTIONS after a marker has overtaken the verification. The retry verifies again.
        ErrorCode::ConcurrentTransactions | ErrorCode::CoordinatorLoadInProgress => match version {
            LOAD_IN_PROGRESS_SINCE.. => ErrorCode::CoordinatorLoadInProgress,
            _ => ErrorCode::CoordinatorNotAvailable,
        },
        ErrorCode::TransactionAbortable if version < ABORTABLE_SINCE => ErrorCode::InvalidTxnState,
        other => other,
    }
}
