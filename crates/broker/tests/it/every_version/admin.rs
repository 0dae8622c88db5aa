//! The APIs for administration tools.

use kafka_protocol::messages::{
    alter_configs_request::{AlterConfigsResource, AlterableConfig},
    alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
    alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic},
    alter_user_scram_credentials_request::ScramCredentialDeletion,
    create_acls_request::AclCreation,
    delete_acls_request::DeleteAclsFilter,
    describe_client_quotas_request::ComponentData,
    describe_log_dirs_request::DescribableLogDirTopic,
    describe_producers_request::TopicRequest as ProducersOf,
    describe_quorum_request::{PartitionData, TopicData},
    describe_topic_partitions_request::{Cursor, TopicRequest},
    describe_user_scram_credentials_request::UserName,
    elect_leaders_request::TopicPartitions,
    list_partition_reassignments_request::ListPartitionReassignmentsTopics,
    update_features_request::FeatureUpdateKey,
    *,
};
use norn_protocol::{ErrorCode, client::topic_name};

use super::{MISSING, Run, TOPIC, str_bytes, versions_of};

const UNKNOWN_TOPIC: i16 = 3;
const REPLICA_NOT_AVAILABLE: i16 = 9;
const INVALID_TOPIC: i16 = 17;
const UNSUPPORTED_VERSION: i16 = 35;
const INVALID_REPLICA_ASSIGNMENT: i16 = 39;
const INVALID_REQUEST: i16 = 42;
const SECURITY_DISABLED: i16 = 54;
const LOG_DIR_NOT_FOUND: i16 = 57;
const ELECTION_NOT_NEEDED: i16 = 84;
const NO_REASSIGNMENT_IN_PROGRESS: i16 = 85;
const RESOURCE_NOT_FOUND: i16 = 91;
const DUPLICATE_RESOURCE: i16 = 92;
const INVALID_UPDATE_VERSION: i16 = 95;

pub async fn all(run: &mut Run) {
    cluster(run).await;
    alter_configs(run).await;
    log_dirs(run).await;
    replica_log_dirs(run).await;
    acls(run).await;

    // `isolation.rs` aborts a transaction.
    for version in versions_of(ApiKey::WriteTxnMarkers) {
        run.ask(version, "empty", WriteTxnMarkersRequest::default()).await;
    }
    nothing_there(run).await;
    reassignments(run).await;
    elections(run).await;
    quorum(run).await;
    voters(run).await;
    producers(run).await;
    topic_partitions(run).await;
    config_resources(run).await;
    features(run).await;
}

async fn cluster(run: &mut Run) {
    for version in versions_of(ApiKey::DescribeCluster) {
        run.ask(version, "default", DescribeClusterRequest::default()).await;
        if version >= 1 {
            run.ask(version, "controllers", DescribeClusterRequest::default().with_endpoint_type(2)).await;
        }
    }
}

async fn alter_configs(run: &mut Run) {
    for version in versions_of(ApiKey::AlterConfigs) {
        run.ask(version, "empty", AlterConfigsRequest::default()).await;
        let resource = |kind, name, key| {
            let config =
                AlterableConfig::default().with_name(str_bytes(key)).with_value(Some(str_bytes("100000")));
            AlterConfigsResource::default()
                .with_resource_type(kind)
                .with_resource_name(str_bytes(name))
                .with_configs(vec![config])
        };
        let resources = vec![
            resource(2, TOPIC, "retention.ms"),
            resource(2, MISSING, "retention.ms"),
            resource(4, "", "log.retention.ms"),
            resource(4, "1", "node.id"),
            resource(9, "x", "y"),
        ];
        let request = AlterConfigsRequest::default().with_resources(resources).with_validate_only(true);
        let some = run.ask(version, "some", request).await.unwrap();
        let errors: Vec<i16> = some.responses.iter().map(|one| one.error_code).collect();
        assert_eq!(errors, [0, UNKNOWN_TOPIC, 0, INVALID_REQUEST, INVALID_REQUEST], "version {version}");
    }
}

