//! The requests of a liveness client to leaders and the controller. Each is tried once, so that its caller sees every failure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{ApiKey, FetchRequest};
use kafka_protocol::protocol::{Request, StrBytes};
use norn_env::seeded::Stream;
use uuid::Uuid;

use super::BROKER_TIMEOUT;
use crate::broker_name;
use crate::check::{Content, TopicPartition};
use crate::client::{
    ACKS_ALL, ANY_VERSION, BatchSpec, CallError, Cluster, Connection, FetchFrom, FetchLimits, Fetcher,
    NO_AUTO_CREATE, ProduceResult, encode_keyed, produce_request,
};
use crate::workload::errors::{LEADER_NOT_AVAILABLE, TOPIC_ALREADY_EXISTS};
use crate::workload::requests;
use crate::workload::scenarios::common;

const BROKER_TIMEOUT_MS: i32 = BROKER_TIMEOUT.as_millis() as i32;
/// How long a fetch may wait for records.
pub(super) const FETCH_WAIT_MS: i32 = 500;
/// The number of records per batch. DeleteRecords keeps the last one.
const RECORDS: u32 = 2;

/// Why a round has failed.
#[derive(Clone, Debug)]
pub struct Failure {
    request: String,
    /// The node that the request went to, if the client got that far.
    address: Option<SocketAddr>,
    cause: Cause,
}

#[derive(Clone, Debug)]
enum Cause {
    NoResponse(CallError),
    ErrorCode(i16),
    NoRecords,
}

impl Failure {
    fn for_request<R: Request>(address: Option<SocketAddr>, cause: Cause) -> Self {
        let request = ApiKey::try_from(R::KEY).map_or(String::new(), |api| format!("{api:?}"));
        Self { request, address, cause }
    }

    fn for_lookup(what: &str, address: SocketAddr, cause: Cause) -> Self {
        Self { request: format!("the lookup of {what}"), address: Some(address), cause }
    }

    fn for_connect(address: Option<SocketAddr>, error: CallError) -> Self {
        Self { request: "connecting".to_owned(), address, cause: Cause::NoResponse(error) }
    }

    pub(super) fn error_code(&self) -> Option<i16> {
        match self.cause {
            Cause::ErrorCode(error) => Some(error),
            Cause::NoResponse(_) | Cause::NoRecords => None,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.request)?;
        // The last byte of a broker's address is its node id.
        if let Some(SocketAddr::V4(address)) = self.address {
            write!(f, " at {}", broker_name(usize::from(address.ip().octets()[3]) - 1))?;
        }
        match &self.cause {
            Cause::NoResponse(error) => write!(f, ": {error}"),
            Cause::ErrorCode(error) => write!(f, ": error {error}"),
            Cause::NoRecords => f.write_str(": no records"),
        }
    }
}

/// One client's connections, and what it remembers between rounds.
pub(super) struct Session {
    pub cluster: Cluster,
    /// The position among the bootstrap addresses of the broker that answers lookups.
    requested: usize,
    known_topics: BTreeSet<Arc<str>>,
    pub coordinator: Option<Arc<Connection>>,
    pub member_id: StrBytes,
    /// A counter that makes records, subscriptions and transactions unique.
    counter: u64,
    topics_deleted: u64,
    /// The timeout in CreateTopics and DeleteTopics. It is derived from the request timeout, which allows for a slow controller.
    change_timeout_ms: i32,
    /// The offset of the last acknowledged record.
    last_offset: Option<i64>,
}

impl Session {
    pub fn new(bootstrap: Vec<SocketAddr>, request_timeout: Duration, rng: Stream) -> Self {
        let requested = rng.below(bootstrap.len() as u64) as usize;
        Self {
            cluster: common::client("liveness", &bootstrap, request_timeout.as_millis() as u64, rng),
            requested,
            known_topics: BTreeSet::new(),
            coordinator: None,
            member_id: StrBytes::default(),
            counter: 0,
            topics_deleted: 0,
            change_timeout_ms: request_timeout.as_millis() as i32 * 9 / 10,
            last_offset: None,
        }
    }

    /// Forgets all connections, leaders and coordinators, and turns to the next broker.
    pub fn start_over(&mut self) {
        self.cluster.hang_up();
        self.coordinator = None;
        for topic in std::mem::take(&mut self.known_topics) {
            self.cluster.forget(&topic);
        }
        self.requested = (self.requested + 1) % self.cluster.bootstrap().len();
    }

