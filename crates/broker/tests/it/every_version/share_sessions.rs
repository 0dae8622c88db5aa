//! The APIs of share sessions, for a group without members.

use kafka_protocol::messages::{
    ApiKey, GroupId, ShareAcknowledgeRequest, ShareFetchRequest,
    share_acknowledge_request::{AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch},
    share_fetch_request::{FetchPartition, FetchTopic},
};
use norn_protocol::ErrorCode;

use super::{Run, str_bytes, versions_of};

pub async fn all(run: &mut Run) {
    let group = Some(GroupId(str_bytes("no members")));
    let member = Some(str_bytes("m"));
    for version in versions_of(ApiKey::ShareFetch) {
        let empty = run.ask(version, "empty", ShareFetchRequest::default()).await.unwrap();
        assert_eq!(empty.error_code, ErrorCode::InvalidRequest.code());
        let topic = FetchTopic::default()
            .with_topic_id(run.topic_id)
            .with_partitions(vec![FetchPartition::default()]);
        let request = ShareFetchRequest::default()
            .with_group_id(group.clone())
            .with_member_id(member.clone())
            .with_max_records(10)
            .with_max_wait_ms(20_000)
            .with_topics(vec![topic]);
        let response = run.ask(version, "without a state", request).await.unwrap();
        assert_eq!(response.responses[0].partitions[0].error_code, ErrorCode::UnknownTopicOrPartition.code());
    }
    for (version, epoch) in versions_of(ApiKey::ShareAcknowledge).zip(1..) {
        let empty = run.ask(version, "empty", ShareAcknowledgeRequest::default()).await.unwrap();
        assert_eq!(empty.error_code, ErrorCode::InvalidRequest.code());
        let batch = AcknowledgementBatch::default().with_acknowledge_types(vec![1]);
        let partition = AcknowledgePartition::default().with_acknowledgement_batches(vec![batch]);
        let topic = AcknowledgeTopic::default().with_topic_id(run.topic_id).with_partitions(vec![partition]);
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(group.clone())
            .with_member_id(member.clone())
            .with_share_session_epoch(epoch)
            .with_topics(vec![topic]);
        let response = run.ask(version, "without a lock", request).await.unwrap();
        assert_eq!(response.responses[0].partitions[0].error_code, ErrorCode::InvalidRecordState.code());
    }
}
