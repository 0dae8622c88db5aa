//! The consumer group of a short-lived topic. It has the topic's name. Its offset is removed by DeleteGroups, OffsetDelete, or
//! the topic's deletion.

use std::slice;

use kafka_protocol::messages::DeleteGroupsRequest;

use super::commits::{Committer, fetch_committed, send_commit};
use super::{Actor, requests};
use crate::check::{Event, TopicPartition};
use crate::client::{ANY_VERSION, CallError, Connection, group_id};

/// Commits an offset, sometimes deletes it again, and fetches it before and after. The history records a deletion as a
/// commit of -1.
pub async fn commit(actor: &mut Actor, tp: &TopicPartition) -> Result<(), CallError> {
    let by = Committer { group: tp.topic.clone(), generation: -1, member: String::new(), instance: None };
    let connection = actor.cluster.coordinator(&by.group).await;
    // Detects an offset left over from a deleted topic with this name: the checker would report it as never committed.
    fetch_committed(actor, &connection, &by.group, slice::from_ref(tp)).await?;
    let offset = actor.history().next_id() as i64;
    let commit = send_commit(actor, &connection, &by, &[(tp.clone(), offset)]).await?;
    if commit.record_response(actor).await? != 0 {
        return Err(CallError::TimedOut);
    }
    if actor.cluster.rng().chance(0.6) {
        let commit = actor.history().next_id();
        let at = actor.history().now();
        let group = by.group.clone();
        actor.record(Event::CommitSent { commit, group, tp: tp.clone(), offset: -1, generation: -1, at });
        if !delete(actor, &connection, tp).await? {
            return Err(CallError::TimedOut);
        }
        actor.record(Event::CommitDone { commit, acked: true, at: actor.history().now() });
    }
    fetch_committed(actor, &connection, &by.group, slice::from_ref(tp)).await.map(drop)
}

/// Deletes the group or its offset. Returns whether that was acknowledged.
async fn delete(actor: &mut Actor, connection: &Connection, tp: &TopicPartition) -> Result<bool, CallError> {
    if actor.cluster.rng().chance(0.5) {
        let request = DeleteGroupsRequest::default().with_groups_names(vec![group_id(&tp.topic)]);
        let (response, _) = actor.cluster.call(connection, ANY_VERSION, |_| request).await?;
        return Ok(response.results.iter().all(|result| result.error_code == 0));
    }
    let request = requests::delete_offsets(&tp.topic, &tp.topic, &[tp.partition]);
    let (response, _) = actor.cluster.call(connection, ANY_VERSION, |_| request).await?;
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(response.error_code == 0 && partitions.all(|part| part.error_code == 0))
}
