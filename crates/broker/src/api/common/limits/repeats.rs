//! Merges duplicate items in a request, so that the handler processes and answers each item once.
//!
//! Each request type must declare here how it treats duplicates, or the table of handlers does not compile.

use std::collections::{BTreeMap, btree_map::Entry};

use kafka_protocol::messages as m;

pub(in crate::api) trait Repeats {
    fn merge_repeats(&mut self) {}
}

/// Keeps the first item of each key in its place, and passes each later one to `absorb`.
fn merge<T, K: Ord>(items: &mut Vec<T>, key: impl Fn(&T) -> K, absorb: impl Fn(&mut T, T)) {
    // Most clients send their partitions in order.
    if items.is_sorted_by(|one, next| key(one) < key(next)) {
        return;
    }
    let mut places = BTreeMap::new();
    for item in std::mem::take(items) {
        match places.entry(key(&item)) {
            Entry::Occupied(place) => absorb(&mut items[*place.get()], item),
            Entry::Vacant(place) => {
                place.insert(items.len());
                items.push(item);
            }
        }
    }
}

/// Keeps the last item of each key, as if the items were executed in order.
fn keep_last<T, K: Ord>(items: &mut Vec<T>, key: impl Fn(&T) -> K) {
    merge(items, key, |first, later| *first = later);
}

/// Computes the union of two selections, where `None` selects everything.
fn unite<T>(first: &mut Option<Vec<T>>, later: Option<Vec<T>>) {
    match (first.as_mut(), later) {
        (Some(first), Some(later)) => first.extend(later),
        _ => *first = None,
    }
}

/// Merges topics with the same name or id, and then their partitions. A partition is an index, or a struct with an `$index`
/// field.
macro_rules! merge_topics {
    ($topics:expr, $($name:ident)|+, $partitions:ident $(. $index:ident)?) => {{
        let topics: &mut Vec<_> = $topics;
        merge(topics, |topic| ($(topic.$name.clone(),)+), |first, later| first.$partitions.extend(later.$partitions));
        for topic in topics {
            keep_last(&mut topic.$partitions, |partition| (*partition)$(.$index)?);
        }
    }};
}

macro_rules! of_topics {
    ($($request:ident: $name:ident, $partitions:ident $(. $index:ident)?;)*) => {$(
        impl Repeats for m::$request {
            fn merge_repeats(&mut self) {
                merge_topics!(&mut self.topics, $name, $partitions $(. $index)?);
            }
        }
    )*};
}

of_topics! {
    OffsetDeleteRequest: name, partitions.partition_index;
    DescribeProducersRequest: name, partition_indexes;
}

macro_rules! of_ids {
    ($($request:ident: $ids:ident;)*) => {$(
        impl Repeats for m::$request {
            fn merge_repeats(&mut self) {
                keep_last(&mut self.$ids, |id| id.clone());
            }
        }
    )*};
}

of_ids! {
    DescribeGroupsRequest: groups;
    DeleteGroupsRequest: groups_names;
    ConsumerGroupDescribeRequest: group_ids;
    ShareGroupDescribeRequest: group_ids;
    DescribeTransactionsRequest: transactional_ids;
}

impl Repeats for m::OffsetFetchRequest {
    fn merge_repeats(&mut self) {
        // A request for all of a group's offsets is not merged with one for named partitions: it omits partitions without an offset.
        merge(
            &mut self.groups,
            |group| (group.group_id.clone(), group.topics.is_none()),
            |first, later| unite(&mut first.topics, later.topics),
        );
        for topics in self.groups.iter_mut().filter_map(|group| group.topics.as_mut()) {
            merge_topics!(topics, name | topic_id, partition_indexes);
        }
        if let Some(topics) = &mut self.topics {
            merge_topics!(topics, name, partition_indexes);
        }
    }
}

impl Repeats for m::DescribeShareGroupOffsetsRequest {
    fn merge_repeats(&mut self) {
        merge(
            &mut self.groups,
            |group| group.group_id.clone(),
            |first, later| unite(&mut first.topics, later.topics),
        );
        for topics in self.groups.iter_mut().filter_map(|group| group.topics.as_mut()) {
            merge_topics!(topics, topic_name, partitions);
        }
    }
}

impl Repeats for m::DeleteRecordsRequest {
    fn merge_repeats(&mut self) {
        merge(
            &mut self.topics,
            |topic| topic.name.clone(),
            |first, later| first.partitions.extend(later.partitions),
        );
        for topic in &mut self.topics {
            // A later offset does not replace an earlier one, since it may be lower or invalid.
            keep_last(&mut topic.partitions, |partition| (partition.partition_index, partition.offset));
        }
    }
}

impl Repeats for m::AlterPartitionReassignmentsRequest {
    fn merge_repeats(&mut self) {
        merge(
            &mut self.topics,
            |topic| topic.name.clone(),
            |first, later| first.partitions.extend(later.partitions),
        );
        // Different moves of a partition are carried out in order.
        for topic in &mut self.topics {
            topic.partitions.dedup();
        }
    }
}

impl Repeats for m::ElectLeadersRequest {
    fn merge_repeats(&mut self) {
        if let Some(topics) = &mut self.topic_partitions {
            merge_topics!(topics, topic, partitions);
        }
    }
}

impl Repeats for m::WriteTxnMarkersRequest {
    fn merge_repeats(&mut self) {
        for marker in &mut self.markers {
            merge_topics!(&mut marker.topics, name, partition_indexes);
        }
    }
}

