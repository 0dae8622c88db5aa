//! What the response to a request depends on, besides its broker.
//!
//! - Produce, Fetch and ListOffsets depend on their partitions. An error is tolerated only if the partition that returned it was
//!   degraded.
//! - A group's joins, heartbeats and commits depend on its partition of `__consumer_offsets`.
//! - The steps of a transaction depend on `__transaction_state`, `__consumer_offsets` and the transactions'
//!   topics. InitProducerId and EndTxn also depend on the metadata.
//! - The requests of a share group depend on `__share_group_state`, and on the partitions of their session.
//! - The administration of topics, settings and users depends on the metadata, and DeleteRecords also on its topics.
//!   The administration of groups depends on the metadata and `__consumer_offsets`.
//! - Any other request, and one for a partition without a leader, depends on the metadata and all partitions.
//!
//! A request of a user who may lack a permission also depends on the metadata, because a broker waits for
//! current metadata before a denial. A request that times out also depends on what the earlier requests on
//! its connection depended on.

use std::any::Any;
use std::collections::BTreeSet;

use kafka_protocol::messages::*;
use uuid::Uuid;

use crate::check::{ALL_PARTITIONS, OFFSETS_TOPIC, Route, Subject, printed_id};
use crate::workload::txn_plan;

/// The special ListOffsets timestamp for the largest timestamp. Like an ordinary timestamp, it needs a search of the log.
const MAX_TIMESTAMP: i64 = -3;
const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";
const SHARE_STATE_TOPIC: &str = "__share_group_state";

/// The topic's name, or its id in the versions that have no names.
fn name_or_id(name: &TopicName, id: Uuid) -> String {
    if name.is_empty() { printed_id(id) } else { name.to_string() }
}

fn partition(name: &TopicName, id: Uuid, index: i32) -> Subject {
    Subject::Partition(name_or_id(name, id), index)
}

fn whole(topic: &str) -> Subject {
    Subject::Partition(topic.to_owned(), ALL_PARTITIONS)
}

/// Any step of a transaction may wait for its coordinator, and for the markers of the transaction before it.
fn for_transactions() -> Vec<Subject> {
    [TRANSACTION_STATE_TOPIC, OFFSETS_TOPIC].into_iter().chain(txn_plan::TOPICS).map(whole).collect()
}

/// The first and the last step of a transaction may also need a new block of producer ids.
pub fn for_transaction_ends() -> Vec<Subject> {
    [for_transactions(), vec![Subject::Metadata]].concat()
}

/// Returns the dependencies of a transactional or share group request, and `None` for other requests.
fn for_coordinated(request: &dyn Any) -> Option<Vec<Subject>> {
    if request.is::<AddPartitionsToTxnRequest>()
        || request.is::<AddOffsetsToTxnRequest>()
        || request.is::<TxnOffsetCommitRequest>()
    {
        return Some(for_transactions());
    }
    if request.is::<InitProducerIdRequest>() || request.is::<EndTxnRequest>() {
        return Some(for_transaction_ends());
    }

    let mut needs = vec![];
    if let Some(heartbeat) = request.downcast_ref::<ShareGroupHeartbeatRequest>() {
        needs.push(Subject::Group(heartbeat.group_id.to_string()));
    } else if let Some(fetch) = request.downcast_ref::<ShareFetchRequest>() {
        for topic in &fetch.topics {
            for requested in &topic.partitions {
                needs.push(Subject::Partition(printed_id(topic.topic_id), requested.partition_index));
            }
        }
    } else {
        for topic in &request.downcast_ref::<ShareAcknowledgeRequest>()?.topics {
            for requested in &topic.partitions {
                needs.push(Subject::Partition(printed_id(topic.topic_id), requested.partition_index));
            }
        }
    }
    needs.push(whole(SHARE_STATE_TOPIC));
    Some(needs)
}

/// Whether the requests of this API also depend on the partitions that earlier ones of their session have named.
pub fn has_session(key: i16) -> bool {
    matches!(ApiKey::try_from(key), Ok(ApiKey::Fetch | ApiKey::ShareFetch | ApiKey::ShareAcknowledge))
}

/// The dependencies of an administrative request.
fn for_administration(key: i16) -> Vec<Subject> {
    use ApiKey::*;
    let of_topics = [Metadata, DescribeTopicPartitions, CreateTopics, CreatePartitions, DeleteTopics];
    let of_settings = [DescribeConfigs, AlterConfigs, IncrementalAlterConfigs];
    let of_users = [CreateAcls, DeleteAcls, AlterClientQuotas, AlterUserScramCredentials];
    let of_groups = [OffsetFetch, OffsetDelete, ListGroups, DescribeGroups, DeleteGroups];
    match ApiKey::try_from(key) {
        Ok(api) if of_topics.contains(&api) || of_settings.contains(&api) || of_users.contains(&api) => {
            vec![Subject::Metadata]
        }
        Ok(api) if of_groups.contains(&api) => vec![Subject::Metadata, whole(OFFSETS_TOPIC)],
        _ => vec![Subject::Cluster],
    }
}

