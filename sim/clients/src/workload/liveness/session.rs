//! The requests of a liveness client to leaders and the controller. Each is tried once, so that its caller sees every failure.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{ApiKey, ProduceRequest, ProduceResponse};
use kafka_protocol::protocol::{Request, StrBytes};
use norn_env::clock::{self, Instant};
use norn_env::seeded::Stream;
use norn_env::sync::Mutex;
use uuid::Uuid;

use super::failure::{Cause, Failure, SentRequest};
use super::{Settings, new_topic};
use crate::check::{Content, Span, TopicPartition};
use crate::client::{
    ACKS_ALL, ANY_VERSION, BatchSpec, CallError, Cluster, Connection, ErrorCodes, FetchLimits,
    NO_AUTO_CREATE, Pending, ProduceResult, encode_keyed, produce_request,
};
use crate::workload::errors::TOPIC_ALREADY_EXISTS;
use crate::workload::requests;

/// The time until a producer's next batch is ready. It is sent only if the first one has no response by then.
const BATCH_INTERVAL: Duration = Duration::from_millis(200);
/// How long a fetch may wait for records.
pub(super) const FETCH_WAIT_MS: i32 = 500;
/// The number of records per batch. DeleteRecords keeps the last one.
const RECORDS: u32 = 2;

/// One client's connections, and what it remembers between rounds.
pub(super) struct Session {
    pub cluster: Cluster,
    settings: Settings,
    /// The request that the client waits for, or has last waited for.
    pub awaited: Arc<Mutex<Option<SentRequest>>>,
    /// The position among the bootstrap addresses of the broker that answers lookups.
    requested: usize,
    known_topics: BTreeSet<Arc<str>>,
    pub coordinator: Option<Arc<Connection>>,
    pub member_id: StrBytes,
    /// A counter that makes records, subscriptions and transactions unique.
    counter: u64,
    topics_deleted: u64,
    /// The offset of the last acknowledged record.
    last_offset: Option<i64>,
}

impl Session {
    pub fn new(bootstrap: Vec<SocketAddr>, settings: Settings, rng: Stream) -> Self {
        let requested = rng.below(bootstrap.len() as u64) as usize;
        Self {
            cluster: Cluster::unrecorded(
                "liveness",
                &bootstrap,
                settings.request_timeout.as_millis() as u64,
                rng,
            ),
            settings,
            awaited: Arc::default(),
            requested,
            known_topics: BTreeSet::new(),
            coordinator: None,
            member_id: StrBytes::default(),
            counter: 0,
            topics_deleted: 0,
            last_offset: None,
        }
    }

    /// Forgets all connections, leaders and coordinators, and turns to the next broker.
    pub fn start_over(&mut self) {
        self.cluster.hang_up();
        self.coordinator = None;
        self.forget_leaders();
    }