impl Repeats for m::DescribeConfigsRequest {
    fn merge_repeats(&mut self) {
        // An empty list selects all settings too.
        for resource in &mut self.resources {
            resource.configuration_keys.take_if(|keys| keys.is_empty());
        }
        merge(
            &mut self.resources,
            |resource| (resource.resource_type, resource.resource_name.clone()),
            |first, later| unite(&mut first.configuration_keys, later.configuration_keys),
        );
    }
}

macro_rules! unmerged {
    ($($request:ident),*) => {$(impl Repeats for m::$request {})*};
}

// These requests name at most one item.
unmerged!(
    HeartbeatRequest,
    SaslHandshakeRequest,
    SaslAuthenticateRequest,
    ApiVersionsRequest,
    InitProducerIdRequest
);
unmerged!(
    AddOffsetsToTxnRequest,
    EndTxnRequest,
    DescribeAclsRequest,
    DescribeClusterRequest,
    UnregisterBrokerRequest
);
unmerged!(AddRaftVoterRequest, RemoveRaftVoterRequest);

// The handlers of these requests reject a duplicate with Kafka's error. ListOffsets does so only for timestamp searches, since
// its other lookups are cheap.
unmerged!(
    CreateTopicsRequest,
    DeleteTopicsRequest,
    CreatePartitionsRequest,
    AlterConfigsRequest,
    ListOffsetsRequest
);
unmerged!(IncrementalAlterConfigsRequest, DescribeClientQuotasRequest, AlterClientQuotasRequest);
unmerged!(DescribeUserScramCredentialsRequest, AlterUserScramCredentialsRequest);

// The handlers of these requests deduplicate the names in a set.
unmerged!(
    FetchRequest,
    MetadataRequest,
    ListGroupsRequest,
    ListTransactionsRequest,
    AddPartitionsToTxnRequest
);
unmerged!(DescribeLogDirsRequest, ListPartitionReassignmentsRequest, UpdateFeaturesRequest);
unmerged!(
    ListConfigResourcesRequest,
    DescribeTopicPartitionsRequest,
    ConsumerGroupHeartbeatRequest,
    SyncGroupRequest
);
unmerged!(ShareGroupHeartbeatRequest, AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest);

// In these requests, a duplicate costs about as much as its bytes in the request. It either has its own meaning, or clients match
// results by position.
impl Repeats for norn_protocol::produce::ProduceRequest {}
unmerged!(
    FindCoordinatorRequest,
    JoinGroupRequest,
    LeaveGroupRequest,
    OffsetForLeaderEpochRequest,
    CreateAclsRequest
);
unmerged!(OffsetCommitRequest, TxnOffsetCommitRequest);
unmerged!(AlterReplicaLogDirsRequest, DescribeQuorumRequest, ShareFetchRequest, ShareAcknowledgeRequest);

// These requests are always rejected as a whole.
unmerged!(
    InitializeShareGroupStateRequest,
    ReadShareGroupStateRequest,
    WriteShareGroupStateRequest,
    DeleteShareGroupStateRequest,
    ReadShareGroupStateSummaryRequest,
    StreamsGroupHeartbeatRequest,
    StreamsGroupDescribeRequest,
    CreateDelegationTokenRequest,
    RenewDelegationTokenRequest,
    ExpireDelegationTokenRequest,
    DescribeDelegationTokenRequest
);

// The DeleteAcls handler limits the number of filters, and the total number of ACLs that they select.
unmerged!(DeleteAclsRequest);

#[cfg(test)]
mod tests {
    use m::{
        delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
        offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics},
    };
    use norn_protocol::client::topic_name;

    use super::*;
    use crate::api::common::request::strings::str_bytes;

    #[test]
    fn a_repeated_deletion_is_kept_once_in_the_place_of_the_first() {
        let topic = |name, changes: &[(i32, i64)]| {
            let partitions = changes.iter().map(|(index, offset)| {
                DeleteRecordsPartition::default().with_partition_index(*index).with_offset(*offset)
            });
            DeleteRecordsTopic::default().with_name(topic_name(name)).with_partitions(partitions.collect())
        };
        let topics =
            vec![topic("b", &[(1, 5), (0, 6)]), topic("a", &[(1, 7)]), topic("b", &[(0, 6), (1, 4)])];
        let mut request = m::DeleteRecordsRequest::default().with_topics(topics);
        request.merge_repeats();
        assert_eq!(request.topics, [topic("b", &[(1, 5), (0, 6), (1, 4)]), topic("a", &[(1, 7)])]);
    }

    #[test]
    fn a_repeated_group_gets_all_that_it_asks_for() {
        let group = |id, indexes: Option<Vec<i32>>| {
            let topics = indexes
                .map(|indexes| vec![OffsetFetchRequestTopics::default().with_partition_indexes(indexes)]);
            OffsetFetchRequestGroup::default().with_group_id(m::GroupId(str_bytes(id))).with_topics(topics)
        };
        let groups = vec![
            group("a", Some(vec![0])),
            group("b", None),
            group("a", Some(vec![0, 1])),
            group("b", Some(vec![0])),
            group("b", None),
        ];
        let mut request = m::OffsetFetchRequest::default().with_groups(groups);
        request.merge_repeats();
        assert_eq!(
            request.groups,
            [group("a", Some(vec![0, 1])), group("b", None), group("b", Some(vec![0]))]
        );
    }
}
