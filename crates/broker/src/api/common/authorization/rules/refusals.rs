//! Builds the responses to requests that are denied as a whole. The error is in the same field as in Kafka, because clients look
//! nowhere else.

use std::collections::BTreeSet;

use kafka_protocol::{
    messages::{
        alter_client_quotas_request, alter_client_quotas_response,
        alter_partition_reassignments_response::{ReassignablePartitionResponse, ReassignableTopicResponse},
        alter_replica_log_dirs_response::{AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult},
        alter_user_scram_credentials_response::AlterUserScramCredentialsResult,
        create_acls_response::AclCreationResult,
        delete_acls_response::DeleteAclsFilterResult,
        describe_user_scram_credentials_response::DescribeUserScramCredentialsResult,
        elect_leaders_response::{PartitionResult, ReplicaElectionResult},
        offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic},
        txn_offset_commit_response::{TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic},
        write_txn_markers_response::{
            WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
        },
        *,
    },
    protocol::{Request, StrBytes},
};
use norn_protocol::ErrorCode;

use super::Refusable;
use crate::api::common::authorization::access::failure;

/// The message for an error. Its clones share the bytes.
fn message(error: ErrorCode) -> Option<StrBytes> {
    Some(StrBytes::from_string(failure(error).message))
}

/// Implements the denial for responses with a top-level error code.
macro_rules! with_code {
    ($($request:ident),*) => {$(
        impl Refusable for $request {
            fn refusal(&self, _version: i16, error: ErrorCode) -> Self::Response {
                <$request as Request>::Response::default().with_error_code(error.code())
            }
        }
    )*};
}

/// Implements the denial for responses with a top-level error code and message.
macro_rules! with_message {
    ($($request:ident),*) => {$(
        impl Refusable for $request {
            fn refusal(&self, _version: i16, error: ErrorCode) -> Self::Response {
                <$request as Request>::Response::default().with_error_code(error.code()).with_error_message(message(error))
            }
        }
    )*};
}

with_code!(
    HeartbeatRequest,
    LeaveGroupRequest,
    SyncGroupRequest,
    OffsetDeleteRequest,
    AddOffsetsToTxnRequest
);
with_code!(EndTxnRequest, DescribeLogDirsRequest, ListConfigResourcesRequest);
with_code!(
    CreateDelegationTokenRequest,
    RenewDelegationTokenRequest,
    ExpireDelegationTokenRequest,
    DescribeDelegationTokenRequest
);
with_message!(ShareGroupHeartbeatRequest, AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest);
with_message!(ShareFetchRequest, ShareAcknowledgeRequest);
with_message!(
    ConsumerGroupHeartbeatRequest,
    DescribeAclsRequest,
    ListPartitionReassignmentsRequest,
    DescribeQuorumRequest,
    UpdateFeaturesRequest
);
with_message!(UnregisterBrokerRequest, AddRaftVoterRequest, RemoveRaftVoterRequest);

impl Refusable for JoinGroupRequest {
    fn refusal(&self, version: i16, error: ErrorCode) -> JoinGroupResponse {
        // Before version 7, the protocol name cannot be null.
        let protocol = (version < 7).then(StrBytes::default);
        JoinGroupResponse::default().with_error_code(error.code()).with_protocol_name(protocol)
    }
}

