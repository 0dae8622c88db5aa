//! What the answer to a request depends on, beside its broker.

use std::any::Any;

use kafka_protocol::messages::*;
use uuid::Uuid;

use crate::check::{printed_id, Subject};

/// Newer versions name a topic by its id.
fn partition(name: &TopicName, id: Uuid, index: i32) -> Subject {
    Subject::Partition(if name.is_empty() { printed_id(id) } else { name.to_string() }, index)
}

pub fn of_request(request: &dyn Any) -> Vec<Subject> {
    macro_rules! of_groups {
        ($($request:ty),*) => {$(
            if let Some(request) = request.downcast_ref::<$request>() {
                return vec![Subject::Group(request.group_id.to_string())];
            }
        )*};
    }
    of_groups!(OffsetCommitRequest, JoinGroupRequest, SyncGroupRequest, HeartbeatRequest, LeaveGroupRequest);
    of_groups!(ConsumerGroupHeartbeatRequest);
    let mut needs = vec![];
    if let Some(produce) = request.downcast_ref::<ProduceRequest>().filter(|it| it.transactional_id.is_none())
    {
        for topic in &produce.topic_data {
            needs.extend(
                topic.partition_data.iter().map(|it| partition(&topic.name, topic.topic_id, it.index)),
            );
        }
    } else if let Some(fetch) = request.downcast_ref::<FetchRequest>() {
        for topic in &fetch.topics {
            needs.extend(
                topic.partitions.iter().map(|it| partition(&topic.topic, topic.topic_id, it.partition)),
            );
        }
    } else if let Some(list) = request.downcast_ref::<ListOffsetsRequest>() {
        for topic in &list.topics {
            needs.extend(
                topic.partitions.iter().map(|it| partition(&topic.name, Uuid::nil(), it.partition_index)),
            );
        }
    } else {
        needs.push(Subject::Cluster);
    }
    needs
}

/// The partitions that got this error, each of which must explain it. Empty for the responses of other APIs.
pub fn of_error(response: &dyn Any, error: i16) -> Vec<Subject> {
    let mut failed = vec![];
    for topic in response.downcast_ref::<ProduceResponse>().iter().flat_map(|it| &it.responses) {
        let parts = topic.partition_responses.iter().filter(|it| it.error_code == error);
        failed.extend(parts.map(|it| partition(&topic.name, topic.topic_id, it.index)));
    }
    for topic in response.downcast_ref::<FetchResponse>().iter().flat_map(|it| &it.responses) {
        let parts = topic.partitions.iter().filter(|it| it.error_code == error);
        failed.extend(parts.map(|it| partition(&topic.topic, topic.topic_id, it.partition_index)));
    }
    failed
}
