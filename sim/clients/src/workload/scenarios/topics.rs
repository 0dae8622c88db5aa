//! Creations, extensions, deletions and elections that cannot be carried out, and lookups of topics that do not exist.

use kafka_protocol::ResponseError::*;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsAssignment;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::describe_topic_partitions_request::Cursor;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::*;
use uuid::Uuid;

use super::session::{Session, Stop, ensure};
use crate::client::topic_name;
use crate::workload::requests::{self, UNCLEAN, assigned, config, topic};

/// Each invalid request gets Kafka's error, and the scenario's topic stays as it is.
pub async fn invalid(session: &mut Session) -> Result<(), Stop> {
    let name = session.name.clone();
    creations(session, &name).await?;
    extensions(session, &name).await?;
    deletions(session, &name).await?;
    for (error, topic, partition) in [
        (ElectionNotNeeded, &*name, 0),
        (UnknownTopicOrPartition, &name, 2),
        (UnknownTopicOrPartition, "never", 0),
    ] {
        let request = requests::elect(UNCLEAN, topic, vec![partition]);
        session.expect(Some(error), (2, request)).await?;
    }

    let cursor = Cursor::default().with_topic_name(topic_name(&name));
    let all =
        DescribeTopicPartitionsRequest::default().with_cursor(Some(cursor)).with_response_partition_limit(9);
    let first = session.call(0, &all).await?.topics.into_iter().next();
    let is_unchanged = first
        .as_ref()
        .is_some_and(|first| first.name == Some(topic_name(&name)) && first.partitions.len() == 2);
    ensure(is_unchanged, format!("DescribeTopicPartitions from {name} on returned first {first:?}"))
}

/// Checks that Metadata finds a topic by name and by id, returns Kafka's error for unknown topics, and creates none unless asked
/// to.
pub async fn lookups(session: &mut Session) -> Result<(), Stop> {
    let name = session.name.clone();
    let by_name = |name: &str| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    let by_id = |id| MetadataRequestTopic::default().with_name(None).with_topic_id(id);
    let request = |topic| {
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        (12, request.with_allow_auto_topic_creation(false))
    };
    let named = session.expect(None, request(by_name(&name))).await?;
    let found = session.expect(None, request(by_id(named.topics[0].topic_id))).await?;
    ensure(
        found.topics[0].name == Some(topic_name(&name)),
        format!("a lookup by the id of {name} returned {found:?}"),
    )?;
    for (error, topic) in [
        (UnknownTopicOrPartition, by_name("never")),
        (InvalidTopicException, by_name("no topic")),
        (UnknownTopicId, by_id(Uuid::from_u128(7))),
    ] {
        session.expect(Some(error), request(topic)).await?;
    }
    Ok(())
}

async fn creations(session: &mut Session, name: &str) -> Result<(), Stop> {
    let own = session.broker as i32 + 1;
    let mut without_first = assigned("never", &[&[own]]);
    without_first.assignments[0].partition_index = 1;
    for (error, topic) in [
        (Some(TopicAlreadyExists), topic(name, 3)),
        (None, assigned("by.hand", &[&[own]])),
        (Some(InvalidTopicException), topic("by_hand", 1)),
        (Some(InvalidRequest), topic("__cluster_metadata", 1)),
        (Some(PolicyViolation), topic("never", i32::MAX)),
        (Some(InvalidReplicationFactor), topic("never", 1).with_replication_factor(0)),
        (Some(InvalidConfig), topic("never", 1).with_configs(vec![config("retention.ms", None)])),
        (Some(InvalidRequest), assigned("never", &[&[own]]).with_num_partitions(1)),
        (Some(InvalidRequest), assigned("never", &[&[own]]).with_replication_factor(1)),
        (Some(InvalidReplicaAssignment), without_first),
        (Some(InvalidReplicaAssignment), assigned("never", &[&[]])),
        (Some(InvalidReplicaAssignment), assigned("never", &[&[own], &[own, own + 1]])),
    ] {
        session.expect(error, (7, requests::create(topic))).await?;
    }
    let twice = requests::create(topic("never", 1)).with_topics(vec![topic("never", 1); 2]);
    session.expect(Some(InvalidRequest), (7, twice)).await.map(drop)
}

async fn extensions(session: &mut Session, name: &str) -> Result<(), Stop> {
    let assigned = |count, broker| {
        let mut request = requests::grow("by.hand", count);
        request.topics[0].assignments =
            Some(vec![CreatePartitionsAssignment::default().with_broker_ids(vec![BrokerId(broker)])]);
        request
    };
    let own = session.broker as i32 + 1;
    for (error, request) in [
        (Some(InvalidPartitions), requests::grow(name, 2)),
        (Some(InvalidPartitions), requests::grow(name, -1)),
        (None, requests::grow(name, 3).with_validate_only(true)),
        (Some(InvalidReplicaAssignment), assigned(3, own)),
        (Some(InvalidReplicaAssignment), assigned(2, 99)),
        (None, assigned(2, own)),
    ] {
        session.expect(error, (3, request)).await?;
    }
    Ok(())
}

async fn deletions(session: &mut Session, name: &str) -> Result<(), Stop> {
    let id = session.cluster.topic(name).map(|topic| topic.id).unwrap_or_default();
    let key = |name: Option<&str>, id| {
        DeleteTopicState::default().with_name(name.map(topic_name)).with_topic_id(id)
    };
    for (error, topics) in [
        (Some(InvalidRequest), vec![key(None, Uuid::nil())]),
        (Some(InvalidRequest), vec![key(Some(name), id)]),
        (Some(InvalidRequest), vec![key(None, id); 2]),
        (Some(InvalidRequest), vec![key(Some(name), Uuid::nil()); 2]),
        (Some(InvalidRequest), vec![key(Some(name), Uuid::nil()), key(None, id)]),
        (Some(UnknownTopicId), vec![key(None, Uuid::max())]),
        (None, vec![key(Some("by.hand"), Uuid::nil())]),
    ] {
        session.expect(error, (6, requests::delete(6, &[]).with_topics(topics))).await?;
    }
    Ok(())
}