impl Refusable for OffsetCommitRequest {
    fn refusal(&self, _version: i16, error: ErrorCode) -> OffsetCommitResponse {
        let failed = OffsetCommitResponsePartition::default().with_error_code(error.code());
        let topics = self.topics.iter().map(|topic| {
            let partitions = topic
                .partitions
                .iter()
                .map(|partition| failed.clone().with_partition_index(partition.partition_index));
            OffsetCommitResponseTopic::default()
                .with_topic_id(topic.topic_id)
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        OffsetCommitResponse::default().with_topics(topics.collect())
    }
}

impl Refusable for TxnOffsetCommitRequest {
    fn refusal(&self, _version: i16, error: ErrorCode) -> TxnOffsetCommitResponse {
        let failed = TxnOffsetCommitResponsePartition::default().with_error_code(error.code());
        let topics = self.topics.iter().map(|topic| {
            let partitions = topic
                .partitions
                .iter()
                .map(|partition| failed.clone().with_partition_index(partition.partition_index));
            TxnOffsetCommitResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        TxnOffsetCommitResponse::default().with_topics(topics.collect())
    }
}

impl Refusable for WriteTxnMarkersRequest {
    fn refusal(&self, _version: i16, error: ErrorCode) -> WriteTxnMarkersResponse {
        let failed = WritableTxnMarkerPartitionResult::default().with_error_code(error.code());
        let markers = self.markers.iter().map(|marker| {
            let topics = marker.topics.iter().map(|topic| {
                let partitions =
                    topic.partition_indexes.iter().map(|index| failed.clone().with_partition_index(*index));
                WritableTxnMarkerTopicResult::default()
                    .with_name(topic.name.clone())
                    .with_partitions(partitions.collect())
            });
            WritableTxnMarkerResult::default()
                .with_producer_id(marker.producer_id)
                .with_topics(topics.collect())
        });
        WriteTxnMarkersResponse::default().with_markers(markers.collect())
    }
}

impl Refusable for CreateAclsRequest {
    fn refusal(&self, _version: i16, error: ErrorCode) -> CreateAclsResponse {
        let failed =
            AclCreationResult::default().with_error_code(error.code()).with_error_message(message(error));
        CreateAclsResponse::default().with_results(vec![failed; self.creations.len()])
    }
}

impl Refusable for DeleteAclsRequest {
    fn refusal(&self, _version: i16, error: ErrorCode) -> DeleteAclsResponse {
        let failed = DeleteAclsFilterResult::default()
            .with_error_code(error.code())
            .with_error_message(message(error));
        DeleteAclsResponse::default().with_filter_results(vec![failed; self.filters.len()])
    }
}

impl Refusable for AlterReplicaLogDirsRequest {
    fn refusal(&self, _version: i16, error: ErrorCode) -> AlterReplicaLogDirsResponse {
        let failed = AlterReplicaLogDirPartitionResult::default().with_error_code(error.code());
        let topics = self.dirs.iter().flat_map(|dir| &dir.topics).map(|topic| {
            let partitions = topic.partitions.iter().map(|index| failed.clone().with_partition_index(*index));
            let result = AlterReplicaLogDirTopicResult::default().with_topic_name(topic.name.clone());
            result.with_partitions(partitions.collect())
        });
        AlterReplicaLogDirsResponse::default().with_results(topics.collect())
    }
}

impl Refusable for ElectLeadersRequest {
    fn refusal(&self, version: i16, error: ErrorCode) -> ElectLeadersResponse {
        let failed =
            PartitionResult::default().with_error_code(error.code()).with_error_message(message(error));
        let topics = self.topic_partitions.iter().flatten().map(|topic| {
            let partitions = topic.partitions.iter().map(|index| failed.clone().with_partition_id(*index));
            ReplicaElectionResult::default()
                .with_topic(topic.topic.clone())
                .with_partition_result(partitions.collect())
        });
        let code = if version == 0 { 0 } else { error.code() };
        ElectLeadersResponse::default().with_error_code(code).with_replica_election_results(topics.collect())
    }
}

impl Refusable for AlterPartitionReassignmentsRequest {
    fn refusal(&self, _version: i16, error: ErrorCode) -> AlterPartitionReassignmentsResponse {
        let failed = ReassignablePartitionResponse::default()
            .with_error_code(error.code())
            .with_error_message(message(error));
        let topics = self.topics.iter().map(|topic| {
            let partitions = topic
                .partitions
                .iter()
                .map(|partition| failed.clone().with_partition_index(partition.partition_index));
            ReassignableTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        AlterPartitionReassignmentsResponse::default()
            .with_error_code(error.code())
            .with_error_message(message(error))
            .with_responses(topics.collect())
    }
}

impl Refusable for DescribeClientQuotasRequest {
    fn refusal(&self, _version: i16, error: ErrorCode) -> DescribeClientQuotasResponse {
        let response = DescribeClientQuotasResponse::default().with_entries(None);
        response.with_error_code(error.code()).with_error_message(message(error))
    }
}

impl Refusable for AlterClientQuotasRequest {
    fn refusal(&self, _version: i16, error: ErrorCode) -> AlterClientQuotasResponse {
        use alter_client_quotas_response::{EntityData, EntryData};
        let failed = EntryData::default().with_error_code(error.code()).with_error_message(message(error));
        let part = |part: &alter_client_quotas_request::EntityData| {
            EntityData::default()
                .with_entity_type(part.entity_type.clone())
                .with_entity_name(part.entity_name.clone())
        };
        let entries = self
            .entries
            .iter()
            .map(|entry| failed.clone().with_entity(entry.entity.iter().map(part).collect()));
        AlterClientQuotasResponse::default().with_entries(entries.collect())
    }
}

impl Refusable for DescribeUserScramCredentialsRequest {
    fn refusal(&self, _version: i16, error: ErrorCode) -> DescribeUserScramCredentialsResponse {
        let failed = DescribeUserScramCredentialsResult::default()
            .with_error_code(error.code())
            .with_error_message(message(error));
        let users = self.users.iter().flatten().map(|user| failed.clone().with_user(user.name.clone()));
        DescribeUserScramCredentialsResponse::default()
            .with_error_code(error.code())
            .with_error_message(message(error))
            .with_results(users.collect())
    }
}

impl Refusable for AlterUserScramCredentialsRequest {
    fn refusal(&self, _version: i16, error: ErrorCode) -> AlterUserScramCredentialsResponse {
        let failed = AlterUserScramCredentialsResult::default()
            .with_error_code(error.code())
            .with_error_message(message(error));
        let deleted = self.deletions.iter().map(|deletion| &deletion.name);
        let users: BTreeSet<&StrBytes> =
            deleted.chain(self.upsertions.iter().map(|upsertion| &upsertion.name)).collect();
        let results = users.into_iter().map(|user| failed.clone().with_user(user.clone()));
        AlterUserScramCredentialsResponse::default().with_results(results.collect())
    }
}
