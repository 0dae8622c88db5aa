//! ListOffsets (key 2): the earliest and the latest offset, the first at or after a timestamp, that of the largest
//! timestamp (KIP-734), and the bounds of tiered storage (KIP-405, 1005, 1023). As in Kafka, a tool can also ask a replica that does
//! not lead for the bounds of its own log.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::join_all;
use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse,
    list_offsets_request::ListOffsetsPartition,
    list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
};
use norn_core::{
    acl::{Operation, Resource},
    replica::{Bounds, check_epoch},
};
use norn_env::{
    clock::{self, Duration, Instant},
    select, task,
};
use norn_log::{Decoding, ReadError, TimestampedOffset};
use norn_node::{budgets::Budgets, effective_config::EffectiveConfig};
use norn_partition::partition::{Partition, View};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, Offset, TopicId},
};

use super::{
    Call, READ_COMMITTED, REQUEST_TIMEOUT, Replicas, Yielder,
    common::{
        authorization::access::{Denied, Need},
        partitions::lookup::{DEBUGGING_REPLICA, PartitionLookup},
    },
};
use crate::server::Reply;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
/// From this version on, responses contain the leader epoch of the offset.
const LEADER_EPOCH_SINCE: i16 = 4;
const OFFSET_NOT_AVAILABLE_SINCE: i16 = 5;
/// The latest offset in tiered storage.
const LATEST_TIERED: i64 = -5;
/// The first offset that waits for its upload to tiered storage (KIP-1023).
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// How long one request waits until records with the largest timestamps are committed. In a busy partition the newest record
/// has the largest timestamp. It is committed within milliseconds, but by then a newer record has arrived.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long one request waits for the object store, unless `remote.list.offsets.request.timeout.ms` is set. The wait also delays the
/// connection's later requests. After a timeout, the client retries.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// The searches in the object store that one request runs at once. Each takes up to three round trips.
const STORE_SEARCHES_AT_ONCE: usize = 16;

pub(super) async fn handle(
    call: Call,
    request: ListOffsetsRequest,
    replicas: &Arc<Replicas>,
    config: &EffectiveConfig,
    budgets: &Budgets,
) -> Reply {
    let denied = call
        .access
        .denied(&request.topics, |topic| Need::new(Operation::Describe, Resource::topic(&topic.name)))
        .await;
    let responder = call.responder();
    let store_timeout =
        config.remote_list_offsets_timeout(&replicas.controller.image()).unwrap_or(STORE_TIMEOUT);
    let replicas = replicas.clone();
    let decoding = budgets.decoding().clone();
    Reply::Pending(Box::pin(async move {
        // The timeout starts when the connection's earlier responses are complete, because an earlier Fetch may have waited for a
        // long time.
        let now = clock::now();
        let lookup = Lookup {
            partitions: PartitionLookup::new(&replicas),
            denied,
            decoding,
            deadline: now + REQUEST_TIMEOUT,
            commit_deadline: now + COMMIT_TIMEOUT,
            store_deadline: now + store_timeout.min(REQUEST_TIMEOUT),
            reads_committed: request.isolation_level == READ_COMMITTED,
            compares_replicas: request.replica_id.0 == DEBUGGING_REPLICA,
        };
        responder.respond(&lookup.respond(request, responder.version).await)
    }))
}

/// The resources for the lookups of one request.
struct Lookup {
    partitions: PartitionLookup,
    denied: Denied,
    decoding: Decoding,
    deadline: Instant,
    commit_deadline: Instant,
    store_deadline: Instant,
    /// Whether the log ends at the last stable offset for this client.
    reads_committed: bool,
    /// Whether the client wants the bounds of this replica's log, with its uncommitted records.
    compares_replicas: bool,
}

/// An offset with the timestamp and leader epoch of its record. -1 stands for none.
struct ListedOffset {
    timestamp: i64,
    offset: i64,
    epoch: i32,
}

impl ListedOffset {
    const NONE: ListedOffset = ListedOffset { timestamp: -1, offset: -1, epoch: -1 };
}

impl From<TimestampedOffset> for ListedOffset {
    fn from(found: TimestampedOffset) -> Self {
        ListedOffset { timestamp: found.timestamp, offset: found.offset.0, epoch: found.leader_epoch.0 }
    }
}

