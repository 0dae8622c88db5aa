//! AlterPartitionReassignments (key 45). `norn_core::admin` decides for each partition.

use kafka_protocol::messages::{
    alter_partition_reassignments_response::{ReassignablePartitionResponse, ReassignableTopicResponse},
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
};
use norn_core::admin::alter_reassignment;
use norn_protocol::types::NodeId;

use super::{strings::str_bytes, Call, Yielder};
use crate::{controller::Controller, server::Reply};

pub(super) async fn handle(
    call: Call,
    request: AlterPartitionReassignmentsRequest,
    controller: &Controller,
) -> Reply {
    let allow_factor_change = request.allow_replication_factor_change;
    let image = match controller.current_image(call.deadline_of_replicas(request.timeout_ms)).await {
        Ok(image) => image,
        Err(error) => {
            let response =
                AlterPartitionReassignmentsResponse::default().with_error_code(error.code().code());
            return call.ready(&response.with_error_message(Some(str_bytes(&error.to_string()))));
        }
    };
    let (mut responses, mut yielder) = (vec![], Yielder::default());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for requested in topic.partitions {
            yielder.tick().await;
            let index = requested.partition_index;
            let target: Option<Vec<NodeId>> =
                requested.replicas.map(|replicas| replicas.iter().map(|node| NodeId(node.0)).collect());
            let altered = alter_reassignment(
                &image,
                topic.name.as_str(),
                index,
                target.as_deref(),
                allow_factor_change,
            );
            let response = ReassignablePartitionResponse::default().with_partition_index(index);
            partitions.push(match altered {
                Ok(()) => response.with_error_message(None),
                Err(error) => response
                    .with_error_code(error.code().code())
                    .with_error_message(Some(str_bytes(&error.to_string()))),
            });
        }
        let topic = ReassignableTopicResponse::default().with_name(topic.name).with_partitions(partitions);
        responses.push(topic);
    }
    call.ready(
        &AlterPartitionReassignmentsResponse::default()
            .with_allow_replication_factor_change(allow_factor_change)
            .with_error_message(None)
            .with_responses(responses),
    )
}