async fn log_dirs(run: &mut Run) {
    for version in versions_of(ApiKey::DescribeLogDirs) {
        run.ask(version, "empty", DescribeLogDirsRequest::default()).await;
        let topic = |name| {
            DescribableLogDirTopic::default()
                .with_topic(topic_name(name))
                .with_partitions(vec![0, 0, 1, 99, -1])
        };
        let request = DescribeLogDirsRequest::default().with_topics(Some(vec![topic(TOPIC), topic(MISSING)]));
        let some = run.ask(version, "some", request).await.unwrap();
        assert_eq!((some.error_code, some.results.len()), (0, 1), "version {version}");

        let topics = &some.results[0].topics;
        assert_eq!((topics.len(), topics[0].partitions.len()), (1, 2), "version {version}: each once");
        let all = DescribeLogDirsRequest::default().with_topics(None);
        let all = run.ask(version, "all", all).await.unwrap();
        assert!(all.results[0].topics.len() > 1, "version {version}");
        assert_eq!(all.results[0].total_bytes > 0, version >= 4, "version {version}");
    }
}

async fn replica_log_dirs(run: &mut Run) {
    let described = run.ask(1, "own", DescribeLogDirsRequest::default()).await.unwrap();
    for version in versions_of(ApiKey::AlterReplicaLogDirs) {
        run.ask(version, "empty", AlterReplicaLogDirsRequest::default()).await;
        let topic =
            AlterReplicaLogDirTopic::default().with_name(topic_name(TOPIC)).with_partitions(vec![0, 99]);
        let dirs = [described.results[0].log_dir.clone(), str_bytes("/elsewhere")]
            .map(|path| AlterReplicaLogDir::default().with_path(path).with_topics(vec![topic.clone()]));
        let request = AlterReplicaLogDirsRequest::default().with_dirs(dirs.into());
        let altered = run.ask(version, "some", request).await.unwrap();
        let partitions = altered.results.iter().flat_map(|topic| &topic.partitions);
        let errors: Vec<i16> = partitions.map(|partition| partition.error_code).collect();
        assert_eq!(errors, [0, REPLICA_NOT_AVAILABLE, LOG_DIR_NOT_FOUND, LOG_DIR_NOT_FOUND]);
    }
}

async fn acls(run: &mut Run) {
    for version in versions_of(ApiKey::DescribeAcls) {
        run.ask(version, "empty", DescribeAclsRequest::default()).await;
        let any = DescribeAclsRequest::default().with_resource_type_filter(1).with_operation(1);
        let response = run.ask(version, "any", any).await.unwrap();
        let message = response.error_message.as_deref();
        assert_eq!(response.error_code, SECURITY_DISABLED, "version {version}");
        assert_eq!(message, Some("No Authorizer is configured on the broker"), "version {version}");
    }
    for version in versions_of(ApiKey::CreateAcls) {
        run.ask(version, "empty", CreateAclsRequest::default()).await;
        let one = AclCreation::default().with_resource_type(2).with_resource_name(str_bytes(TOPIC));
        let request = CreateAclsRequest::default().with_creations(vec![one.clone(), one]);
        let results = run.ask(version, "two", request).await.unwrap().results;
        assert_eq!(results.len(), 2, "version {version}");
        for result in results {
            assert_eq!(result.error_code, SECURITY_DISABLED, "version {version}");
            assert_eq!(result.error_message.as_deref(), Some("No Authorizer is configured."));
        }
    }
    for version in versions_of(ApiKey::DeleteAcls) {
        run.ask(version, "empty", DeleteAclsRequest::default()).await;
        let request = DeleteAclsRequest::default().with_filters(vec![DeleteAclsFilter::default(); 2]);
        let results = run.ask(version, "two", request).await.unwrap().filter_results;
        assert_eq!(results.len(), 2, "version {version}");
        for result in results {
            assert_eq!(result.error_code, SECURITY_DISABLED, "version {version}");
            assert_eq!(result.error_message.as_deref(), Some("No Authorizer is configured."));
        }
    }
}

