//! Finds what the response of each API states about the present state of partitions.

use std::sync::Arc;

use kafka_protocol::messages::{
    BrokerId, DeleteRecordsRequest, DeleteRecordsResponse, DescribeLogDirsResponse,
    DescribeProducersResponse, DescribeShareGroupOffsetsResponse, DescribeTopicPartitionsResponse,
    FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse, MetadataResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, ProduceResponse, ShareAcknowledgeResponse,
    ShareFetchResponse,
};
use norn_clients::client::ObservedResponse;
use norn_clients::workload::requests::READ_COMMITTED;
use norn_core::metadata::{Image, Topic};
use norn_protocol::ErrorCode;
use norn_protocol::types::TopicId;
use uuid::Uuid;

use super::replica::{Admission, Position};

/// The number of a topic's partitions that are checked in a listing. An idle topic has thousands.
const LISTED_MAX: usize = 16;
const MAX_TIMESTAMP: i64 = -3;
/// The first versions with these fields.
const LOG_START_SINCE: i16 = 5;
const LAST_STABLE_SINCE: i16 = 4;
const OFFSET_EPOCH_SINCE: i16 = 4;
const METADATA_EPOCH_SINCE: i16 = 7;
/// Followers serve this version of Fetch and later ones, and the tools with this replica id.
const FOLLOWERS_SINCE: i16 = 11;
const DEBUGGING_REPLICA: i32 = -2;

/// A topic as a response names it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum TopicKey<'a> {
    Name(&'a str),
    Id(TopicId),
}

#[derive(Clone, Copy, Debug)]
pub enum Statement<'a> {
    Position(Position),
    Leadership(Leadership<'a>),
}

/// The leadership that a response reports for a partition. A field is `None` if the response lacks it.
#[derive(Clone, Copy, Debug)]
pub struct Leadership<'a> {
    pub leader: Option<i32>,
    pub epoch: Option<i32>,
    pub replicas: Option<&'a [BrokerId]>,
    pub isr: Option<&'a [BrokerId]>,
}

/// Receives a statement with its topic and partition.
type StatementCheck<'a> = &'a mut dyn FnMut(TopicKey<'_>, i32, Statement<'_>);

struct Reader<'a> {
    version: i16,
    check: StatementCheck<'a>,
}

impl<'a> TopicKey<'a> {
    pub fn find(self, image: &Image) -> Option<&Arc<Topic>> {
        match self {
            Self::Id(id) => image.topic(id),
            Self::Name(name) => image.topic_by_name(name),
        }
    }

    pub fn new(name: &'a str, id: Uuid) -> Self {
        if id.is_nil() { Self::Name(name) } else { Self::Id(TopicId(id)) }
    }
}

/// Passes each statement of the response to `check`.
pub fn read(reply: &ObservedResponse<'_>, check: StatementCheck<'_>) {
    let mut reader = Reader { version: reply.version, check };
    let any = reply.response;
    if let Some(response) = any.downcast_ref() {
        reader.produce(response);
    } else if let Some(response) = any.downcast_ref() {
        reader.fetch(response);
        reader.fetch_admissions(reply, response);
    } else if let Some(response) = any.downcast_ref() {
        reader.metadata(response);
    } else if let Some(response) = any.downcast_ref() {
        reader.topic_partitions(response);
    } else if let Some(response) = any.downcast_ref() {
        reader.list_offsets(reply.request().unwrap_or_default(), response);
    } else if let Some(response) = any.downcast_ref() {
        reader.epoch_ends(reply.request().unwrap_or_default(), response);
    } else if let Some(response) = any.downcast_ref() {
        reader.delete_records(reply.request().unwrap_or_default(), response);
    } else if let Some(response) = any.downcast_ref() {
        reader.producers(response);
    } else if let Some(response) = any.downcast_ref() {
        reader.log_dirs(response);
    } else if let Some(response) = any.downcast_ref() {
        reader.share_fetch(response);
    } else if let Some(response) = any.downcast_ref() {
        reader.share_acknowledge(response);
    } else if let Some(response) = any.downcast_ref() {
        reader.share_offsets(response);
    }
}