impl Lookup {
    async fn respond(&self, request: ListOffsetsRequest, version: i16) -> ListOffsetsResponse {
        let mut searched = BTreeSet::new();
        let mut yielder = Yielder::default();
        let mut topics = Vec::with_capacity(request.topics.len());
        let mut in_store = vec![];
        for topic in request.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for requested in topic.partitions {
                yielder.tick().await;
                // A timestamp search reads records, so duplicate searches are rejected. Kafka rejects every duplicate partition
                // in a request.
                let is_search = requested.timestamp >= 0 || requested.timestamp == MAX_TIMESTAMP;
                let index = requested.partition_index;
                let is_repeated_search = is_search && !searched.insert((topic.name.clone(), index));
                let partition = if is_repeated_search {
                    response(index, Err(ErrorCode::InvalidRequest), version)
                } else if is_search && self.has_remote(topic.name.as_str(), index) {
                    in_store.push((topics.len(), partitions.len(), topic.name.clone(), requested));
                    ListOffsetsPartitionResponse::default()
                } else {
                    self.partition_response(topic.name.as_str(), &requested, version).await
                };
                partitions.push(partition);
            }
            topics
                .push(ListOffsetsTopicResponse::default().with_name(topic.name).with_partitions(partitions));
        }
        for searches in in_store.chunks(STORE_SEARCHES_AT_ONCE) {
            tokio::task::yield_now().await;
            let all = join_all(
                searches
                    .iter()
                    .map(|(.., name, wanted)| self.partition_response(name.as_str(), wanted, version)),
            );
            for (found, (topic, partition, ..)) in all.await.into_iter().zip(searches) {
                topics[*topic].partitions[*partition] = found;
            }
        }
        ListOffsetsResponse::default().with_topics(topics)
    }

    /// Whether the partition has records that only the object store has.
    fn has_remote(&self, topic: &str, index: i32) -> bool {
        let partition = self.partitions.resolve(Some(topic), TopicId::NONE, index);
        partition.is_ok_and(|partition| self.partitions.remote(&partition, &partition.view()).is_some())
    }

    async fn partition_response(
        &self,
        topic: &str,
        requested: &ListOffsetsPartition,
        version: i16,
    ) -> ListOffsetsPartitionResponse {
        let found = match self.partitions.resolve(Some(topic), TopicId::NONE, requested.partition_index) {
            _ if self.denied.contains(topic) => Err(ErrorCode::TopicAuthorizationFailed),
            Ok(_) if version < supported_since(requested.timestamp) => Err(ErrorCode::UnsupportedVersion),
            Ok(partition) => self.find(&partition, requested).await,
            Err(error) => Err(error),
        };
        response(requested.partition_index, found, version)
    }

    async fn find(
        &self,
        partition: &Partition,
        requested: &ListOffsetsPartition,
    ) -> Result<ListedOffset, ErrorCode> {
        let view = &partition.view();
        if self.compares_replicas
            && let Some(bound) = bound_of_replica(view, requested.timestamp)
        {
            return Ok(bound);
        }
        if let Some(error) = view.unavailable {
            return Err(error);
        }
        check_epoch(view.epoch, LeaderEpoch(requested.current_leader_epoch))?;
        let bound = |offset: i64, epoch: i32| Ok(ListedOffset { timestamp: -1, offset, epoch });
        let local = |offset: Offset| bound(offset.0, view.log.epoch_at(offset).map_or(-1, |epoch| epoch.0));
        let is_lost = |first: Offset| view.is_lost(first);
        let remote = self.partitions.remote(partition, view);
        match requested.timestamp {
            LATEST => bound(self.latest(view)?.0, view.epoch.0),
            EARLIEST => match remote {
                Some(remote) => bound(view.log_start.0, remote.first_epoch().map_or(-1, |epoch| epoch.0)),
                None => local(view.log_start),
            },
            EARLIEST_LOCAL => local(view.log.start.max(view.log_start)),
            LATEST_TIERED => match view.tier.filter(|tier| tier.has_records()) {
                Some(tier) => bound(tier.end.0 - 1, tier.end_epoch.0),
                None => Ok(ListedOffset::NONE),
            },
            EARLIEST_PENDING_UPLOAD => match view.tier {
                Some(tier) => local(tier.end.max(view.log_start)),
                None => Ok(ListedOffset::NONE),
            },
            MAX_TIMESTAMP => {
                let log = view.visible_log();
                let mut found =
                    self.search(partition, log.search_max_timestamp(&self.decoding, &is_lost)).await?;
                if let Some(remote) = remote {
                    found = remote.max_timestamp(found, &self.decoding, self.store_deadline).await?;
                }
                if let Some(found) = &found {
                    self.wait_until_committed(partition, found.offset, view.epoch).await?;
                }
                let view = partition.view();
                self.check_stable(&view)?;
                let is_visible =
                    |found: &TimestampedOffset| !self.reads_committed || found.offset < view.last_stable;
                Ok(found.filter(is_visible).map_or(ListedOffset::NONE, ListedOffset::from))
            }
            timestamp if timestamp >= 0 => {
                if let Some(remote) = remote {
                    let found =
                        remote.offset_for_timestamp(timestamp, &self.decoding, self.store_deadline).await?;
                    if let Some(found) = found.filter(|found| found.offset < self.end(view)) {
                        return Ok(found.into());
                    }
                }
                let log = view.visible_log();
                let found =
                    self.search(partition, log.search_timestamp(timestamp, &self.decoding, &is_lost)).await?;
                match found.filter(|found| found.offset < self.end(view)) {
                    Some(found) => Ok(found.into()),
                    // A new leader may not know yet that the record is committed.
                    None => self.latest(view).map(|_| ListedOffset::NONE),
                }
            }
            _ => Err(ErrorCode::UnsupportedVersion),
        }
    }

    /// The offset after the last record that the client may read.
    fn end(&self, view: &View) -> Offset {
        if self.reads_committed { view.last_stable } else { view.high_watermark }
    }

    /// Returns the latest offset for this client. Fails while that offset could be lower than one that an earlier leader has
    /// returned.
    fn latest(&self, view: &View) -> Result<Offset, ErrorCode> {
        self.check_stable(view)?;
        let bounds = Bounds { start: view.log_start, high_watermark: view.high_watermark, end: view.log_end };
        Ok(bounds.latest(view.epoch_start)?.min(self.end(view)))
    }

    /// Fails while a repair hides committed records from the client, which then asks again.
    fn check_stable(&self, view: &View) -> Result<(), ErrorCode> {
        if self.reads_committed && view.is_stable_lowered {
            Err(ErrorCode::KafkaStorageError)
        } else {
            Ok(())
        }
    }

    /// Waits until the record at `offset` is committed, whereas Kafka responds that there is no record. Fails once this broker no
    /// longer leads in `epoch`, because another record may have replaced it.
    async fn wait_until_committed(
        &self,
        partition: &Partition,
        offset: Offset,
        epoch: LeaderEpoch,
    ) -> Result<(), ErrorCode> {
        let committed = partition.wait_for_view(|view| {
            if view.unavailable.is_some() || view.epoch != epoch {
                return Some(Err(ErrorCode::NotLeaderOrFollower));
            }
            (view.high_watermark > offset).then_some(Ok(()))
        });
        let what = || format!("offset {offset} to be committed");
        let committed = task::wait(what, clock::timeout_at(self.commit_deadline, committed)).await;
        committed.unwrap_or(Err(ErrorCode::OffsetNotAvailable))
    }

    /// Awaits a search by timestamp. A read that hangs does not keep the client after this replica has resigned.
    async fn search(
        &self,
        partition: &Partition,
        search: impl Future<Output = Result<Option<TimestampedOffset>, ReadError>>,
    ) -> Result<Option<TimestampedOffset>, ErrorCode> {
        let searched = select! {
            searched = clock::timeout_at(self.deadline, search) => searched,
            error = partition.wait_for_view(|view| view.unavailable) => return Err(error),
        };
        match searched {
            Ok(Ok(found)) => Ok(found),
            Ok(Err(ReadError::Truncated)) => Err(ErrorCode::NotLeaderOrFollower),
            Ok(Err(cause)) => {
                partition.log_read_error(&cause);
                // By the time the client retries, the corrupt records are repaired or are skipped as lost.
                Err(ErrorCode::KafkaStorageError)
            }
            Err(_) => Err(ErrorCode::RequestTimedOut),
        }
    }
}

