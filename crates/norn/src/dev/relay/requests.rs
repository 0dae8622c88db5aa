//! Reduces a request to what faults need to know of it. A request that cannot be decoded is left to the node. Pure.

use kafka_protocol::messages::{
    ApiVersionsRequest, ConsumerGroupHeartbeatRequest, EndTxnRequest, GroupId, HeartbeatRequest,
    InitProducerIdRequest, JoinGroupRequest, LeaveGroupRequest, OffsetCommitRequest, SyncGroupRequest,
    TxnOffsetCommitRequest,
};
use norn_protocol::batch::BatchHeader;
use norn_protocol::produce::{ProduceRequest, TopicRef};
use norn_protocol::request::RequestHead;
use norn_protocol::{ApiKey, StrBytes};

use crate::dev::faults::{Api, Content, Member, ObservedRequest};

/// Returns `None` for a request that concerns no fault.
pub fn observed(node: i32, head: &RequestHead) -> Option<ObservedRequest> {
    let key = ApiKey::try_from(head.key).ok()?;
    let client = head.client_id.as_deref().unwrap_or_default();
    let content = content(key, head, client)?;
    let api = match (key, &content) {
        (ApiKey::Produce, _) => Some(Api::Produce),
        (ApiKey::Fetch, _) => Some(Api::Fetch),
        (ApiKey::OffsetCommit | ApiKey::TxnOffsetCommit, _) => Some(Api::OffsetCommit),
        (ApiKey::EndTxn, _) => Some(Api::EndTxn),
        (ApiKey::Heartbeat | ApiKey::ConsumerGroupHeartbeat, Content::Membership(_)) => Some(Api::Heartbeat),
        _ => None,
    };
    Some(ObservedRequest { node, client: client.to_owned(), api, content, app_pid: None })
}

/// The transactional id of a TxnOffsetCommit.
pub fn committing_transaction(head: &RequestHead) -> Option<String> {
    if head.key != ApiKey::TxnOffsetCommit as i16 {
        return None;
    }
    let request: TxnOffsetCommitRequest = head.decode_body().ok()?;
    Some(request.transactional_id.0.to_string())
}

/// Whether the request is an ApiVersions that names librdkafka, or a client that is built on it.
pub fn names_librdkafka(head: &RequestHead) -> bool {
    if head.key != ApiKey::ApiVersions as i16 {
        return false;
    }
    let Ok(request) = head.decode_body::<ApiVersionsRequest>() else { return false };
    let name = request.client_software_name;
    name.contains("rdkafka") || name.starts_with("confluent-kafka")
}

fn content(key: ApiKey, head: &RequestHead, client: &str) -> Option<Content> {
    let is_classic = key != ApiKey::ConsumerGroupHeartbeat;
    let membership = |group: GroupId, id: StrBytes| {
        Content::Membership(Member {
            group: group.0.to_string(),
            id: id.to_string(),
            client: client.to_owned(),
            is_classic,
        })
    };
    let change =
        |group: GroupId| Content::MembershipChange { group: group.0.to_string(), session_timeout_ms: None };
    let commit = |group: GroupId, id: StrBytes| Content::Commit {
        group: group.0.to_string(),
        member_id: id.to_string(),
    };
    let end = |id: StrBytes| Content::TransactionEnd { transactional_id: id.to_string() };

    Some(match key {
        ApiKey::Produce => records(&head.decode_produce().ok()?),
        ApiKey::Fetch => Content::Other,
        ApiKey::OffsetCommit => {
            let request: OffsetCommitRequest = head.decode_body().ok()?;
            commit(request.group_id, request.member_id)
        }
        ApiKey::TxnOffsetCommit => {
            let request: TxnOffsetCommitRequest = head.decode_body().ok()?;
            commit(request.group_id, request.member_id)
        }
        ApiKey::SyncGroup => {
            let request: SyncGroupRequest = head.decode_body().ok()?;
            membership(request.group_id, request.member_id)
        }
        ApiKey::Heartbeat => {
            let request: HeartbeatRequest = head.decode_body().ok()?;
            membership(request.group_id, request.member_id)
        }
        ApiKey::ConsumerGroupHeartbeat => {
            let request: ConsumerGroupHeartbeatRequest = head.decode_body().ok()?;
            if request.member_epoch > 0 {
                membership(request.group_id, request.member_id)
            } else {
                change(request.group_id)
            }
        }
        ApiKey::JoinGroup => {
            let request: JoinGroupRequest = head.decode_body().ok()?;
            Content::MembershipChange {
                group: request.group_id.0.to_string(),
                session_timeout_ms: Some(request.session_timeout_ms),
            }
        }
        ApiKey::LeaveGroup => change(head.decode_body::<LeaveGroupRequest>().ok()?.group_id),
        ApiKey::EndTxn => end(head.decode_body::<EndTxnRequest>().ok()?.transactional_id.0),
        ApiKey::InitProducerId => end(head.decode_body::<InitProducerIdRequest>().ok()?.transactional_id?.0),
        _ => return None,
    })
}

/// The name or the id of a topic, whichever the request has.
fn topic_key(topic: &TopicRef) -> String {
    let (name, id) = topic.name_or_id();
    name.map_or_else(|| id.0.to_string(), str::to_owned)
}

fn records(request: &ProduceRequest) -> Content {
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let header = partitions.find_map(|partition| BatchHeader::parse(partition.records.as_ref()?).ok());
    let transactional_id = request.transactional_id.as_deref().filter(|id| !id.is_empty());
    let first_topic = request.topics.first().map(|topic| topic_key(&topic.topic));
    Content::Records {
        first_topic: first_topic.unwrap_or_default(),
        acks: request.acks,
        is_idempotent: header.is_some_and(|header| header.producer_id.is_some()),
        transactional_id: transactional_id.map(str::to_owned),
    }
}
