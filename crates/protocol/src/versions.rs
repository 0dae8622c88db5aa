//! The APIs and versions that Norn implements: Kafka 4.3's ranges, and the versions with which clients before Kafka 0.11 produce and
//! consume. A broker advertises only the APIs for which it has a handler.

use kafka_protocol::messages::{self as m, ApiKey};
use kafka_protocol::protocol::Request;

/// The versions of one API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ApiVersionRange {
    /// The API's key.
    pub key: ApiKey,
    /// The lowest supported version.
    pub min: i16,
    /// The lowest version that the `kafka-protocol` crate encodes. The broker translates those below it.
    pub codec_min: i16,
    /// The highest version.
    pub max: i16,
}

impl ApiVersionRange {
    /// Returns whether this version is supported.
    pub fn serves(&self, version: i16) -> bool {
        (self.min..=self.max).contains(&version)
    }
}

/// Builds the table entry for the versions that the handler serves. The range is explicit, so that updating the crate does not
/// advertise new versions.
const fn entry<R: Request>(key: ApiKey, min: i16, max: i16) -> ApiVersionRange {
    use kafka_protocol::protocol::Message;
    let request = R::VERSIONS;
    let response = <R::Response as Message>::VERSIONS;
    assert!(request.min <= min && max <= request.max, "a request that the crate cannot decode");
    assert!(response.min <= min && max <= response.max, "a response that the crate cannot encode");
    assert!(R::KEY == key as i16, "an API with another's request");
    ApiVersionRange { key, min, codec_min: min, max }
}

/// Adds the versions from `min` on, which Kafka 4 has removed (KIP-896).
const fn legacy_from(mut range: ApiVersionRange, min: i16) -> ApiVersionRange {
    assert!(
        crate::legacy::codec_version(range.key, min) == range.codec_min,
        "a version without a translation"
    );
    range.min = min;
    range
}