/// Returns the start or the end of an online log. The end has the epoch of the last record, which shows the replica that has
/// followed the latest leader.
fn bound_of_replica(view: &View, timestamp: i64) -> Option<ListedOffset> {
    let (offset, record) = match timestamp {
        _ if view.is_offline() => return None,
        EARLIEST => (view.log_start, view.log_start),
        LATEST => (view.log_end, Offset(view.log_end.0 - 1)),
        _ => return None,
    };
    let epoch = view.log.epoch_at(record).unwrap_or(LeaderEpoch::NONE);
    Some(ListedOffset { timestamp: -1, offset: offset.0, epoch: epoch.0 })
}

fn response(
    index: i32,
    found: Result<ListedOffset, ErrorCode>,
    version: i16,
) -> ListOffsetsPartitionResponse {
    let response = ListOffsetsPartitionResponse::default().with_partition_index(index);
    match found {
        Ok(found) => {
            let epoch = if version >= LEADER_EPOCH_SINCE { found.epoch } else { -1 };
            response.with_timestamp(found.timestamp).with_offset(found.offset).with_leader_epoch(epoch)
        }
        Err(error) => {
            // As in Kafka, map the error for older clients, which do not retry after OFFSET_NOT_AVAILABLE.
            let error = match error {
                ErrorCode::OffsetNotAvailable if version < OFFSET_NOT_AVAILABLE_SINCE => {
                    ErrorCode::LeaderNotAvailable
                }
                // The clients of version 0 do not know this error.
                ErrorCode::KafkaStorageError if version == 0 => ErrorCode::NotLeaderOrFollower,
                error => error,
            };
            response.with_error_code(error.code()).with_timestamp(-1).with_offset(-1).with_leader_epoch(-1)
        }
    }
}