async fn nothing_there(run: &mut Run) {
    for version in versions_of(ApiKey::AlterClientQuotas) {
        let request = AlterClientQuotasRequest::default().with_entries(vec![Default::default()]);
        let rejected = run.ask(version, "no entity", request).await.unwrap();
        assert_eq!(rejected.entries[0].error_code, INVALID_REQUEST, "version {version}");
    }
    for version in versions_of(ApiKey::DescribeClientQuotas) {
        let empty = run.ask(version, "empty", DescribeClientQuotasRequest::default()).await.unwrap();
        assert_eq!((empty.error_code, empty.entries), (0, Some(vec![])), "version {version}");
        let kind = |kind| ComponentData::default().with_entity_type(str_bytes(kind)).with_match_type(2);
        let request =
            DescribeClientQuotasRequest::default().with_components(vec![kind("user"), kind("user")]);
        let rejected = run.ask(version, "twice", request).await.unwrap();
        assert_eq!((rejected.error_code, rejected.entries), (INVALID_REQUEST, None), "version {version}");
    }
    for version in versions_of(ApiKey::AlterUserScramCredentials) {
        let deletion = |name, mechanism| {
            ScramCredentialDeletion::default().with_name(str_bytes(name)).with_mechanism(mechanism)
        };
        let request = AlterUserScramCredentialsRequest::default()
            .with_deletions(vec![deletion("a", 0), deletion("b", 1)]);
        let altered = run.ask(version, "unknown", request).await.unwrap();
        let results: Vec<i16> = altered.results.iter().map(|result| result.error_code).collect();
        assert_eq!(results, [norn_protocol::ErrorCode::UnsupportedSaslMechanism.code(), RESOURCE_NOT_FOUND]);
    }
    for version in versions_of(ApiKey::DescribeUserScramCredentials) {
        let all = DescribeUserScramCredentialsRequest::default().with_users(None);
        let all = run.ask(version, "all", all).await.unwrap();
        assert_eq!((all.error_code, all.results.len()), (0, 0), "version {version}");
        let named = ["a", "b", "b"].map(|name| UserName::default().with_name(str_bytes(name)));
        let request = DescribeUserScramCredentialsRequest::default().with_users(Some(named.into()));
        let named = run.ask(version, "some", request).await.unwrap();
        let results: Vec<i16> = named.results.iter().map(|result| result.error_code).collect();
        assert_eq!((named.error_code, results), (0, vec![RESOURCE_NOT_FOUND, DUPLICATE_RESOURCE]));
    }
}

async fn reassignments(run: &mut Run) {
    for version in versions_of(ApiKey::ListPartitionReassignments) {
        let all = ListPartitionReassignmentsRequest::default().with_topics(None);
        let unknown = ListPartitionReassignmentsTopics::default().with_name(topic_name(MISSING));
        let some = all.clone().with_topics(Some(vec![unknown.with_partition_indexes(vec![0])]));
        for (what, request) in [("all", all), ("unknown", some)] {
            let response = run.ask(version, what, request).await.unwrap();
            assert_eq!((response.error_code, response.topics.len()), (0, 0), "version {version}, {what}");
        }
    }
    for version in versions_of(ApiKey::AlterPartitionReassignments) {
        run.ask(version, "empty", AlterPartitionReassignmentsRequest::default()).await;
        let partition = |index, replicas: Option<&[i32]>| {
            let replicas = replicas.map(|nodes| nodes.iter().map(|node| BrokerId(*node)).collect());
            ReassignablePartition::default().with_partition_index(index).with_replicas(replicas)
        };
        let topic = |name, partitions| {
            ReassignableTopic::default().with_name(topic_name(name)).with_partitions(partitions)
        };
        let partitions = [(0, Some(&[1][..])), (1, Some(&[2])), (0, Some(&[])), (0, None), (99, Some(&[1]))];
        let requested = partitions.map(|(index, replicas)| partition(index, replicas));
        let topics = vec![topic(TOPIC, requested.into()), topic(MISSING, vec![partition(0, None)])];
        let request = AlterPartitionReassignmentsRequest::default().with_topics(topics);
        let response = run.ask(version, "some", request).await.unwrap();
        let results: Vec<i16> =
            response.responses.iter().flat_map(|topic| &topic.partitions).map(|p| p.error_code).collect();
        let invalid = INVALID_REPLICA_ASSIGNMENT;
        let expected = [0, invalid, invalid, NO_REASSIGNMENT_IN_PROGRESS, UNKNOWN_TOPIC, UNKNOWN_TOPIC];
        assert_eq!(results, expected, "version {version}");
    }
}

