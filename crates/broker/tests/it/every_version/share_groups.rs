//! The APIs of share groups: an operator prepares a group, a member joins and leaves, and the offsets are deleted.

use std::time::Duration;

use kafka_protocol::messages::{
    alter_share_group_offsets_request::{
        AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
    },
    delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic,
    describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup,
    *,
};
use norn_env::clock;
use norn_protocol::{ErrorCode, client::topic_name};

use super::{MISSING, Run, TOPIC, str_bytes, versions_of};

fn group_id() -> GroupId {
    GroupId(str_bytes("sharers"))
}

pub async fn all(run: &mut Run) {
    let unknown = ErrorCode::UnknownTopicOrPartition.code();
    for version in versions_of(ApiKey::AlterShareGroupOffsets) {
        run.ask(version, "empty", AlterShareGroupOffsetsRequest::default()).await;
        let topics = [TOPIC, MISSING].map(|name| {
            let partition = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(2);
            AlterShareGroupOffsetsRequestTopic::default()
                .with_topic_name(topic_name(name))
                .with_partitions(vec![partition])
        });
        let request =
            AlterShareGroupOffsetsRequest::default().with_group_id(group_id()).with_topics(topics.into());
        let topics = run.ask(version, "some", request).await.unwrap().responses;
        assert_eq!(
            topics.iter().map(|topic| topic.partitions[0].error_code).collect::<Vec<_>>(),
            [0, unknown]
        );
    }
    join_and_leave(run).await;
    assert_eq!(start_offsets(run).await, [2, -1]);
    for version in versions_of(ApiKey::DeleteShareGroupOffsets) {
        run.ask(version, "empty", DeleteShareGroupOffsetsRequest::default()).await;
        let topics = [TOPIC, MISSING]
            .map(|name| DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name(name)));
        let request =
            DeleteShareGroupOffsetsRequest::default().with_group_id(group_id()).with_topics(topics.into());
        let topics = run.ask(version, "some", request).await.unwrap().responses;
        assert_eq!(topics.iter().map(|topic| topic.error_code).collect::<Vec<_>>(), [0, unknown]);
    }
    assert!(start_offsets(run).await.is_empty());
}

async fn join_and_leave(run: &mut Run) {
    for version in versions_of(ApiKey::ShareGroupHeartbeat) {
        let empty = run.ask(version, "empty", ShareGroupHeartbeatRequest::default()).await.unwrap();
        assert_eq!(empty.error_code, ErrorCode::InvalidRequest.code());
        let mut request = ShareGroupHeartbeatRequest::default()
            .with_group_id(group_id())
            .with_member_id(str_bytes("m"))
            .with_subscribed_topic_names(Some(vec![topic_name(TOPIC), topic_name(MISSING)]));
        loop {
            let response = run.ask(version, "join", request.clone()).await.unwrap();
            assert_eq!(response.error_code, 0, "{response:?}");
            request.member_epoch = response.member_epoch;
            if response
                .assignment
                .iter()
                .flat_map(|assignment| &assignment.topic_partitions)
                .any(|topic| topic.partitions == [0, 1])
            {
                break;
            }
            clock::sleep(Duration::from_millis(20)).await;
        }
        describe(run).await;
        let left = run.ask(version, "leave", request.with_member_epoch(-1)).await.unwrap();
        assert_eq!((left.error_code, left.member_epoch), (0, -1));
    }
}

async fn describe(run: &mut Run) {
    for version in versions_of(ApiKey::ShareGroupDescribe) {
        run.ask(version, "empty", ShareGroupDescribeRequest::default()).await;
        let ids = vec![group_id(), GroupId(str_bytes(MISSING)), group_id()];
        let request = ShareGroupDescribeRequest::default().with_group_ids(ids);
        let groups = run.ask(version, "some", request).await.unwrap().groups;
        assert_eq!(
            groups.iter().map(|group| group.error_code).collect::<Vec<_>>(),
            [0, ErrorCode::GroupIdNotFound.code()]
        );
        assert_eq!(groups[0].members[0].assignment.topic_partitions[0].topic_name, topic_name(TOPIC));
    }
}

async fn start_offsets(run: &mut Run) -> Vec<i64> {
    let mut offsets = vec![];
    for version in versions_of(ApiKey::DescribeShareGroupOffsets) {
        run.ask(version, "empty", DescribeShareGroupOffsetsRequest::default()).await;
        let group =
            DescribeShareGroupOffsetsRequestGroup::default().with_group_id(group_id()).with_topics(None);
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
        let group = run.ask(version, "all", request).await.unwrap().groups.remove(0);
        assert_eq!(group.error_code, 0);
        offsets = group
            .topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .map(|partition| partition.start_offset)
            .collect();
    }
    offsets
}