/// The first version that supports a special timestamp, as in Kafka's `ReplicaManager.fetchOffset`.
fn supported_since(timestamp: i64) -> i16 {
    match timestamp {
        MAX_TIMESTAMP => 7,
        EARLIEST_LOCAL => 8,
        LATEST_TIERED => 9,
        EARLIEST_PENDING_UPLOAD => 11,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use kafka_protocol::messages::list_offsets_request::ListOffsetsTopic;
    use norn_config::{Config, Layer, Source};
    use norn_core::{
        controller::{CreatableTopic, Request},
        producer::Predecessor,
    };
    use norn_partition::partition::{Acks, Origin, Produce};
    use norn_protocol::batch::{Batch, BatchOptions, Record, build_batch};
    use tokio::sync::oneshot;
    use uuid::Uuid;

    use super::*;
    use crate::Broker;

    fn lookup() -> Lookup {
        Lookup {
            partitions: PartitionLookup::default(),
            denied: Denied::default(),
            decoding: Decoding::default(),
            deadline: clock::now() + REQUEST_TIMEOUT,
            commit_deadline: clock::now() + COMMIT_TIMEOUT,
            store_deadline: clock::now() + STORE_TIMEOUT,
            reads_committed: false,
            compares_replicas: false,
        }
    }

    /// Creates a topic, and returns its partition once that has one committed record.
    async fn partition_with_record(broker: &Broker) -> Arc<Partition> {
        let deadline = clock::now() + Duration::from_secs(120);
        let id = TopicId(Uuid::from_u128(7));
        let topic = CreatableTopic {
            name: "t".to_owned(),
            id,
            partitions: 1,
            replication_factor: 1,
            assignments: vec![],
            configs: vec![],
        };
        let create =
            Request::CreateTopics { topics: vec![topic], validate_only: false, protect_internal: false };
        broker.membership.controller.request(create, deadline).await.unwrap();
        let mut tables = broker.oversight.table.clone();
        let table = tables.wait_for(|table| table.resolve(None, id, 0).is_ok()).await.unwrap().clone();
        let partition = table.resolve(None, id, 0).unwrap();
        partition.wait_for_view(|view| view.unavailable.is_none().then_some(view.epoch)).await;

        let bytes = build_batch(&[Record::default()], BatchOptions::default()).unwrap();
        let batch = Batch::split_all(bytes).unwrap().remove(0);
        let (reply, response) = oneshot::channel();
        let produce = Produce {
            batch,
            acks: Acks::All,
            deadline,
            origin: Origin::Client,
            predecessor: Predecessor::Unknown,
            digests: None,
            reply,
        };
        partition.produce(produce, deadline).await.unwrap();
        response.await.unwrap().unwrap();
        partition
    }

    #[test]
    fn a_record_found_in_another_leader_epoch_is_not_confirmed_by_the_high_watermark() {
        let dir = tempfile::tempdir().unwrap();
        let settings = [
            ("listeners", "PLAINTEXT://127.0.0.1:0"),
            ("log.dirs", dir.path().to_str().unwrap()),
            ("internal.journal.file.bytes", "1048576"),
            ("internal.reserve.bytes", "65536"),
        ];
        let layers =
            settings.map(|(name, value)| Layer::new(Source::Flag { arg: String::new() }, name, value));
        norn_env::testing::run(|| async move {
            let (config, _) = Config::from_layers(layers.into()).unwrap();
            let (_stop, shutdown) = task::shutdown();
            let broker = crate::start(config, shutdown, Default::default()).await.unwrap();
            let partition = partition_with_record(&broker).await;

            let current = partition.view().epoch;
            let former = LeaderEpoch(current.0 - 1);
            for (epoch, expected) in [(current, Ok(())), (former, Err(ErrorCode::NotLeaderOrFollower))] {
                assert_eq!(lookup().wait_until_committed(&partition, Offset::ZERO, epoch).await, expected);
            }
        });
    }

    #[test]
    fn very_many_partitions_are_processed_with_yields() {
        norn_env::testing::run(|| async {
            let partitions = vec![ListOffsetsPartition::default().with_timestamp(LATEST); 1000];
            let topic = ListOffsetsTopic::default().with_partitions(partitions);
            let request = ListOffsetsRequest::default().with_topics(vec![topic]);
            let lookup = lookup();
            assert!(lookup.respond(request.clone(), 9).now_or_never().is_none());
            assert_eq!(lookup.respond(request, 9).await.topics[0].partitions.len(), 1000);
        });
    }
}
