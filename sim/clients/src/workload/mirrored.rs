//! A client of one mirrored topic, at the source or at the mirror. It never creates the topic, since a local topic with that name
//! would block the mirror.
//!
//! Each request is sent once. Its result is `None` if it has failed, or if its outcome is unknown.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use kafka_protocol::protocol::Request;
use norn_env::seeded::Stream;
use uuid::Uuid;

use super::access::{acl_creation, acl_deletion};
use super::commits::{WITH_NAMES, fetch_request};
use super::reading::{EARLIEST, LATEST};
use super::requests::{self, OF_GROUP, OF_TRANSACTION, READ_COMMITTED};
use super::txn::Identity;
use crate::check::{Acl, Content, TopicPartition};
use crate::client::{
    BatchSpec, Cluster, Compression, Connection, ErrorCodes, FetchFrom, FetchLimits, Fetched, Fetcher,
    NO_AUTO_CREATE, ProduceResult, Sequenced, encode_batch, encode_keyed, group_id, in_transaction,
};

/// The name prefix of mirrored topics, their groups and their ACLs. No other client uses such a name.
pub const PREFIX: &str = "mir-";

const REQUEST_TIMEOUT_MS: u64 = 3_500;
const TRANSACTION_TIMEOUT_MS: u64 = 3_000;
/// The first version of Produce and of Fetch with topic ids.
const BY_ID: i16 = 13;

/// An idempotent producer. It resets after each failure.
pub struct Producer {
    identity: Identity,
    sequences: BTreeMap<i32, i32>,
}

impl Producer {
    /// Creates a producer, which has no transactions if the id is empty.
    pub fn new(transactional_id: &str) -> Self {
        Self { identity: Identity::unknown(transactional_id.into()), sequences: BTreeMap::new() }
    }

    pub fn is_in_transaction(&self) -> bool {
        self.is_transactional() && !self.sequences.is_empty()
    }

    fn is_transactional(&self) -> bool {
        !self.identity.id.is_empty()
    }

    fn begin_epoch(&mut self, producer_id: i64, epoch: i16) {
        self.identity.producer_id = producer_id;
        self.identity.epoch = epoch;
        self.sequences.clear();
    }
}

/// A group's committed offset in one partition.
#[derive(Clone, Debug)]
pub struct Commit {
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: String,
}

pub struct TopicClient {
    cluster: Cluster,
    topic: Arc<str>,
    has_keys: bool,
    next: Content,
}

impl TopicClient {
    /// Creates a client whose records name `client` as their writer.
    pub fn new(topic: &super::TopicPlan, client: u32, bootstrap: &[SocketAddr], rng: Stream) -> Self {
        let next = Content { client, stream: rng.below(1 << 20) as u32, counter: 0 };
        let cluster = Cluster::unrecorded(&topic.name, bootstrap, REQUEST_TIMEOUT_MS, rng);
        Self { cluster, topic: topic.name.as_str().into(), has_keys: topic.is_compacted(), next }
    }

    /// Sends a small batch. Returns the offset and the content of its first record.
    pub async fn produce(&mut self, producer: &mut Producer, partition: i32) -> Option<(i64, Content)> {
        let (connection, topic_id) = self.leader(partition).await?;
        if !producer.identity.is_known() {
            self.init(producer, connection.clone()).await?;
        }
        let rng = self.cluster.rng();
        let Identity { producer_id: id, epoch, .. } = producer.identity.clone();
        let sequence = producer.sequences.entry(partition).or_default();
        let spec = BatchSpec {
            count: rng.range(1..6) as u32,
            padding: *rng.pick(&[0, 0, 150]),
            compression: if rng.chance(0.2) { *rng.pick(&Compression::ALL) } else { Compression::None },
            producer: Some(Sequenced { id, epoch, base: *sequence }),
            scatter_ms: *rng.pick(&[0, 50]),
            ..BatchSpec::single(self.next)
        };
        *sequence += spec.count as i32;
        self.next.counter += u64::from(spec.count);

        let batch = if self.has_keys { encode_keyed(&spec) } else { encode_batch(&spec) };
        let batch = if producer.is_transactional() { in_transaction(&batch) } else { batch };
        let mut request = producer.identity.produce(BY_ID, &self.partition(partition), topic_id, &batch);
        request.transactional_id.take_if(|id| id.is_empty());
        let response = self.succeed(&connection, BY_ID, request).await;
        let reply = response.and_then(|response| ProduceResult::all(&response).pop());
        if reply.is_none() {
            producer.begin_epoch(-1, -1);
        }
        self.or_forget(reply.map(|reply| (reply.base_offset, spec.first)))
    }