async fn elections(run: &mut Run) {
    for version in versions_of(ApiKey::ElectLeaders) {
        let all = ElectLeadersRequest::default().with_topic_partitions(None);
        let all = run.ask(version, "all", all).await.unwrap();
        assert_eq!((all.error_code, all.replica_election_results.len()), (0, 0), "version {version}");
        let topic =
            |name| TopicPartitions::default().with_topic(topic_name(name)).with_partitions(vec![0, 99]);
        let request =
            ElectLeadersRequest::default().with_topic_partitions(Some(vec![topic(TOPIC), topic(MISSING)]));
        let response = run.ask(version, "some", request.clone()).await.unwrap();
        let results = response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
        let results: Vec<i16> = results.map(|partition| partition.error_code).collect();
        let expected = [ELECTION_NOT_NEEDED, UNKNOWN_TOPIC, UNKNOWN_TOPIC, UNKNOWN_TOPIC];
        assert_eq!(results, expected, "version {version}");
        if version >= 1 {
            let odd = run.ask(version, "odd type", request.with_election_type(9)).await.unwrap();
            assert_eq!(odd.error_code, INVALID_REQUEST, "version {version}");
        }
    }
}

async fn quorum(run: &mut Run) {
    for version in versions_of(ApiKey::DescribeQuorum) {
        run.ask(version, "empty", DescribeQuorumRequest::default()).await;
        let of = |name| {
            let partition = PartitionData::default().with_partition_index(0);
            let topic =
                TopicData::default().with_topic_name(topic_name(name)).with_partitions(vec![partition]);
            DescribeQuorumRequest::default().with_topics(vec![topic])
        };
        let other = run.ask(version, "another log", of(TOPIC)).await.unwrap();
        assert_eq!(other.topics[0].partitions[0].error_code, UNKNOWN_TOPIC, "version {version}");

        let response = run.ask(version, "metadata", of("__cluster_metadata")).await.unwrap();
        let partition = &response.topics[0].partitions[0];
        let [voter] = partition.current_voters.as_slice() else { panic!("{partition:?}") };
        assert_eq!(
            (partition.error_code, partition.leader_id, voter.replica_id),
            (0, BrokerId(1), BrokerId(1))
        );
        assert!(partition.high_watermark > 1 && voter.log_end_offset >= partition.high_watermark);
        assert_eq!(!voter.replica_directory_id.is_nil(), version >= 2, "version {version}");
        assert_eq!(voter.last_fetch_timestamp > 0, version >= 1, "version {version}");
        assert_eq!(response.nodes.len(), usize::from(version >= 2), "version {version}");
    }
}

async fn voters(run: &mut Run) {
    let duplicate = 126;
    let not_found = 127;
    let not_registered = 102;
    let other_cluster = 104;
    let directory = uuid::Uuid::from_u128(7);
    for version in versions_of(ApiKey::AddRaftVoter) {
        let of = |node| {
            let request = AddRaftVoterRequest::default().with_cluster_id(None).with_timeout_ms(10_000);
            request.with_voter_id(node).with_voter_directory_id(directory)
        };
        let foreign = of(2).with_cluster_id(Some(str_bytes("other")));
        let cases = [
            (of(1), duplicate),
            (of(2), not_registered),
            (of(-1), INVALID_REQUEST),
            (foreign, other_cluster),
        ];
        for (request, code) in cases {
            assert_eq!(run.ask(version, "refused", request).await.unwrap().error_code, code);
        }
    }
    for version in versions_of(ApiKey::RemoveRaftVoter) {
        let request = RemoveRaftVoterRequest::default().with_cluster_id(None).with_voter_id(1);
        let cases =
            [(request.clone(), INVALID_REQUEST), (request.with_voter_directory_id(directory), not_found)];
        for (request, code) in cases {
            assert_eq!(run.ask(version, "refused", request).await.unwrap().error_code, code);
        }
    }
    for version in versions_of(ApiKey::UnregisterBroker) {
        for (node, code) in
            [(1, ErrorCode::PolicyViolation.code()), (2, not_registered), (-1, not_registered)]
        {
            let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(node));
            assert_eq!(run.ask(version, "refused", request).await.unwrap().error_code, code);
        }
    }
}

