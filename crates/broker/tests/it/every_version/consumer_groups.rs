//! The APIs of the consumer protocol: a member joins a group, is described, and leaves.

use std::time::Duration;

use kafka_protocol::messages::*;
use norn_env::clock;
use norn_protocol::{ErrorCode, client::topic_name};

use super::{MISSING, Run, TOPIC, str_bytes, versions_of};

pub async fn all(run: &mut Run) {
    for version in versions_of(ApiKey::ConsumerGroupHeartbeat) {
        let empty = run.ask(version, "empty", ConsumerGroupHeartbeatRequest::default()).await.unwrap();
        assert_eq!(empty.error_code, ErrorCode::InvalidRequest.code());
        let id = GroupId(str_bytes(&format!("consumers-{version}")));
        let member = ConsumerGroupHeartbeatRequest::default().with_group_id(id.clone());
        let mut request = member
            .clone()
            .with_member_id(str_bytes(if version == 0 { "" } else { "chosen" }))
            .with_rebalance_timeout_ms(30_000)
            .with_subscribed_topic_names(Some(vec![topic_name(TOPIC), topic_name(MISSING)]))
            .with_topic_partitions(Some(vec![]));
        let member = loop {
            let response = run.ask(version, "join", request.clone()).await.unwrap();
            if response.error_code != ErrorCode::CoordinatorLoadInProgress.code() {
                assert_eq!(response.error_code, 0, "{response:?}");
                request = member
                    .clone()
                    .with_member_id(response.member_id.unwrap())
                    .with_member_epoch(response.member_epoch);
                if let Some(assigned) =
                    response.assignment.iter().flat_map(|assignment| &assignment.topic_partitions).next()
                {
                    assert_eq!((assigned.topic_id, &assigned.partitions[..]), (run.topic_id, &[0, 1][..]));
                    break request;
                }
            }
            clock::sleep(Duration::from_millis(20)).await;
        };
        describe(run, &id).await;
        let left = run.ask(version, "leave", member.with_member_epoch(-1)).await.unwrap();
        assert_eq!((left.error_code, left.member_epoch), (0, -1));
    }
}

async fn describe(run: &mut Run, id: &GroupId) {
    for version in versions_of(ApiKey::ConsumerGroupDescribe) {
        run.ask(version, "empty", ConsumerGroupDescribeRequest::default()).await;
        let ids = vec![id.clone(), GroupId(str_bytes(MISSING)), id.clone()];
        let request = ConsumerGroupDescribeRequest::default().with_group_ids(ids);
        let groups = run.ask(version, "some", request).await.unwrap().groups;
        let codes: Vec<i16> = groups.iter().map(|group| group.error_code).collect();
        assert_eq!(codes, [0, ErrorCode::GroupIdNotFound.code()]);
        assert_eq!(groups[0].members[0].assignment.topic_partitions[0].topic_name, topic_name(TOPIC));
    }
}
