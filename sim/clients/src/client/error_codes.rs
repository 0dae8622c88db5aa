//! Where the response of each API has its error codes.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::*;

/// A response whose error codes a client can read without knowing its API.
pub trait ErrorCodes {
    /// The codes that the table below lists for the API, in that order.
    fn error_codes(&self) -> Vec<i16>;

    /// The first error, or 0. OPERATION_NOT_ATTEMPTED is skipped, since it only says that another partition has failed.
    fn first_error(&self) -> i16 {
        let not_attempted = ResponseError::OperationNotAttempted.code();
        self.error_codes().into_iter().find(|code| *code != 0 && *code != not_attempted).unwrap_or(0)
    }
}

/// Iterates over the codes at a path of fields, in which all fields but the last are lists.
macro_rules! codes_at {
    ($parent:ident, $code:ident) => {
        std::iter::once($parent.$code)
    };
    ($parent:ident, $list:ident $($rest:ident)+) => {
        $parent.$list.iter().flat_map(|item| codes_at!(item, $($rest)+))
    };
}

/// Implements [`ErrorCodes`] for the responses of each row, with the paths of their codes.
macro_rules! table {
    ($($($response:ident),+ => $paths:tt;)+) => {
        $($(table!(@implement $response $paths);)+)+
    };
    (@implement $response:ident [$($($field:ident).+),+]) => {
        impl ErrorCodes for $response {
            fn error_codes(&self) -> Vec<i16> {
                let mut codes = Vec::new();
                $(codes.extend(codes_at!(self, $($field)+));)+
                codes
            }
        }
    };
}

table! {
    AddOffsetsToTxnResponse, ConsumerGroupHeartbeatResponse, DescribeAclsResponse, DescribeClientQuotasResponse,
    EndTxnResponse, HeartbeatResponse, InitProducerIdResponse, JoinGroupResponse, LeaveGroupResponse,
    ListConfigResourcesResponse, ListGroupsResponse, ListPartitionReassignmentsResponse, OffsetDeleteResponse,
    SaslHandshakeResponse, ShareGroupHeartbeatResponse, SyncGroupResponse, UpdateFeaturesResponse => [error_code];

    AlterUserScramCredentialsResponse, CreateAclsResponse, CreatePartitionsResponse, DeleteGroupsResponse,
    DescribeConfigsResponse, DescribeUserScramCredentialsResponse => [results.error_code];

    DeleteRecordsResponse, DescribeProducersResponse, ListOffsetsResponse, OffsetCommitResponse,
    TxnOffsetCommitResponse => [topics.partitions.error_code];

    AlterShareGroupOffsetsResponse, FetchResponse, ShareAcknowledgeResponse,
    ShareFetchResponse => [error_code, responses.partitions.error_code];

    AddPartitionsToTxnResponse => [results_by_topic_v3_and_below.results_by_partition.partition_error_code];
    AlterClientQuotasResponse => [entries.error_code];
    AlterConfigsResponse, DeleteTopicsResponse, IncrementalAlterConfigsResponse => [responses.error_code];
    AlterPartitionReassignmentsResponse => [responses.partitions.error_code];
    ConsumerGroupDescribeResponse, DescribeGroupsResponse, DescribeShareGroupOffsetsResponse => [groups.error_code];
    CreateTopicsResponse, MetadataResponse => [topics.error_code];
    DeleteAclsResponse => [filter_results.error_code];
    DeleteShareGroupOffsetsResponse => [error_code, responses.error_code];
    DescribeTransactionsResponse => [transaction_states.error_code];
    ElectLeadersResponse => [replica_election_results.partition_result.error_code];
    FindCoordinatorResponse => [error_code, coordinators.error_code];
    OffsetFetchResponse => [error_code, topics.partitions.error_code, groups.error_code, groups.topics.partitions.error_code];
    ProduceResponse => [responses.partition_responses.error_code];
}