    /// Makes the client ask the next broker for the leaders.
    pub fn forget_leaders(&mut self) {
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

    /// The timeout in CreateTopics and DeleteTopics. It is derived from the request timeout, which allows for a slow controller.
    fn change_timeout_ms(&self) -> i32 {
        self.settings.request_timeout.as_millis() as i32 * 9 / 10
    }

    /// Notes that the client begins to wait for a step other than [`Self::call`].
    fn begin(&self, name: &str, address: Option<SocketAddr>) {
        *self.awaited.lock() = Some(SentRequest { name: name.to_owned(), address, sent: clock::now() });
    }

    fn await_response<R: Request>(&self, connection: &Connection, sent: Instant) {
        let name = ApiKey::try_from(R::KEY).map_or(String::new(), |api| format!("{api:?}"));
        let address = self.cluster.bootstrap().get(connection.broker()).copied();
        *self.awaited.lock() = Some(SentRequest { name, address, sent });
    }

    /// The failure of the request that the client has last waited for.
    pub fn failure(&self, cause: Cause) -> Failure {
        let request = self.awaited.lock().clone().expect("a failure follows a request");
        Failure { request, cause }
    }

    fn no_response(&self, error: CallError) -> Failure {
        self.failure(Cause::NoResponse(error))
    }

    pub fn check(&self, error: i16) -> Result<(), Failure> {
        if error == 0 { Ok(()) } else { Err(self.failure(Cause::ErrorCode(error))) }
    }

    async fn connect(&mut self, address: SocketAddr) -> Result<Arc<Connection>, Failure> {
        self.begin("connecting", Some(address));
        self.cluster.connect(address).await.map_err(|error| self.no_response(error))
    }

    /// The connection to the broker that answers lookups.
    pub async fn any_broker(&mut self) -> Result<Arc<Connection>, Failure> {
        self.connect(self.requested_address()).await
    }

    /// Sends a request in the newest version. The response may have errors.
    pub async fn send<R: Request + 'static>(
        &mut self,
        connection: &Connection,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, Failure> {
        self.await_response::<R>(connection, clock::now());
        let answered = self.cluster.call(connection, ANY_VERSION, build).await;
        let (response, _) = answered.map_err(|error| self.no_response(error))?;
        Ok(response)
    }

    /// Like [`Self::send`], but fails with the first error in the response.
    pub async fn call<R: Request<Response: ErrorCodes> + 'static>(
        &mut self,
        connection: &Connection,
        build: impl FnOnce(i16) -> R,
    ) -> Result<R::Response, Failure> {
        let response = self.send(connection, build).await?;
        assert!(!response.error_codes().is_empty(), "a response has a result for each item of its request");
        self.check(response.first_error())?;
        Ok(response)
    }

    /// The connection to the partition's leader, and the topic's id.
    pub async fn leader(&mut self, tp: &TopicPartition) -> Result<(Arc<Connection>, Uuid), Failure> {
        let requested = self.requested_address();
        self.begin("the lookup of the leader", Some(requested));
        if self.cluster.topic(&tp.topic).is_none() {
            self.known_topics.insert(tp.topic.clone());
            let refreshed = match self.cluster.connect(requested).await {
                Ok(connection) => self.cluster.refresh_from(&connection, &tp.topic, NO_AUTO_CREATE).await,
                Err(error) => Err(error),
            };
            self.check(refreshed.map_err(|error| self.no_response(error))?)?;
        }

        let Some(leader) = self.cluster.leader_of(&tp.topic, tp.partition) else {
            return Err(self.failure(Cause::NoLeader));
        };
        let topic_id = self.cluster.topic(&tp.topic).map(|topic| topic.id).unwrap_or_default();
        self.begin(&format!("connecting to the leader broker-{leader}"), None);
        let connected = self.cluster.broker(leader).await;
        let connection = connected.map_err(|error| self.failure(Cause::UnreachableLeader(error)))?;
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
        self.begin("the lookup of the coordinator", Some(requested));
        let address = match self.cluster.find_coordinator(key_type, key, ANY_VERSION).await {
            Ok(Some(address)) => address,
            Ok(None) => return Err(self.no_response(CallError::Lost)),
            Err(error) => return Err(self.failure(Cause::ErrorCode(error))),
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

    /// Sends a batch, and further ones while it has no response. Like an idempotent producer, the client then waits for all
    /// responses before it reacts to an error. Returns the base offset of the last batch.
    async fn produce_to(
        &mut self,
        broker: &Connection,
        tp: &TopicPartition,
        topic_id: Uuid,
        acks: i16,
    ) -> Result<i64, Failure> {
        self.await_response::<ProduceRequest>(broker, clock::now());
        let first = self.send_batch(broker, tp, topic_id, acks).await?;
        let mut first = pin!(first.response(self.cluster.deadline()));
        let mut later = vec![];
        let answered = loop {
            if later.len() + 1 == self.settings.in_flight_max {
                break first.await;
            }
            match clock::wait_until(clock::now() + BATCH_INTERVAL, &mut first).await {
                Ok(answered) => break answered,
                Err(_) => later.push((clock::now(), self.send_batch(broker, tp, topic_id, acks).await?)),
            }
        };

        let mut result = self.base_offset(answered);
        for (sent, pending) in later {
            self.await_response::<ProduceRequest>(broker, sent);
            let answered = pending.response(sent + self.settings.request_timeout).await;
            result = result.and(self.base_offset(answered));
        }
        let base_offset = result?;
        self.last_offset = Some(base_offset + i64::from(RECORDS) - 1);
        Ok(base_offset)
    }

    async fn send_batch<'a>(
        &mut self,
        broker: &'a Connection,
        tp: &TopicPartition,
        topic_id: Uuid,
        acks: i16,
    ) -> Result<Pending<'a, ProduceRequest>, Failure> {
        let content = Content { client: 0, stream: 0, counter: self.next_number() };
        // Compacted topics need a key.
        let batch = encode_keyed(&BatchSpec { count: RECORDS, ..BatchSpec::single(content) });
        let batches = vec![(tp.partition, batch)];
        let version = self.cluster.version::<ProduceRequest>(broker, ANY_VERSION);
        let version = version.map_err(|error| self.no_response(error))?;
        let request =
            produce_request(version, acks, self.settings.broker_timeout_ms, (&tp.topic, topic_id), batches);
        broker.send_at(version, &request).await.map_err(|error| self.no_response(error))
    }