    async fn init(&mut self, producer: &mut Producer, any: Arc<Connection>) -> Option<()> {
        let connection = if producer.is_transactional() {
            self.coordinator(OF_TRANSACTION, &producer.identity.id).await?
        } else {
            any
        };
        let mut request = producer.identity.init(TRANSACTION_TIMEOUT_MS);
        request.transactional_id.take_if(|id| id.is_empty());
        let response = self.succeed(&connection, 4, request).await?;
        producer.begin_epoch(response.producer_id.0, response.producer_epoch);
        Some(())
    }

    pub async fn end_transaction(&mut self, producer: &mut Producer, commits: bool) -> Option<()> {
        let request = producer.identity.end(commits);
        producer.begin_epoch(-1, -1);
        let connection = self.coordinator(OF_TRANSACTION, &producer.identity.id).await?;
        let response = self.succeed(&connection, 5, request).await?;
        producer.begin_epoch(response.producer_id.0, response.producer_epoch);
        Some(())
    }

    /// Reads with `read_committed`, without waiting. Returns the id of the topic too.
    pub async fn fetch(&mut self, partition: i32, offset: i64) -> Option<(Uuid, Fetched)> {
        let (connection, topic_id) = self.leader(partition).await?;
        let from =
            FetchFrom { topic_id, offset, leader_epoch: self.cluster.leader_epoch(&self.topic, partition) };
        let max_bytes = *self.cluster.rng().pick(&[1_000, 1 << 20]);
        let limits = FetchLimits { max_wait_ms: 0, min_bytes: 0, max_bytes, partition_max_bytes: max_bytes };
        let mut fetcher = Fetcher::without_sessions(BY_ID);
        let request = fetcher.request(&[((self.topic.to_string(), partition), from)].into(), limits);
        let response = self.call(&connection, BY_ID, request.with_isolation_level(READ_COMMITTED)).await?;
        let fetched = fetcher.take(response).unwrap_or_default().pop().filter(|fetched| fetched.error == 0);
        self.or_forget(fetched.map(|fetched| (topic_id, fetched)))
    }

    pub async fn start(&mut self, partition: i32) -> Option<i64> {
        self.list_offset(partition, EARLIEST).await
    }

    pub async fn end(&mut self, partition: i32) -> Option<i64> {
        self.list_offset(partition, LATEST).await
    }

    async fn list_offset(&mut self, partition: i32, time: i64) -> Option<i64> {
        let (connection, _) = self.leader(partition).await?;
        let request = requests::list_offset(&self.partition(partition), time);
        let response = self.call(&connection, 7, request).await?;
        self.or_forget(requests::listed_offset(&response))
    }

    /// The offset at which a leader epoch ends for a consumer, or -1 if the leader does not know the epoch.
    pub async fn end_of_epoch(&mut self, partition: i32, epoch: i32) -> Option<i64> {
        let (connection, _) = self.leader(partition).await?;
        let current = self.cluster.leader_epoch(&self.topic, partition);
        let request = requests::epoch_end(&self.partition(partition), current, epoch);
        let response = self.call(&connection, 4, request).await?;
        let reply = response.topics.first()?.partitions.first().filter(|reply| reply.error_code == 0);
        self.or_forget(reply.map(|reply| reply.end_offset))
    }

    /// Deletes all but the last `kept` offsets.
    pub async fn trim(&mut self, partition: i32, kept: i64) -> Option<()> {
        let before = (self.end(partition).await? - kept).max(0);
        let (connection, _) = self.leader(partition).await?;
        let request = requests::delete_records(&self.partition(partition), before);
        self.call(&connection, 2, request).await.map(drop)
    }

    /// Commits an offset without being a group member.
    pub async fn commit(&mut self, group: &str, partition: i32, commit: Commit) -> Option<()> {
        let mut request = requests::commit(&self.topic, partition).with_group_id(group_id(group));
        let part = &mut request.topics[0].partitions[0];
        part.committed_offset = commit.offset;
        part.committed_leader_epoch = commit.leader_epoch;
        part.committed_metadata = Some(commit.metadata.into());

        let connection = self.coordinator(OF_GROUP, group).await?;
        self.succeed(&connection, WITH_NAMES, request).await.map(drop)
    }