/// All APIs that Norn implements, by key.
pub const TABLE: &[ApiVersionRange] = &[
    legacy_from(entry::<m::ProduceRequest>(ApiKey::Produce, 3, 13), 0),
    legacy_from(entry::<m::FetchRequest>(ApiKey::Fetch, 4, 18), 0),
    legacy_from(entry::<m::ListOffsetsRequest>(ApiKey::ListOffsets, 1, 11), 0),
    entry::<m::MetadataRequest>(ApiKey::Metadata, 0, 13),
    // Version 0 of OffsetCommit and OffsetFetch means offsets in ZooKeeper.
    legacy_from(entry::<m::OffsetCommitRequest>(ApiKey::OffsetCommit, 2, 10), 1),
    entry::<m::OffsetFetchRequest>(ApiKey::OffsetFetch, 1, 10),
    entry::<m::FindCoordinatorRequest>(ApiKey::FindCoordinator, 0, 6),
    entry::<m::JoinGroupRequest>(ApiKey::JoinGroup, 0, 9),
    entry::<m::HeartbeatRequest>(ApiKey::Heartbeat, 0, 4),
    entry::<m::LeaveGroupRequest>(ApiKey::LeaveGroup, 0, 5),
    entry::<m::SyncGroupRequest>(ApiKey::SyncGroup, 0, 5),
    entry::<m::DescribeGroupsRequest>(ApiKey::DescribeGroups, 0, 6),
    entry::<m::ListGroupsRequest>(ApiKey::ListGroups, 0, 5),
    entry::<m::SaslHandshakeRequest>(ApiKey::SaslHandshake, 0, 1),
    entry::<m::ApiVersionsRequest>(ApiKey::ApiVersions, 0, 4),
    entry::<m::CreateTopicsRequest>(ApiKey::CreateTopics, 2, 7),
    entry::<m::DeleteTopicsRequest>(ApiKey::DeleteTopics, 1, 6),
    entry::<m::DeleteRecordsRequest>(ApiKey::DeleteRecords, 0, 2),
    entry::<m::InitProducerIdRequest>(ApiKey::InitProducerId, 0, 5),
    entry::<m::OffsetForLeaderEpochRequest>(ApiKey::OffsetForLeaderEpoch, 2, 4),
    entry::<m::AddPartitionsToTxnRequest>(ApiKey::AddPartitionsToTxn, 0, 5),
    entry::<m::AddOffsetsToTxnRequest>(ApiKey::AddOffsetsToTxn, 0, 4),
    entry::<m::EndTxnRequest>(ApiKey::EndTxn, 0, 5),
    entry::<m::WriteTxnMarkersRequest>(ApiKey::WriteTxnMarkers, 1, 2),
    entry::<m::TxnOffsetCommitRequest>(ApiKey::TxnOffsetCommit, 0, 5),
    entry::<m::DescribeAclsRequest>(ApiKey::DescribeAcls, 1, 3),
    entry::<m::CreateAclsRequest>(ApiKey::CreateAcls, 1, 3),
    entry::<m::DeleteAclsRequest>(ApiKey::DeleteAcls, 1, 3),
    entry::<m::DescribeConfigsRequest>(ApiKey::DescribeConfigs, 1, 4),
    entry::<m::AlterConfigsRequest>(ApiKey::AlterConfigs, 0, 2),
    entry::<m::AlterReplicaLogDirsRequest>(ApiKey::AlterReplicaLogDirs, 1, 2),
    entry::<m::DescribeLogDirsRequest>(ApiKey::DescribeLogDirs, 1, 5),
    entry::<m::SaslAuthenticateRequest>(ApiKey::SaslAuthenticate, 0, 2),
    entry::<m::CreatePartitionsRequest>(ApiKey::CreatePartitions, 0, 3),
    entry::<m::CreateDelegationTokenRequest>(ApiKey::CreateDelegationToken, 1, 3),
    entry::<m::RenewDelegationTokenRequest>(ApiKey::RenewDelegationToken, 1, 2),
    entry::<m::ExpireDelegationTokenRequest>(ApiKey::ExpireDelegationToken, 1, 2),
    entry::<m::DescribeDelegationTokenRequest>(ApiKey::DescribeDelegationToken, 1, 3),
    entry::<m::DeleteGroupsRequest>(ApiKey::DeleteGroups, 0, 2),
    entry::<m::ElectLeadersRequest>(ApiKey::ElectLeaders, 0, 2),
    entry::<m::IncrementalAlterConfigsRequest>(ApiKey::IncrementalAlterConfigs, 0, 1),
    entry::<m::AlterPartitionReassignmentsRequest>(ApiKey::AlterPartitionReassignments, 0, 1),
    entry::<m::ListPartitionReassignmentsRequest>(ApiKey::ListPartitionReassignments, 0, 0),
    entry::<m::OffsetDeleteRequest>(ApiKey::OffsetDelete, 0, 0),
    entry::<m::DescribeClientQuotasRequest>(ApiKey::DescribeClientQuotas, 0, 1),
    entry::<m::AlterClientQuotasRequest>(ApiKey::AlterClientQuotas, 0, 1),
    entry::<m::DescribeUserScramCredentialsRequest>(ApiKey::DescribeUserScramCredentials, 0, 0),
    entry::<m::AlterUserScramCredentialsRequest>(ApiKey::AlterUserScramCredentials, 0, 0),
    entry::<m::DescribeQuorumRequest>(ApiKey::DescribeQuorum, 0, 2),
    entry::<m::UpdateFeaturesRequest>(ApiKey::UpdateFeatures, 0, 2),
    entry::<m::DescribeClusterRequest>(ApiKey::DescribeCluster, 0, 2),
    entry::<m::DescribeProducersRequest>(ApiKey::DescribeProducers, 0, 0),
    entry::<m::UnregisterBrokerRequest>(ApiKey::UnregisterBroker, 0, 0),
    entry::<m::DescribeTransactionsRequest>(ApiKey::DescribeTransactions, 0, 0),
    entry::<m::ListTransactionsRequest>(ApiKey::ListTransactions, 0, 2),
    entry::<m::ConsumerGroupHeartbeatRequest>(ApiKey::ConsumerGroupHeartbeat, 0, 1),
    entry::<m::ConsumerGroupDescribeRequest>(ApiKey::ConsumerGroupDescribe, 0, 1),
    entry::<m::ListConfigResourcesRequest>(ApiKey::ListConfigResources, 0, 1),
    entry::<m::DescribeTopicPartitionsRequest>(ApiKey::DescribeTopicPartitions, 0, 0),
    entry::<m::ShareGroupHeartbeatRequest>(ApiKey::ShareGroupHeartbeat, 1, 1),
    entry::<m::ShareGroupDescribeRequest>(ApiKey::ShareGroupDescribe, 1, 1),
    entry::<m::ShareFetchRequest>(ApiKey::ShareFetch, 1, 2),
    entry::<m::ShareAcknowledgeRequest>(ApiKey::ShareAcknowledge, 1, 2),
    entry::<m::AddRaftVoterRequest>(ApiKey::AddRaftVoter, 0, 1),
    entry::<m::RemoveRaftVoterRequest>(ApiKey::RemoveRaftVoter, 0, 0),
    entry::<m::InitializeShareGroupStateRequest>(ApiKey::InitializeShareGroupState, 0, 0),
    entry::<m::ReadShareGroupStateRequest>(ApiKey::ReadShareGroupState, 0, 0),
    entry::<m::WriteShareGroupStateRequest>(ApiKey::WriteShareGroupState, 0, 1),
    entry::<m::DeleteShareGroupStateRequest>(ApiKey::DeleteShareGroupState, 0, 0),
    entry::<m::ReadShareGroupStateSummaryRequest>(ApiKey::ReadShareGroupStateSummary, 0, 1),
    entry::<m::StreamsGroupHeartbeatRequest>(ApiKey::StreamsGroupHeartbeat, 0, 0),
    entry::<m::StreamsGroupDescribeRequest>(ApiKey::StreamsGroupDescribe, 0, 0),
    entry::<m::DescribeShareGroupOffsetsRequest>(ApiKey::DescribeShareGroupOffsets, 0, 1),
    entry::<m::AlterShareGroupOffsetsRequest>(ApiKey::AlterShareGroupOffsets, 0, 0),
    entry::<m::DeleteShareGroupOffsetsRequest>(ApiKey::DeleteShareGroupOffsets, 0, 0),
];

/// Returns the versions of an API. Returns `None` if Norn does not implement it.
pub fn range(key: ApiKey) -> Option<ApiVersionRange> {
    TABLE.iter().find(|entry| entry.key == key).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_sorted_by_key_without_repeats() {
        assert!(TABLE.array_windows().all(|[one, next]| (one.key as i16) < (next.key as i16)));
    }

    #[test]
    fn exactly_the_versions_that_the_crate_lacks_are_translated() {
        for api in TABLE {
            for version in api.min..=api.max {
                assert_eq!(
                    crate::legacy::codec_version(api.key, version),
                    version.max(api.codec_min),
                    "{api:?}"
                );
            }
        }
        let commit = range(ApiKey::OffsetCommit).unwrap();
        assert!(!commit.serves(0) && commit.serves(1) && commit.serves(10) && !commit.serves(11));
    }

    #[test]
    fn an_api_outside_the_table_has_no_range() {
        assert_eq!(range(ApiKey::Vote), None);
        assert_eq!(range(ApiKey::Envelope), None);
    }
}