    pub fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn requested_address(&self) -> SocketAddr {
        self.cluster.bootstrap()[self.requested]
    }

    fn address_of(&self, connection: &Connection) -> Option<SocketAddr> {
        self.cluster.bootstrap().get(connection.broker()).copied()
    }

    async fn connect(&mut self, address: SocketAddr) -> Result<Arc<Connection>, Failure> {
        self.cluster.connect(address).await.map_err(|error| Failure::for_connect(Some(address), error))
    }

    /// Sends a request in the newest version. `error_of` finds the error code in its response.
    pub async fn call<R: Request + 'static>(
        &mut self,
        connection: &Connection,
        build: impl FnOnce(i16) -> R,
        error_of: impl FnOnce(&R::Response) -> i16,
    ) -> Result<R::Response, Failure> {
        let address = self.address_of(connection);
        let answered = self.cluster.call(connection, ANY_VERSION, build).await;
        let (response, _) =
            answered.map_err(|error| Failure::for_request::<R>(address, Cause::NoResponse(error)))?;
        match error_of(&response) {
            0 => Ok(response),
            error => Err(Failure::for_request::<R>(address, Cause::ErrorCode(error))),
        }
    }

    /// The failure of a fetch that has found nothing.
    pub fn no_records<R: Request>(&self, connection: &Connection) -> Failure {
        Failure::for_request::<R>(self.address_of(connection), Cause::NoRecords)
    }

    /// The connection to the partition's leader, and the topic's id.
    pub async fn leader(&mut self, tp: &TopicPartition) -> Result<(Arc<Connection>, Uuid), Failure> {
        let requested = self.requested_address();
        let failure = |cause| Failure::for_lookup("the leader", requested, cause);
        if self.cluster.topic(&tp.topic).is_none() {
            self.known_topics.insert(tp.topic.clone());
            let connection = self.connect(requested).await?;
            match self.cluster.refresh_from(&connection, &tp.topic, NO_AUTO_CREATE).await {
                Ok(0) => {}
                Ok(error) => return Err(failure(Cause::ErrorCode(error))),
                Err(error) => return Err(failure(Cause::NoResponse(error))),
            }
        }

        let Some(leader) = self.cluster.leader_of(&tp.topic, tp.partition) else {
            return Err(failure(Cause::ErrorCode(LEADER_NOT_AVAILABLE)));
        };
        let topic_id = self.cluster.topic(&tp.topic).map(|topic| topic.id).unwrap_or_default();
        let connection = self.cluster.broker(leader).await.map_err(|error| Failure {
            request: format!("connecting to the leader broker-{leader}"),
            ..Failure::for_connect(None, error)
        })?;
        Ok((connection, topic_id))
    }

    /// The connection to the coordinator of this key. A session has only one coordinator.
    pub async fn coordinator(&mut self, key_type: i8, key: &str) -> Result<Arc<Connection>, Failure> {
        if let Some(known) = &self.coordinator {
            return Ok(known.clone());
        }

        // The lookup uses any open connection.
        let requested = self.requested_address();
        self.cluster.hang_up();
        self.connect(requested).await?;
        let failure = |cause| Failure::for_lookup("the coordinator", requested, cause);
        let address = match self.cluster.find_coordinator(key_type, key, ANY_VERSION).await {
            Ok(Some(address)) => address,
            Ok(None) => return Err(failure(Cause::NoResponse(CallError::Lost))),
            Err(error) => return Err(failure(Cause::ErrorCode(error))),
        };
        let connection = self.connect(address).await?;
        self.coordinator = Some(connection.clone());
        Ok(connection)
    }

    /// Produces a batch with `acks=all`, and returns its base offset.
    pub async fn produce(&mut self, tp: &TopicPartition) -> Result<i64, Failure> {
        let (leader, topic_id) = self.leader(tp).await?;
        self.produce_to(&leader, tp, topic_id, ACKS_ALL).await
    }

    /// Produces a batch with `acks=1` to this broker, whichever leads the partition.
    pub async fn produce_with_acks_one(
        &mut self,
        broker: SocketAddr,
        tp: &TopicPartition,
    ) -> Result<i64, Failure> {
        let (_, topic_id) = self.leader(tp).await?;
        let connection = self.connect(broker).await?;
        self.produce_to(&connection, tp, topic_id, 1).await
    }

    async fn produce_to(
        &mut self,
        broker: &Connection,
        tp: &TopicPartition,
        topic_id: Uuid,
        acks: i16,
    ) -> Result<i64, Failure> {
        let content = Content { client: 0, stream: 0, counter: self.next_number() };
        // Compacted topics need a key.
        let batch = encode_keyed(&BatchSpec { count: RECORDS, ..BatchSpec::single(content) });
        let batches = vec![(tp.partition, batch)];
        let request =
            |version| produce_request(version, acks, BROKER_TIMEOUT_MS, (&tp.topic, topic_id), batches);
        let response = self.call(broker, request, |response| ProduceResult::all(response)[0].error).await?;
        let base_offset = ProduceResult::all(&response)[0].base_offset;
        self.last_offset = Some(base_offset + i64::from(RECORDS) - 1);
        Ok(base_offset)
    }

    pub async fn produce_and_fetch(&mut self, tp: &TopicPartition) -> Result<(), Failure> {
        let offset = self.produce(tp).await?;
        self.fetch(tp, offset).await
    }

    /// Fetches the batch at this offset.
    pub async fn fetch(&mut self, tp: &TopicPartition, offset: i64) -> Result<(), Failure> {
        self.fetch_with_isolation(tp, offset, 0).await
    }

    /// Fetches the batch at this offset, once it is below the last stable offset.
    pub async fn fetch_committed(&mut self, tp: &TopicPartition, offset: i64) -> Result<(), Failure> {
        self.fetch_with_isolation(tp, offset, 1).await
    }

    async fn fetch_with_isolation(
        &mut self,
        tp: &TopicPartition,
        offset: i64,
        isolation_level: i8,
    ) -> Result<(), Failure> {
        let (leader, topic_id) = self.leader(tp).await?;
        let from = FetchFrom { topic_id, offset, leader_epoch: -1 };
        let wanted = BTreeMap::from([((tp.topic.to_string(), tp.partition), from)]);
        let limits =
            FetchLimits { max_wait_ms: FETCH_WAIT_MS, min_bytes: 1, max_bytes: 1, partition_max_bytes: 1 };
        let request = |version| {
            Fetcher::without_sessions(version).request(&wanted, limits).with_isolation_level(isolation_level)
        };
        let response = self
            .call(&leader, request, |response| {
                let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
                partitions.next().map_or(response.error_code, |partition| partition.error_code)
            })
            .await?;

        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        if partitions.any(|partition| partition.records.as_ref().is_some_and(|bytes| !bytes.is_empty())) {
            Ok(())
        } else {
            Err(self.no_records::<FetchRequest>(&leader))
        }
    }

    /// Deletes the records before the last one that this client has produced.
    pub async fn delete_records(&mut self, tp: &TopicPartition) -> Result<(), Failure> {
        let Some(before) = self.last_offset else { return Ok(()) };
        let (leader, _) = self.leader(tp).await?;
        let request = requests::delete_records(tp, before).with_timeout_ms(BROKER_TIMEOUT_MS);
        self.call(&leader, |_| request, |response| response.topics[0].partitions[0].error_code).await?;
        Ok(())
    }

    /// Creates the topic, unless an earlier attempt has.
    pub async fn create(&mut self, topic: CreatableTopic) -> Result<(), Failure> {
        let broker = self.connect(self.requested_address()).await?;
        let request = requests::create(topic).with_timeout_ms(self.change_timeout_ms);
        match self.call(&broker, |_| request, |response| response.topics[0].error_code).await {
            Err(failure) if failure.error_code() != Some(TOPIC_ALREADY_EXISTS) => Err(failure),
            _ => Ok(()),
        }
    }

    /// Creates a topic, produces to it, and deletes it. After a failure, the next round has the same topic.
    pub async fn use_new_topic(&mut self, replication_factor: i16) -> Result<(), Failure> {
        let name: Arc<str> = format!("liveness-new{}", self.topics_deleted).into();
        // The controller may place all replicas but one on faulty nodes.
        let min_isr = common::config("min.insync.replicas", Some("1"));
        let topic = requests::topic(&name, 1).with_replication_factor(replication_factor);
        self.create(topic.with_configs(min_isr)).await?;
        self.produce(&TopicPartition::new(&name, 0)).await?;

        // A deletion that times out may still take effect, so the name is not used again.
        self.topics_deleted += 1;
        let broker = self.connect(self.requested_address()).await?;
        let timeout_ms = self.change_timeout_ms;
        let request = |version| requests::delete(version, &[&name]).with_timeout_ms(timeout_ms);
        self.call(&broker, request, |response| response.responses[0].error_code).await?;
        Ok(())
    }
}