    /// The group's offsets in those partitions that have one.
    pub async fn committed(&mut self, group: &str) -> Option<BTreeMap<i32, Commit>> {
        let connection = self.coordinator(OF_GROUP, group).await?;
        let request = fetch_request(WITH_NAMES, group, None, false);
        let response = self.succeed(&connection, WITH_NAMES, request).await?;
        let topics = response
            .groups
            .iter()
            .flat_map(|group| &group.topics)
            .filter(|topic| topic.name.as_str() == &*self.topic);
        let commits = topics.flat_map(|topic| &topic.partitions).map(|partition| {
            let metadata = partition.metadata.as_deref().unwrap_or_default().to_owned();
            (
                partition.partition_index,
                Commit {
                    offset: partition.committed_offset,
                    leader_epoch: partition.committed_leader_epoch,
                    metadata,
                },
            )
        });
        Some(commits.filter(|(_, commit)| commit.offset >= 0).collect())
    }

    /// Sets the start offset of a share group without members.
    pub async fn set_share_start(&mut self, group: &str, partition: i32, offset: i64) -> Option<()> {
        let request = requests::set_share_starts(group, &self.topic, &[(partition, offset)]);
        let connection = self.coordinator(OF_GROUP, group).await?;
        self.succeed(&connection, 0, request).await.map(drop)
    }

    /// The start offsets of a share group in those partitions that have a state.
    pub async fn share_starts(&mut self, group: &str) -> Option<BTreeMap<i32, i64>> {
        let connection = self.coordinator(OF_GROUP, group).await?;
        let response = self.succeed(&connection, 0, requests::share_starts(group)).await?;
        let described = response.groups.first()?;
        let topics = described.topics.iter().filter(|topic| topic.topic_name.as_str() == &*self.topic);
        let mut starts = BTreeMap::new();
        for partition in topics.flat_map(|topic| &topic.partitions) {
            if partition.error_code != 0 {
                return None;
            }
            starts.insert(partition.partition_index, partition.start_offset);
        }
        Some(starts)
    }

    /// Creates the ACL, or deletes it.
    pub async fn set_acl(&mut self, acl: &Acl, exists: bool) -> Option<()> {
        let connection = self.cluster.any().await;
        if exists {
            self.call(&connection, 2, acl_creation(acl)).await.map(drop)
        } else {
            self.call(&connection, 2, acl_deletion(acl)).await.map(drop)
        }
    }

    fn partition(&self, index: i32) -> TopicPartition {
        TopicPartition::new(&self.topic, index)
    }

    async fn leader(&mut self, partition: i32) -> Option<(Arc<Connection>, Uuid)> {
        if self.cluster.leader_of(&self.topic, partition).is_none() {
            self.cluster.refresh(&self.topic, NO_AUTO_CREATE).await.ok()?;
        }
        let leader = self.or_forget(self.cluster.leader_of(&self.topic, partition))?;
        let connection = self.cluster.broker(leader).await.ok();
        let connection = self.or_forget(connection)?;
        let topic = self.cluster.topic(&self.topic)?;
        Some((connection, topic.id))
    }

    async fn coordinator(&mut self, kind: i8, key: &str) -> Option<Arc<Connection>> {
        let found = self.cluster.find_coordinator(kind, key, 1).await.ok().flatten();
        let address = self.or_forget(found)?;
        let connection = self.cluster.connect(address).await.ok();
        self.or_forget(connection)
    }

    async fn call<R: Request + 'static>(
        &mut self,
        connection: &Connection,
        version: i16,
        request: R,
    ) -> Option<R::Response> {
        let answered = self.cluster.call_at(connection, version, &request).await;
        self.or_forget(answered.ok().map(|(response, _)| response))
    }

    /// Like [`Self::call`], but a response with an error is a failure too.
    async fn succeed<R: Request<Response: ErrorCodes> + 'static>(
        &mut self,
        connection: &Connection,
        version: i16,
        request: R,
    ) -> Option<R::Response> {
        let response = self.call(connection, version, request).await?;
        let is_success = !response.error_codes().is_empty() && response.first_error() == 0;
        self.or_forget(is_success.then_some(response))
    }

    /// Passes `result` through. After a failure, it discards the metadata and connections, so the next request usually asks
    /// another broker.
    fn or_forget<T>(&mut self, result: Option<T>) -> Option<T> {
        if result.is_none() {
            self.cluster.forget(&self.topic);
            self.cluster.hang_up();
        }
        result
    }
}