    fn base_offset(&self, answered: Result<(ProduceResponse, Span), CallError>) -> Result<i64, Failure> {
        let (response, _) = answered.map_err(|error| self.no_response(error))?;
        let result = ProduceResult::all(&response)[0];
        self.check(result.error)?;
        Ok(result.base_offset)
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
        self.fetch_with_isolation(tp, offset, requests::READ_COMMITTED).await
    }

    async fn fetch_with_isolation(
        &mut self,
        tp: &TopicPartition,
        offset: i64,
        isolation_level: i8,
    ) -> Result<(), Failure> {
        let (leader, topic_id) = self.leader(tp).await?;
        let limits =
            FetchLimits { max_wait_ms: FETCH_WAIT_MS, min_bytes: 1, max_bytes: 1, partition_max_bytes: 1 };
        let request = |version| {
            let request = requests::fetch(version, (&tp.topic, tp.partition), topic_id, offset, limits);
            request.with_isolation_level(isolation_level)
        };
        let response = self.call(&leader, request).await?;

        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        if partitions.any(|partition| partition.records.as_ref().is_some_and(|bytes| !bytes.is_empty())) {
            Ok(())
        } else {
            Err(self.failure(Cause::NoRecords))
        }
    }

    /// Deletes the records before the last one that this client has produced.
    pub async fn delete_records(&mut self, tp: &TopicPartition) -> Result<(), Failure> {
        let Some(before) = self.last_offset else { return Ok(()) };
        let (leader, _) = self.leader(tp).await?;
        let request = requests::delete_records(tp, before).with_timeout_ms(self.settings.broker_timeout_ms);
        self.call(&leader, |_| request).await?;
        Ok(())
    }

    /// Creates the topic, unless an earlier attempt has.
    pub async fn create(&mut self, topic: CreatableTopic) -> Result<(), Failure> {
        let broker = self.any_broker().await?;
        let request = requests::create(topic).with_timeout_ms(self.change_timeout_ms());
        match self.call(&broker, |_| request).await {
            Err(failure) if failure.error_code() != Some(TOPIC_ALREADY_EXISTS) => Err(failure),
            _ => Ok(()),
        }
    }

    /// Creates a topic, produces to it, and deletes it. After a failure, the next round has the same topic.
    pub async fn use_new_topic(&mut self, replication_factor: i16) -> Result<(), Failure> {
        let name: Arc<str> = format!("liveness-new{}", self.topics_deleted).into();
        // The controller may place all replicas but one on faulty nodes.
        self.create(new_topic(&name, 1, replication_factor, &[("min.insync.replicas", "1")])).await?;
        self.produce(&TopicPartition::new(&name, 0)).await?;

        // A deletion that times out may still take effect, so the name is not used again.
        self.topics_deleted += 1;
        let broker = self.any_broker().await?;
        let timeout_ms = self.change_timeout_ms();
        let request = |version| requests::delete(version, &[&name]).with_timeout_ms(timeout_ms);
        self.call(&broker, request).await?;
        Ok(())
    }
}