pub fn for_request(key: i16, request: &dyn Any) -> Vec<Subject> {
    macro_rules! of_groups {
        ($($request:ty),*) => {$(
            if let Some(request) = request.downcast_ref::<$request>() {
                return vec![Subject::Group(request.group_id.to_string())];
            }
        )*};
    }
    of_groups!(OffsetCommitRequest, JoinGroupRequest, SyncGroupRequest, HeartbeatRequest, LeaveGroupRequest);
    of_groups!(ConsumerGroupHeartbeatRequest);
    if let Some(needs) = for_coordinated(request) {
        return needs;
    }

    let mut needs = vec![];
    if let Some(produce) = request.downcast_ref::<ProduceRequest>() {
        if produce.transactional_id.is_some() {
            needs = for_transactions();
        }
        for topic in &produce.topic_data {
            for data in &topic.partition_data {
                needs.push(partition(&topic.name, topic.topic_id, data.index));
            }
        }
    } else if let Some(fetch) = request.downcast_ref::<FetchRequest>() {
        for topic in &fetch.topics {
            let name = name_or_id(&topic.topic, topic.topic_id);
            for requested in &topic.partitions {
                needs.push(Subject::Record(name.clone(), requested.partition, requested.fetch_offset));
            }
            for requested in &topic.partitions {
                needs.push(partition(&topic.topic, topic.topic_id, requested.partition));
            }
        }
    } else if let Some(list) = request.downcast_ref::<ListOffsetsRequest>() {
        for topic in &list.topics {
            for requested in &topic.partitions {
                if matches!(requested.timestamp, 0.. | MAX_TIMESTAMP) {
                    needs.push(Subject::Search(topic.name.to_string(), requested.partition_index));
                }
            }
            for requested in &topic.partitions {
                needs.push(partition(&topic.name, Uuid::nil(), requested.partition_index));
            }
        }
    } else if let Some(delete) = request.downcast_ref::<DeleteRecordsRequest>() {
        needs.push(Subject::Metadata);
        needs.extend(delete.topics.iter().map(|topic| whole(&topic.name)));
    } else {
        needs = for_administration(key);
    }

    if let Some(lookup) = request.downcast_ref::<OffsetForLeaderEpochRequest>() {
        for topic in &lookup.topics {
            for requested in &topic.partitions {
                needs.push(Subject::Search(topic.topic.to_string(), requested.partition));
            }
        }
    }
    needs
}

/// Whether `need` is a record of this partition.
fn is_in(need: &Subject, partition: &Subject) -> bool {
    matches!((need, partition), (Subject::Record(topic, index, _), Subject::Partition(its, at)) if (index, topic) == (at, its))
}

/// Returns the dependencies of a Fetch, and updates `fetched`, the dependencies of its session. An incremental request lists only
/// the positions that have changed.
pub fn for_session(fetched: &mut BTreeSet<Subject>, named: Vec<Subject>) -> Vec<Subject> {
    fetched.retain(|need| !named.iter().any(|partition| is_in(need, partition)));
    fetched.extend(named);
    fetched.iter().cloned().collect()
}

/// The part of a route that concerns one of its partitions.
pub fn narrowed(route: &Route, partition: Subject) -> Route {
    let mut needs: Vec<_> = route.needs.iter().filter(|need| is_in(need, &partition)).cloned().collect();
    needs.push(partition);
    Route { broker: route.broker, needs }
}

/// Returns the partitions that got this error. Each of them needs its own explanation. The result is empty for APIs other than
/// Produce and Fetch.
pub fn for_error(response: &dyn Any, error: i16) -> Vec<Subject> {
    let mut failed = vec![];
    if let Some(produce) = response.downcast_ref::<ProduceResponse>() {
        for topic in &produce.responses {
            let parts = topic.partition_responses.iter().filter(|response| response.error_code == error);
            failed.extend(parts.map(|part| partition(&topic.name, topic.topic_id, part.index)));
        }
    }
    if let Some(fetch) = response.downcast_ref::<FetchResponse>() {
        for topic in &fetch.responses {
            let parts = topic.partitions.iter().filter(|partition| partition.error_code == error);
            failed.extend(parts.map(|part| partition(&topic.topic, topic.topic_id, part.partition_index)));
        }
    }
    failed
}
