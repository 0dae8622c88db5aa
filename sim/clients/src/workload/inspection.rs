//! The requests of monitoring tools. Responses may be stale during faults, but each must be consistent with itself and with the
//! plan.

use kafka_protocol::messages::*;

use super::requests::{self, BROKER};
use super::{Actor, TopicPlan};
use crate::client::{ANY_VERSION, CallError, Connection, topic_name};

/// Sends one random monitoring request to a broker, and checks the response.
pub async fn inspect(actor: &mut Actor, connection: &Connection) -> Result<(), CallError> {
    let Some(topic) = actor.plan.topics.iter().find(|topic| !topic.auto).cloned() else { return Ok(()) };
    match actor.cluster.rng().below(7) {
        0 => partitions(actor, connection, &topic).await,
        1 => producers(actor, connection, &topic).await,
        2 => quorum(actor, connection).await,
        3 => log_dirs(actor, connection).await,
        4 => transactions(actor, connection).await,
        5 => share_groups(actor, connection).await,
        _ => broker_settings(actor, connection).await,
    }
}

/// Pages through a topic's partitions. Each must appear once, its leader must be in the ISR, and all in-sync or eligible nodes
/// must be replicas.
async fn partitions(actor: &mut Actor, connection: &Connection, topic: &TopicPlan) -> Result<(), CallError> {
    use describe_topic_partitions_request::{Cursor, TopicRequest};
    let mut request = DescribeTopicPartitionsRequest::default()
        .with_topics(vec![TopicRequest::default().with_name(topic_name(&topic.name))])
        .with_response_partition_limit(actor.cluster.rng().range(1..8) as i32);
    let mut listed = vec![];
    for _ in 0..=topic.partitions {
        let (page, _) = actor.cluster.call(connection, ANY_VERSION, |_| request.clone()).await?;
        if page.topics.iter().any(|topic| topic.partitions.len() as i32 > request.response_partition_limit) {
            actor.unexpected(format!(
                "a DescribeTopicPartitions page exceeds its limit of {} partitions",
                request.response_partition_limit
            ));
        }

        // The broker may not know the topic yet.
        if page.topics.iter().any(|topic| topic.error_code != 0) {
            return Ok(());
        }
        for part in page.topics.iter().flat_map(|topic| &topic.partitions) {
            listed.push(part.partition_index);
            let mut candidates = part.isr_nodes.iter().chain(part.eligible_leader_replicas.iter().flatten());
            let leads_in_sync = part.leader_id.0 < 0 || part.isr_nodes.contains(&part.leader_id);
            if !leads_in_sync || !candidates.all(|node| part.replica_nodes.contains(node)) {
                actor.unexpected(format!("a partition of {} is described as {part:?}", topic.name));
            }
        }

        let Some(next) = page.next_cursor else { break };
        request.cursor = Some(
            Cursor::default().with_topic_name(next.topic_name).with_partition_index(next.partition_index),
        );
    }
    if !listed.iter().copied().eq(0..topic.partitions) {
        actor.unexpected(format!("paging through {} returned the partitions {listed:?}", topic.name));
    }
    Ok(())
}

/// Checks that each open transaction is listed once.
async fn transactions(actor: &mut Actor, connection: &Connection) -> Result<(), CallError> {
    let request = |_| ListTransactionsRequest::default().with_state_filters(vec!["Ongoing".into()]);
    let listed = actor.cluster.call(connection, ANY_VERSION, request).await?.0.transaction_states;
    let is_repeated = has_duplicates(listed.iter().map(|txn| &txn.transactional_id));
    if is_repeated || listed.iter().any(|txn| &*txn.transaction_state != "Ongoing") {
        actor.unexpected(format!("the open transactions are listed as {listed:?}"));
    }
    Ok(())
}

/// Checks that no member of a share group has a later epoch than its group.
async fn share_groups(actor: &mut Actor, connection: &Connection) -> Result<(), CallError> {
    let ids = actor.plan.share_groups().iter().map(|group| GroupId(group.name.clone().into())).collect();
    let request = |_| ShareGroupDescribeRequest::default().with_group_ids(ids);
    for group in actor.cluster.call(connection, ANY_VERSION, request).await?.0.groups {
        if group.members.iter().any(|member| member.member_epoch > group.group_epoch) {
            actor.unexpected(format!("a share group is described as {group:?}"));
        }
    }
    Ok(())
}

/// Checks that each producer of a partition is listed once.
async fn producers(actor: &mut Actor, connection: &Connection, topic: &TopicPlan) -> Result<(), CallError> {
    let request = requests::describe_producers(&topic.name, (0..topic.partitions).collect());
    let (response, _) = actor.cluster.call(connection, ANY_VERSION, |_| request).await?;
    for part in response.topics.iter().flat_map(|topic| &topic.partitions) {
        if has_duplicates(part.active_producers.iter().map(|producer| producer.producer_id)) {
            actor.unexpected(format!("a producer of {} is described twice: {part:?}", topic.name));
        }
    }
    Ok(())
}

/// Checks that no node is listed twice as a voter.
async fn quorum(actor: &mut Actor, connection: &Connection) -> Result<(), CallError> {
    use describe_quorum_request::{PartitionData, TopicData};
    let log = TopicData::default()
        .with_topic_name(topic_name("__cluster_metadata"))
        .with_partitions(vec![PartitionData::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![log]);
    let (response, _) = actor.cluster.call(connection, ANY_VERSION, |_| request).await?;
    for part in response.topics.iter().flat_map(|topic| &topic.partitions).filter(|part| part.error_code == 0)
    {
        if part.current_voters.is_empty()
            || has_duplicates(part.current_voters.iter().map(|voter| voter.replica_id))
        {
            actor.unexpected(format!("the quorum is described as {part:?}"));
        }
    }
    Ok(())
}

/// Checks that each log is in one data directory.
async fn log_dirs(actor: &mut Actor, connection: &Connection) -> Result<(), CallError> {
    let (response, _) =
        actor.cluster.call(connection, 1, |_| DescribeLogDirsRequest::default().with_topics(None)).await?;
    let topics = response.results.iter().flat_map(|dir| &dir.topics);
    let logs =
        topics.flat_map(|topic| topic.partitions.iter().map(|part| (&topic.name, part.partition_index)));
    if has_duplicates(logs) {
        actor.unexpected(format!("a log is described in two data directories: {:?}", response.results));
    }
    Ok(())
}

/// Checks that a broker describes its own id.
async fn broker_settings(actor: &mut Actor, connection: &Connection) -> Result<(), CallError> {
    let id = (connection.broker() + 1).to_string();
    let mut request = requests::describe((BROKER, &id), "node.id").with_include_synonyms(true);
    // Requests all settings, as command-line tools do.
    request.resources[0].configuration_keys = None;
    let (response, _) = actor.cluster.call(connection, 1, |_| request).await?;
    let mut configs = response.results.iter().flat_map(|result| &result.configs);
    let described =
        configs.find(|config| &*config.name == "node.id").and_then(|config| config.value.as_deref());
    if described != Some(&id) {
        actor.unexpected(format!("broker {id} describes its node.id as {described:?}"));
    }
    Ok(())
}

fn has_duplicates<T: Ord>(mut items: impl Iterator<Item = T>) -> bool {
    let mut seen = std::collections::BTreeSet::new();
    items.any(|item| !seen.insert(item))
}