impl Reader<'_> {
    fn position(&mut self, topic: TopicKey<'_>, index: i32, position: Position) {
        (self.check)(topic, index, Statement::Position(position));
    }

    fn admission(&mut self, topic: TopicKey<'_>, index: i32, code: i16, requested: Admission) {
        use ErrorCode::{FencedLeaderEpoch, OffsetOutOfRange, UnknownLeaderEpoch};
        let error = ErrorCode::try_from_code(code);
        // Other errors need no replica.
        if matches!(error, None | Some(FencedLeaderEpoch | UnknownLeaderEpoch | OffsetOutOfRange)) {
            self.position(topic, index, Position::Read(Admission { error, ..requested }));
        }
    }

    /// The new leader beside an error (KIP-951). Without one, the id is -1, or 0 in the APIs of share groups.
    fn new_leader(&mut self, topic: TopicKey<'_>, index: i32, leader: i32, epoch: i32) {
        if leader > 0 {
            let stated = Leadership { leader: Some(leader), epoch: Some(epoch), replicas: None, isr: None };
            (self.check)(topic, index, Statement::Leadership(stated));
        }
    }

    fn produce(&mut self, response: &ProduceResponse) {
        for topic in &response.responses {
            let key = TopicKey::new(topic.name.as_str(), topic.topic_id);
            for partition in &topic.partition_responses {
                let leader = &partition.current_leader;
                self.new_leader(key, partition.index, leader.leader_id.0, leader.leader_epoch);
                let start = partition.log_start_offset;
                if self.version >= LOG_START_SINCE && (partition.error_code == 0 || start != -1) {
                    self.position(key, partition.index, Position::LogStart(start));
                }
            }
        }
    }

    fn fetch(&mut self, response: &FetchResponse) {
        for topic in &response.responses {
            let key = TopicKey::new(topic.topic.as_str(), topic.topic_id);
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let leader = &partition.current_leader;
                self.new_leader(key, index, leader.leader_id.0, leader.leader_epoch);
                if partition.error_code != 0 && partition.high_watermark == -1 {
                    continue;
                }

                let fetched = Position::Fetched {
                    high_watermark: partition.high_watermark,
                    last_stable: (self.version >= LAST_STABLE_SINCE).then_some(partition.last_stable_offset),
                    log_start: (self.version >= LOG_START_SINCE).then_some(partition.log_start_offset),
                };
                self.position(key, index, fetched);

                // An aborted transaction or an epoch may begin before the log start.
                let aborted = partition.aborted_transactions.iter().flatten();
                let highest = aborted
                    .map(|aborted| aborted.first_offset)
                    .fold(partition.diverging_epoch.end_offset, i64::max);
                if highest != -1 {
                    self.position(key, index, Position::UpToEnd(highest));
                }
            }
        }
    }

    /// Checks the partitions that the request names. Only the fetch session has the positions of the others.
    fn fetch_admissions(&mut self, reply: &ObservedResponse<'_>, response: &FetchResponse) {
        if response.responses.is_empty() {
            return;
        }
        let Some(request) = reply.request::<FetchRequest>() else { return };
        let takes_follower = self.version >= FOLLOWERS_SINCE || request.replica_id.0 == DEBUGGING_REPLICA;
        for topic in &response.responses {
            let key = TopicKey::new(topic.topic.as_str(), topic.topic_id);
            for partition in topic.partitions.iter().take(LISTED_MAX) {
                let index = partition.partition_index;
                let named = request
                    .topics
                    .iter()
                    .filter(|one| TopicKey::new(one.topic.as_str(), one.topic_id) == key);
                let requested =
                    named.flat_map(|one| &one.partitions).rfind(|requested| requested.partition == index);
                let Some(requested) = requested else { continue };

                // Only a leader redirects, and it reads nothing then.
                let is_redirect = partition.error_code == 0 && partition.preferred_read_replica.0 >= 0;
                let mut read = Admission { epoch: requested.current_leader_epoch, ..Admission::default() };
                if !is_redirect {
                    read.offset = Some(requested.fetch_offset);
                    read.takes_follower = takes_follower;
                }
                self.admission(key, index, partition.error_code, read);
            }
        }
    }

    fn metadata(&mut self, response: &MetadataResponse) {
        for topic in &response.topics {
            let key = TopicKey::new(topic.name.as_ref().map_or("", |name| name.as_str()), topic.topic_id);
            for partition in topic.partitions.iter().take(LISTED_MAX) {
                // A leader without the client's listener is hidden, and older versions have no error for that.
                let has_epoch = self.version >= METADATA_EPOCH_SINCE;
                let is_leaderless = has_epoch && partition.error_code == ErrorCode::LeaderNotAvailable.code();
                let stated = Leadership {
                    leader: (partition.error_code == 0 || is_leaderless).then_some(partition.leader_id.0),
                    epoch: has_epoch.then_some(partition.leader_epoch),
                    replicas: Some(&partition.replica_nodes[..]),
                    isr: Some(&partition.isr_nodes[..]),
                };
                (self.check)(key, partition.partition_index, Statement::Leadership(stated));
            }
        }
    }

    fn topic_partitions(&mut self, response: &DescribeTopicPartitionsResponse) {
        for topic in &response.topics {
            let key = TopicKey::Id(TopicId(topic.topic_id));
            for partition in topic.partitions.iter().take(LISTED_MAX) {
                let stated = Leadership {
                    leader: Some(partition.leader_id.0).filter(|leader| *leader != -1),
                    epoch: Some(partition.leader_epoch),
                    replicas: Some(&partition.replica_nodes[..]),
                    isr: Some(&partition.isr_nodes[..]),
                };
                (self.check)(key, partition.partition_index, Statement::Leadership(stated));
            }
        }
    }

    /// Like the next two, this relies on Norn to answer in the order of the request.
    fn list_offsets(&mut self, request: ListOffsetsRequest, response: &ListOffsetsResponse) {
        let reads_committed = request.isolation_level == READ_COMMITTED;
        let readable = if reads_committed { Position::BelowLastStable } else { Position::BelowHighWatermark };
        for (requested, topic) in request.topics.iter().zip(&response.topics) {
            let key = TopicKey::Name(topic.name.as_str());
            let pairs = requested.partitions.iter().zip(&topic.partitions);
            for (requested, partition) in pairs {
                let index = partition.partition_index;
                let read = Admission { epoch: requested.current_leader_epoch, ..Admission::default() };
                self.admission(key, index, partition.error_code, read);
                if partition.error_code != 0 {
                    continue;
                }

                let timestamp = requested.timestamp;
                let offset = partition.offset;
                if timestamp < 0 && timestamp != MAX_TIMESTAMP {
                    let epoch = (self.version >= OFFSET_EPOCH_SINCE).then_some(partition.leader_epoch);
                    self.position(key, index, Position::Bound { timestamp, reads_committed, offset, epoch });
                } else if offset != -1 {
                    self.position(key, index, Position::FromStart(offset));
                    self.position(key, index, readable(offset));
                }
            }
        }
    }

    fn epoch_ends(&mut self, request: OffsetForLeaderEpochRequest, response: &OffsetForLeaderEpochResponse) {
        for (requested, topic) in request.topics.iter().zip(&response.topics) {
            let pairs = requested.partitions.iter().zip(&topic.partitions);
            let key = TopicKey::Name(topic.topic.as_str());
            for (requested, found) in pairs {
                let read = Admission { epoch: requested.current_leader_epoch, ..Admission::default() };
                self.admission(key, found.partition, found.error_code, read);
                if found.error_code != 0 {
                    continue;
                }

                let end = Position::EpochEnd {
                    requested: requested.leader_epoch,
                    epoch: found.leader_epoch,
                    end: found.end_offset,
                };
                self.position(key, found.partition, end);
            }
        }
    }

    fn delete_records(&mut self, request: DeleteRecordsRequest, response: &DeleteRecordsResponse) {
        for (requested, topic) in request.topics.iter().zip(&response.topics) {
            let key = TopicKey::Name(topic.name.as_str());
            let pairs = requested.partitions.iter().zip(&topic.partitions);
            for (requested, partition) in pairs.filter(|(_, partition)| partition.error_code == 0) {
                let index = partition.partition_index;
                let low_watermark = partition.low_watermark;
                self.position(key, index, Position::FromStart(low_watermark));
                self.position(key, index, Position::Deleted { requested: requested.offset, low_watermark });
            }
        }
    }

    fn producers(&mut self, response: &DescribeProducersResponse) {
        for topic in &response.topics {
            let key = TopicKey::Name(topic.name.as_str());
            for partition in &topic.partitions {
                let firsts =
                    partition.active_producers.iter().map(|producer| producer.current_txn_start_offset);
                for first in firsts.filter(|first| *first != -1) {
                    self.position(key, partition.partition_index, Position::OpenTransaction(first));
                }
            }
        }
    }

    fn log_dirs(&mut self, response: &DescribeLogDirsResponse) {
        for topic in response.results.iter().flat_map(|dir| &dir.topics) {
            for partition in topic.partitions.iter().take(LISTED_MAX) {
                let stored =
                    Position::Stored { bytes: partition.partition_size, offset_lag: partition.offset_lag };
                self.position(TopicKey::Name(topic.name.as_str()), partition.partition_index, stored);
            }
        }
    }

    fn share_fetch(&mut self, response: &ShareFetchResponse) {
        for topic in &response.responses {
            let key = TopicKey::Id(TopicId(topic.topic_id));
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let leader = &partition.current_leader;
                self.new_leader(key, index, leader.leader_id, leader.leader_epoch);
                for acquired in &partition.acquired_records {
                    self.position(key, index, Position::FromStart(acquired.first_offset));
                    self.position(key, index, Position::BelowHighWatermark(acquired.last_offset));
                }
            }
        }
    }

    fn share_acknowledge(&mut self, response: &ShareAcknowledgeResponse) {
        for topic in &response.responses {
            let key = TopicKey::Id(TopicId(topic.topic_id));
            for partition in &topic.partitions {
                let leader = &partition.current_leader;
                self.new_leader(key, partition.partition_index, leader.leader_id, leader.leader_epoch);
            }
        }
    }

    fn share_offsets(&mut self, response: &DescribeShareGroupOffsetsResponse) {
        for topic in response.groups.iter().flat_map(|group| &group.topics) {
            for partition in topic.partitions.iter().filter(|partition| partition.lag != -1) {
                let lag = Position::Lag { start: partition.start_offset, lag: partition.lag };
                self.position(TopicKey::Id(TopicId(topic.topic_id)), partition.partition_index, lag);
            }
        }
    }
}
