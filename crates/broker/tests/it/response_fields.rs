//! Single fields of responses, and responses to rejected and very long requests about topics. They are equal to those of
//! Kafka 4.3, except for intended differences.

use crate::support::{Client, FEW_OPEN_FILES, Node, TIMEOUT, run, str_bytes};
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, DescribeClusterRequest,
    DescribeGroupsRequest, FindCoordinatorRequest, GroupId, IncrementalAlterConfigsRequest,
    LeaveGroupRequest, MetadataRequest,
    create_partitions_request::CreatePartitionsTopic,
    create_topics_request::CreatableTopic,
    delete_topics_request::DeleteTopicState,
    describe_groups_response::DescribedGroup,
    incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
    leave_group_request::MemberIdentity,
    metadata_request::MetadataRequestTopic,
};
use norn_env::clock;
use norn_protocol::client::topic_name;

const COORDINATOR_NOT_AVAILABLE: i16 = 15;
const NOT_COORDINATOR: i16 = 16;
const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
const UNKNOWN_MEMBER_ID: i16 = 25;
const TOPIC_ALREADY_EXISTS: i16 = 36;
const POLICY_VIOLATION: i16 = 44;
const GROUP_ID_NOT_FOUND: i16 = 69;
const UNKNOWN_TOPIC_ID: i16 = 100;
const MISMATCHED_ENDPOINT_TYPE: i16 = 114;
const UNSUPPORTED_ENDPOINT_TYPE: i16 = 115;

const NOT_REQUESTED: i32 = i32::MIN;
const OFFSETS: &str = "__consumer_offsets";

/// Waits until the coordinator is ready, and describes a group that does not exist.
async fn describe_missing_group(client: &mut Client, version: i16, requested: bool) -> DescribedGroup {
    let find = FindCoordinatorRequest::default().with_coordinator_keys(vec![str_bytes("g")]);
    let describe = DescribeGroupsRequest::default()
        .with_groups(vec![GroupId(str_bytes("g"))])
        .with_include_authorized_operations(requested);
    let deadline = clock::now() + TIMEOUT;
    loop {
        client.ask(4, &find).await;
        let group = client.ask(version, &describe).await.groups.remove(0);
        let starting = [COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS];
        if !starting.contains(&group.error_code) {
            return group;
        }
        assert!(clock::now() < deadline, "still {}", group.error_code);
        clock::sleep(std::time::Duration::from_millis(50)).await;
    }
}

#[test]
fn authorized_operations_are_complete_and_only_returned_if_requested() {
    run(|path| async move {
        let node = Node::start(&path, &[]).await;
        let mut client = node.connect().await;
        client.create_topic("t", 1, &[]).await;
        let named = |name| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        let unknown = MetadataRequestTopic::default().with_name(None).with_topic_id(uuid::Uuid::from_u128(9));
        for requested in [false, true] {
            let expected = |all| if requested { all } else { NOT_REQUESTED };
            let metadata = MetadataRequest::default()
                .with_topics(Some(vec![named("t"), named("no such")]))
                .with_allow_auto_topic_creation(false)
                .with_include_topic_authorized_operations(requested);
            let with_cluster = metadata.clone().with_include_cluster_authorized_operations(requested);
            let response = client.ask(8, &with_cluster).await;
            assert_eq!(response.cluster_authorized_operations, expected(8096));
            let of_topics: Vec<i32> =
                response.topics.iter().map(|topic| topic.topic_authorized_operations).collect();
            assert_eq!(of_topics, [expected(3576), expected(3576)]);
            let response = client.ask(12, &metadata.with_topics(Some(vec![unknown.clone()]))).await;
            let topic = &response.topics[0];
            assert_eq!(
                (topic.error_code, topic.topic_authorized_operations),
                (UNKNOWN_TOPIC_ID, NOT_REQUESTED)
            );

            let cluster =
                DescribeClusterRequest::default().with_include_cluster_authorized_operations(requested);
            assert_eq!(client.ask(1, &cluster).await.cluster_authorized_operations, expected(8096));

            let group = describe_missing_group(&mut client, 5, requested).await;
            assert_eq!((group.error_code, group.authorized_operations), (0, expected(3400)));
            let group = describe_missing_group(&mut client, 6, requested).await;
            assert_eq!((group.error_code, group.authorized_operations), (GROUP_ID_NOT_FOUND, NOT_REQUESTED));
        }
        node.stop().await;
    });
}