async fn producers(run: &mut Run) {
    for version in versions_of(ApiKey::DescribeProducers) {
        run.ask(version, "empty", DescribeProducersRequest::default()).await;
        let topic =
            |name| ProducersOf::default().with_name(topic_name(name)).with_partition_indexes(vec![0, 99]);
        let topics = vec![topic(TOPIC), topic(MISSING), topic("not a name")];
        let request = DescribeProducersRequest::default().with_topics(topics);
        let response = run.ask(version, "some", request).await.unwrap();
        let results = response.topics.iter().flat_map(|topic| &topic.partitions).map(|p| p.error_code);
        let expected = [0, UNKNOWN_TOPIC, UNKNOWN_TOPIC, UNKNOWN_TOPIC, INVALID_TOPIC, INVALID_TOPIC];
        assert_eq!(results.collect::<Vec<i16>>(), expected, "version {version}");
    }
}

async fn topic_partitions(run: &mut Run) {
    for version in versions_of(ApiKey::DescribeTopicPartitions) {
        let all = DescribeTopicPartitionsRequest::default().with_response_partition_limit(2000);
        assert!(run.ask(version, "all", all.clone()).await.unwrap().topics.len() > 1);
        let topics =
            [TOPIC, MISSING, "not a name"].map(|name| TopicRequest::default().with_name(topic_name(name)));
        let some = all.with_topics(topics.into());
        let response = run.ask(version, "some", some.clone()).await.unwrap();
        let results: Vec<i16> = response.topics.iter().map(|topic| topic.error_code).collect();
        assert_eq!(results, [UNKNOWN_TOPIC, INVALID_TOPIC, 0], "by name");
        let cursor = Cursor::default().with_topic_name(topic_name("elsewhere"));
        let response = run.ask(version, "odd cursor", some.with_cursor(Some(cursor))).await.unwrap();
        assert!(response.topics.iter().all(|topic| topic.error_code == INVALID_REQUEST));
    }
}

async fn config_resources(run: &mut Run) {
    for version in versions_of(ApiKey::ListConfigResources) {
        let all = run.ask(version, "all", ListConfigResourcesRequest::default()).await.unwrap();
        assert_eq!(all.error_code, 0, "version {version}");
        assert_eq!(!all.config_resources.is_empty(), version >= 1, "version 0 asks for client metrics");
        if version >= 1 {
            let of = |kinds| ListConfigResourcesRequest::default().with_resource_types(kinds);
            let brokers = run.ask(version, "brokers", of(vec![4])).await.unwrap().config_resources;
            let results: Vec<(&str, i8)> =
                brokers.iter().map(|one| (one.resource_name.as_str(), one.resource_type)).collect();
            assert_eq!(results, [("1", 4)]);
            let odd = run.ask(version, "odd kind", of(vec![4, 7])).await.unwrap();
            assert_eq!((odd.error_code, odd.config_resources.len()), (UNSUPPORTED_VERSION, 0));
        }
    }
}

async fn features(run: &mut Run) {
    for version in versions_of(ApiKey::UpdateFeatures) {
        run.ask(version, "empty", UpdateFeaturesRequest::default()).await;
        let update = |name, level| {
            FeatureUpdateKey::default().with_feature(str_bytes(name)).with_max_version_level(level)
        };
        let of = |update| UpdateFeaturesRequest::default().with_feature_updates(vec![update]);
        let same = run.ask(version, "same level", of(update("metadata.version", 25))).await.unwrap();
        assert_eq!((same.error_code, same.results.len()), (0, usize::from(version < 2)), "version {version}");

        let unknown = run.ask(version, "unknown", of(update("flying", 1))).await.unwrap();
        assert_eq!(unknown.error_code, INVALID_UPDATE_VERSION, "version {version}");
        let message = unknown.error_message.unwrap();
        assert!(
            message.ends_with("Local controller 1 does not support this feature."),
            "{}",
            message.as_str()
        );
    }
}
