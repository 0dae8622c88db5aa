//! ShareAcknowledge (key 79, KIP-932): accepts, releases or rejects records that the session holds, renews their locks (KIP-1222), or
//! closes the session.

use std::sync::Arc;

use kafka_protocol::{
    messages::{
        BrokerId, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
        share_acknowledge_response::{
            LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeTopicResponse,
        },
    },
    protocol::StrBytes,
};
use norn_coordinators::share::Shares;
use norn_core::controller::Failure;
use norn_protocol::{
    ErrorCode,
    types::{PartitionId, PartitionIndex, TopicId},
};

use super::{
    Call, Replicas, Yielder,
    common::share::{
        acknowledge::{PartitionAcks, acknowledge_all, parse},
        request::ShareRequest,
        results::{PartitionResult, PartitionResults, Unconfirmed},
        session::ShareSessions,
        sessions::{self, FINAL_EPOCH, INITIAL_EPOCH},
    },
    error_code,
};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    body: ShareAcknowledgeRequest,
    replicas: &Arc<Replicas>,
    shares: &Arc<Shares>,
    sessions: &Arc<ShareSessions>,
) -> Reply {
    let request = match ShareRequest::new(&call, &body.group_id, &body.member_id, replicas, shares, sessions)
    {
        Ok(request) => request,
        Err(failure) => return call.ready(&failed(failure)),
    };
    let mut acks = vec![];
    let mut yielder = Yielder::default();
    for topic in &body.topics {
        for partition in &topic.partitions {
            yielder.tick().await;
            let batches = partition.acknowledgement_batches.iter();
            let parsed = parse(
                batches
                    .map(|batch| (batch.first_offset, batch.last_offset, batch.acknowledge_types.as_slice())),
                body.is_renew_ack,
            );
            let id = PartitionId::new(TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
            acks.push((id, parsed));
        }
    }

    let responder = call.responder();
    let epoch = body.share_session_epoch;
    Reply::Pending(Box::pin(async move {
        responder.respond(&acknowledge(&request, epoch, acks).await.unwrap_or_else(failed))
    }))
}

async fn acknowledge(
    request: &ShareRequest,
    epoch: i32,
    acks: Vec<PartitionAcks>,
) -> Result<ShareAcknowledgeResponse, Failure> {
    if epoch == INITIAL_EPOCH {
        let message = "Only a ShareFetch can open a share session.".to_owned();
        return Err(Failure { code: ErrorCode::InvalidShareSessionEpoch, message });
    }

    let mut session = sessions::take(request, epoch).await?;
    let mut responses = PartitionResults::default();
    acknowledge_all(request, &mut session, acks, &mut responses).await;
    if epoch == FINAL_EPOCH {
        session.close();
    }

    let (topics, endpoints) = responses.finish(request);
    let topics = topics.into_iter().map(|(id, partitions)| {
        let partitions =
            partitions.into_iter().map(|(index, response)| partition_data(index, response)).collect();
        ShareAcknowledgeTopicResponse::default().with_topic_id(id.0).with_partitions(partitions)
    });
    let endpoints = endpoints.into_iter().map(|endpoint| {
        NodeEndpoint::default()
            .with_node_id(BrokerId(endpoint.node.0))
            .with_host(StrBytes::from_string(endpoint.host))
            .with_port(endpoint.port)
            .with_rack(endpoint.rack.map(StrBytes::from_string))
    });
    Ok(ShareAcknowledgeResponse::default()
        .with_acquisition_lock_timeout_ms(request.lock_timeout_ms())
        .with_responses(topics.collect())
        .with_node_endpoints(endpoints.collect()))
}

fn partition_data(index: i32, response: PartitionResult) -> PartitionData {
    let PartitionResult { unconfirmed, leader: (node, epoch), .. } = response;
    PartitionData::default()
        .with_partition_index(index)
        .with_error_code(error_code(unconfirmed.map(Unconfirmed::code)))
        .with_error_message(unconfirmed.and_then(Unconfirmed::message).map(StrBytes::from_string))
        .with_current_leader(LeaderIdAndEpoch::default().with_leader_id(node.0).with_leader_epoch(epoch.0))
}

fn failed(failure: Failure) -> ShareAcknowledgeResponse {
    let Failure { code, message } = failure;
    ShareAcknowledgeResponse::default()
        .with_error_code(code.code())
        .with_error_message(Some(StrBytes::from_string(message)))
}