#[test]
fn leaving_a_missing_group_returns_an_error_for_each_member() {
    run(|path| async move {
        let node = Node::start(&path, &[]).await;
        let mut client = node.connect().await;
        describe_missing_group(&mut client, 5, false).await;
        let members = ["m1", "m2"].map(|id| MemberIdentity::default().with_member_id(str_bytes(id)));
        let leave = LeaveGroupRequest::default().with_group_id(GroupId(str_bytes("g")));
        let left = client.ask(3, &leave.clone().with_members(members.to_vec())).await;
        let errors: Vec<(&str, i16)> =
            left.members.iter().map(|member| (member.member_id.as_str(), member.error_code)).collect();
        assert_eq!(
            (left.error_code, errors),
            (0, vec![("m1", UNKNOWN_MEMBER_ID), ("m2", UNKNOWN_MEMBER_ID)])
        );

        let left = client.ask(2, &leave.with_member_id(str_bytes("m1"))).await;
        assert_eq!(left.error_code, UNKNOWN_MEMBER_ID);
        node.stop().await;
    });
}

#[test]
fn unknown_and_mismatched_endpoint_types_have_different_errors() {
    run(|path| async move {
        let node = Node::start(&path, &[]).await;
        let mut client = node.connect().await;
        for (kind, error) in [(1, 0), (2, MISMATCHED_ENDPOINT_TYPE), (9, UNSUPPORTED_ENDPOINT_TYPE)] {
            let response = client.ask(1, &DescribeClusterRequest::default().with_endpoint_type(kind)).await;
            assert_eq!((response.error_code, response.error_message.is_some()), (error, error != 0));
        }
        node.stop().await;
    });
}

fn create(topics: impl Iterator<Item = CreatableTopic>) -> CreateTopicsRequest {
    CreateTopicsRequest::default().with_topics(topics.collect()).with_timeout_ms(60_000)
}

fn one(name: &str) -> CreatableTopic {
    CreatableTopic::default().with_name(topic_name(name)).with_num_partitions(1).with_replication_factor(1)
}

#[test]
fn the_response_for_a_topic_that_is_not_created_has_an_empty_list_of_configs() {
    run(|path| async move {
        let node = Node::start(&path, &[]).await;
        let mut client = node.connect().await;
        client.create_topic("t", 1, &[]).await;
        let response = client.ask(5, &create([one("t")].into_iter())).await;
        assert_eq!(response.topics[0].error_code, TOPIC_ALREADY_EXISTS);
        assert_eq!(response.topics[0].configs, Some(vec![]));
        node.stop().await;
    });
}

#[test]
fn one_request_can_create_more_topics_than_the_quorum_proposes_at_once() {
    run(|path| async move {
        let node = Node::start(&path, &[FEW_OPEN_FILES]).await;
        let mut client = node.connect().await;
        let names: Vec<String> = (0..1_040).map(|number| format!("t{number}")).collect();
        let response = client.ask(7, &create(names.iter().map(|name| one(name)))).await;
        assert_eq!(response.topics.len(), names.len());
        for topic in &response.topics {
            // POLICY_VIOLATION if this process has too little memory.
            assert!([0, POLICY_VIOLATION].contains(&topic.error_code), "{topic:?}");
        }
        node.stop().await;
    });
}

#[test]
fn clients_cannot_delete_grow_or_expire_internal_topics() {
    run(|path| async move {
        let node = Node::start(&path, &[]).await;
        let mut client = node.connect().await;
        describe_missing_group(&mut client, 5, false).await;
        let assert_rejected = |code: i16, message: Option<&str>| {
            assert_eq!(code, POLICY_VIOLATION, "{message:?}");
            assert!(
                message.is_some_and(|text| text.contains("change.internal.topics.enable")),
                "{message:?}"
            );
        };
        let topic = DeleteTopicState::default().with_name(Some(topic_name(OFFSETS)));
        let delete = DeleteTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
        let response = &client.ask(6, &delete).await.responses[0];
        assert_rejected(response.error_code, response.error_message.as_deref());

        let topic = CreatePartitionsTopic::default()
            .with_name(topic_name(OFFSETS))
            .with_count(9)
            .with_assignments(None);
        let grow = CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
        let response = &client.ask(3, &grow).await.results[0];
        assert_rejected(response.error_code, response.error_message.as_deref());

        let alter = |name, value| {
            let config =
                AlterableConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)));
            let resource = AlterConfigsResource::default()
                .with_resource_type(2)
                .with_resource_name(str_bytes(OFFSETS))
                .with_configs(vec![config]);
            IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
        };
        let response = &client.ask(1, &alter("cleanup.policy", "delete")).await.responses[0];
        assert_rejected(response.error_code, response.error_message.as_deref());
        let response = &client.ask(1, &alter("segment.bytes", "2000000")).await.responses[0];
        assert_eq!(response.error_code, 0, "{:?}", response.error_message);
        node.stop().await;
    });
}
