//! A client's view of the cluster: connections by address, metadata, backoff.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{FindCoordinatorRequest, MetadataRequest, ProduceResponse};
use kafka_protocol::protocol::Request;
use norn_env::seeded::Stream as Rng;
use norn_env::sync::Mutex;
use norn_env::{clock, task};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::identity::Identity;
use super::misbehaving::{Habits, Misbehaviour};
use super::sasl::Login;
use super::{CallError, Connection, ErrorCodes, ProduceResult, Release, text, topic_name};
use crate::check::{History, Span};

/// The `floor` of a call that may use any version of its API.
pub(crate) const ANY_VERSION: i16 = 0;
/// Makes a refresh of the metadata create a missing topic.
pub(crate) const AUTO_CREATE: bool = true;
/// Keeps a refresh of the metadata from creating a missing topic.
pub(crate) const NO_AUTO_CREATE: bool = false;

/// The pause between attempts doubles from minimum to maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(1_000);

/// How a client chooses among the API versions that both sides support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VersionChoice {
    Newest,
    Oldest,
    /// A random version for each request.
    Any,
    /// The versions of a client from before Kafka 0.11 for records and commits, whatever the broker offers. Other APIs use their
    /// oldest version.
    Old(Release),
}

/// A client's behaviour.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientOptions {
    pub versions: VersionChoice,
    /// The request timeout.
    pub request_timeout_ms: u64,
}

/// A topic in the latest metadata.
#[derive(Clone, Debug)]
pub struct Topic {
    pub id: Uuid,
    /// The leader of each partition; -1 for none.
    pub leaders: BTreeMap<i32, i32>,
    /// Whether an error has named a new leader since the last retry.
    has_new_leader: bool,
}

/// One client's view of the cluster, owned by a single task.
pub struct Cluster {
    who: Identity,
    choice: VersionChoice,
    rng: Rng,
    bootstrap: Vec<SocketAddr>,
    brokers: BTreeMap<i32, SocketAddr>,
    connections: BTreeMap<SocketAddr, Arc<Connection>>,
    topics: BTreeMap<String, Topic>,
    /// The newest known leader epoch of each partition, by topic name and id. Old versions have no ids. The epoch detects stale
    /// metadata, since an isolated broker reports former leaders for a while.
    epochs: BTreeMap<(String, Uuid, i32), i32>,
    backoff: Duration,
}

impl Cluster {
    /// Creates a client that knows only the bootstrap addresses. `bootstrap` lists all brokers, in the order of their indexes.
    pub fn new(
        client: u32,
        name: &str,
        bootstrap: Vec<SocketAddr>,
        style: &ClientOptions,
        history: History,
        rng: Rng,
    ) -> Self {
        let request_timeout = Duration::from_millis(style.request_timeout_ms);
        Self {
            who: Identity {
                client,
                name: name.into(),
                history,
                request_timeout,
                expects_success: false,
                own_login: None,
                misbehaving: None,
            },
            choice: style.versions,
            rng,
            bootstrap,
            brokers: BTreeMap::new(),
            connections: BTreeMap::new(),
            topics: BTreeMap::new(),
            epochs: BTreeMap::new(),
            backoff: BACKOFF_MIN,
        }
    }

    /// Creates a client whose events stay out of the run's history. It uses the newest API versions.
    pub fn unrecorded(name: &str, bootstrap: &[SocketAddr], request_timeout_ms: u64, rng: Rng) -> Self {
        let options = ClientOptions { versions: VersionChoice::Newest, request_timeout_ms };
        Self::new(0, name, bootstrap.to_vec(), &options, History::new(), rng)
    }

    /// Creates another client in this process, with its own login and no connections yet. It uses random API versions.
    pub fn logged_in_as(&self, login: Login, history: History) -> Self {
        let request_timeout_ms = self.who.request_timeout.as_millis() as u64;
        let style = ClientOptions { versions: VersionChoice::Any, request_timeout_ms };
        let mut other =
            Self::new(self.client(), &login.user, self.bootstrap.clone(), &style, history, self.rng.clone());
        other.who.own_login = Some(login);
        other
    }

    /// Returns the bootstrap addresses of all brokers, by broker index.
    pub fn bootstrap(&self) -> &[SocketAddr] {
        &self.bootstrap
    }

    /// Makes later connections record every error, for a client whose requests should all succeed.
    pub fn expect_success(&mut self) {
        self.who.expects_success = true;
    }

    /// Makes later connections misbehave: they send duplicate requests and drop responses.
    pub(crate) fn take_habits(&mut self, habits: Habits, rng: Rng) {
        self.who.misbehaving = Some(Arc::new(Mutex::new(Misbehaviour::new(habits, rng))));
    }

    /// Permits duplicates that begin or end this producer's transactions in this epoch.
    pub(crate) fn expose(&self, producer_id: i64, epoch: i16) {
        if let Some(misbehaving) = &self.who.misbehaving {
            misbehaving.lock().expose(producer_id, epoch);
        }
    }

    /// The client's number.
    pub fn client(&self) -> u32 {
        self.who.client
    }

    /// The history for the client's events.
    pub fn history(&self) -> &History {
        &self.who.history
    }

    /// The client's random number generator.
    pub fn rng(&self) -> &Rng {
        &self.rng
    }

    /// The deadline of a request sent now.
    pub fn deadline(&self) -> clock::Instant {
        clock::now() + self.who.request_timeout
    }

    /// Waits before the next attempt. The backoff grows until an attempt succeeds.
    pub async fn pause(&mut self) {
        let most = self.backoff.as_micros() as u64;
        let jittered = Duration::from_micros(self.rng.range(most / 2..most + 1));
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        task::idle(|| "backoff".to_owned(), clock::sleep(jittered)).await;
    }

    /// Resets the backoff after a success.
    pub fn worked(&mut self) {
        self.backoff = BACKOFF_MIN;
    }

    /// The release that the client was written for, if it is an old one.
    pub fn release(&self) -> Option<Release> {
        match self.choice {
            VersionChoice::Old(release) => Some(release),
            _ => None,
        }
    }

    /// Selects a version of an API for a connection.
    pub fn version<R: Request>(&self, connection: &Connection, floor: i16) -> Result<i16, CallError> {
        let (min, max) = connection.versions::<R>(floor).ok_or(CallError::Unsupported)?;
        Ok(match self.choice {
            VersionChoice::Newest => max,
            VersionChoice::Oldest => min,
            VersionChoice::Old(release) => release.version(R::KEY).filter(|old| *old >= floor).unwrap_or(min),
            VersionChoice::Any => min + self.rng.below((max - min + 1) as u64) as i16,
        })
    }

    /// Sends a request and waits for the response. `build` receives the version, which is at least `floor`.
    pub async fn call<R: Request + 'static>(
        &mut self,
        connection: &Connection,
        floor: i16,
        build: impl FnOnce(i16) -> R,
    ) -> Result<(R::Response, Span), CallError> {
        let version = self.version::<R>(connection, floor)?;
        self.call_at(connection, version, &build(version)).await
    }

    /// Sends a request in this version, and waits for the response.
    pub async fn call_at<R: Request + 'static>(
        &self,
        connection: &Connection,
        version: i16,
        request: &R,
    ) -> Result<(R::Response, Span), CallError> {
        let pending = connection.send_at(version, request).await?;
        pending.response(self.deadline()).await
    }

    /// Calls with a request about one item, and returns that item's error code. `None` without a response.
    pub async fn error_of<R: Request<Response: ErrorCodes> + 'static>(
        &mut self,
        connection: &Connection,
        floor: i16,
        build: impl FnOnce(i16) -> R,
    ) -> Option<i16> {
        let (response, _) = self.call(connection, floor, build).await.ok()?;
        response.error_codes().first().copied()
    }

    /// A connection to any broker. Retries until one succeeds.
    pub async fn any(&mut self) -> Arc<Connection> {
        loop {
            let open = self.connections.values().find(|connection| connection.is_open());
            if let Some(connection) = open {
                return connection.clone();
            }
            let known: Vec<_> = self.bootstrap.iter().chain(self.brokers.values()).copied().collect();
            let addr = known[self.rng.below(known.len() as u64) as usize];
            match self.connect(addr).await {
                Ok(connection) => return connection,
                Err(_) => self.pause().await,
            }
        }
    }

    /// Returns a connection to a randomly chosen broker.
    pub async fn random(&mut self) -> Result<Arc<Connection>, CallError> {
        self.connect(*self.rng.pick(&self.bootstrap)).await
    }

    /// The connection to an address. Connects if there is none.
    pub async fn connect(&mut self, addr: SocketAddr) -> Result<Arc<Connection>, CallError> {
        if let Some(open) = self.connections.get(&addr).filter(|connection| connection.is_open()) {
            return Ok(open.clone());
        }

        let version = match self.choice {
            VersionChoice::Newest => 4,
            VersionChoice::Oldest | VersionChoice::Old(_) => 0,
            VersionChoice::Any => [0, 1, 2, 3, 4, 99][self.rng.below(6) as usize],
        };
        // A broker may have moved to another port.
        let on_host = || self.bootstrap.iter().position(|known| known.ip() == addr.ip());
        let broker =
            self.bootstrap.iter().position(|known| *known == addr).or_else(on_host).unwrap_or_default();
        let connection = Arc::new(Connection::open(addr, broker, &self.who, version).await?);
        self.connections.insert(addr, connection.clone());
        Ok(connection)
    }

    /// Removes the connection from the pool. Later requests to its broker use a new connection, and may overtake requests on this
    /// one.
    pub fn detach(&mut self, connection: &Arc<Connection>) {
        self.connections.retain(|_, known| !Arc::ptr_eq(known, connection));
    }

    /// Closes all connections.
    pub fn hang_up(&mut self) {
        for connection in self.connections.values() {
            connection.close();
        }
        self.connections.clear();
    }

    /// Requests the metadata of one topic from any broker. Returns the topic's error code.
    pub async fn refresh(&mut self, topic: &str, create: bool) -> Result<i16, CallError> {
        let connection = self.any().await;
        self.refresh_from(&connection, topic, create).await
    }

    /// Requests the metadata of one topic from this broker. Returns the topic's error code.
    pub async fn refresh_from(
        &mut self,
        connection: &Connection,
        topic: &str,
        create: bool,
    ) -> Result<i16, CallError> {
        let name = topic_name(topic);
        let request = |version: i16| {
            let of_topic = MetadataRequestTopic::default().with_name(Some(name.clone()));
            let request = MetadataRequest::default().with_topics(Some(vec![of_topic]));
            // Older versions always create the topic.
            request.with_allow_auto_topic_creation(create || version < 4)
        };

        // Below version 4 the request creates the topic, below 7 partitions have no leader epochs, and below 10 topics no ids.
        let needs_ids = self.bootstrap.len() > 1 && !self.epochs.is_empty();
        let floor = if needs_ids {
            10
        } else if create {
            0
        } else {
            4
        };
        let (response, _) = self.call(connection, floor, request).await?;
        for broker in &response.brokers {
            self.brokers.extend(address(&broker.host, broker.port).map(|addr| (broker.node_id.0, addr)));
        }

        let Some(found) = response.topics.into_iter().find(|found| found.name.as_ref() == Some(&name)) else {
            return Ok(3);
        };
        if found.error_code == 0 {
            let mut leaders = BTreeMap::new();
            for part in &found.partitions {
                let newest =
                    self.epochs.entry((topic.to_owned(), found.topic_id, part.partition_index)).or_insert(-1);
                let is_stale = part.leader_epoch < *newest;
                *newest = part.leader_epoch.max(*newest);
                leaders.insert(part.partition_index, if is_stale { -1 } else { part.leader_id.0 });
            }
            let old = self.topics.get(topic).map_or(Uuid::nil(), |old| old.id);
            let id = if found.topic_id.is_nil() { old } else { found.topic_id };
            self.topics.insert(topic.to_owned(), Topic { id, leaders, has_new_leader: false });
            self.worked();
        }
        Ok(found.error_code)
    }

    /// Returns the per-partition results of a Produce response for one topic. Updates the metadata with any new leaders that its
    /// errors report (KIP-951) under the topic's id. Before version 13, a stale broker may mean a deleted topic of the same name,
    /// whose higher epoch would make all later metadata look stale.
    pub fn take_responses(&mut self, topic: &str, response: &ProduceResponse) -> Vec<ProduceResult> {
        for node in &response.node_endpoints {
            self.brokers.extend(address(&node.host, node.port).map(|addr| (node.node_id.0, addr)));
        }
        if let Some(known) = self.topics.get_mut(topic) {
            let id = known.id;
            let same_topic = response.responses.iter().filter(|topic| topic.topic_id == id);
            for part in same_topic.flat_map(|topic| &topic.partition_responses) {
                let newest = self.epochs.entry((topic.to_owned(), id, part.index)).or_insert(-1);
                if part.current_leader.leader_epoch > *newest {
                    *newest = part.current_leader.leader_epoch;
                    known.leaders.insert(part.index, part.current_leader.leader_id.0);
                    known.has_new_leader = true;
                }
            }
        }
        ProduceResult::all(response)
    }

    /// Discards the metadata of a topic before a retry, unless an error has named a new leader.
    pub fn prepare_retry(&mut self, topic: &str) {
        if !self.topics.get_mut(topic).is_some_and(|known| std::mem::take(&mut known.has_new_leader)) {
            self.forget(topic);
        }
    }

    /// The latest metadata of a topic.
    pub fn topic(&self, topic: &str) -> Option<&Topic> {
        self.topics.get(topic)
    }

    /// Discards the metadata of a topic after a change.
    pub fn forget(&mut self, topic: &str) {
        self.topics.remove(topic);
    }

    /// The broker that leads a partition according to the latest metadata.
    pub fn leader_of(&self, topic: &str, partition: i32) -> Option<i32> {
        self.topics.get(topic)?.leaders.get(&partition).copied().filter(|leader| *leader >= 0)
    }

    /// The newest leader epoch of a partition that a broker has named; -1 if none has.
    pub fn leader_epoch(&self, topic: &str, partition: i32) -> i32 {
        let id = self.topics.get(topic).map(|topic| topic.id).unwrap_or_default();
        self.epochs.get(&(topic.to_owned(), id, partition)).copied().unwrap_or(-1)
    }

    /// The brokers of the last metadata.
    pub fn nodes(&self) -> Vec<i32> {
        self.brokers.keys().copied().collect()
    }

    /// The connection to a broker. Connects if there is none.
    pub async fn broker(&mut self, node: i32) -> Result<Arc<Connection>, CallError> {
        let addr = self.brokers.get(&node).copied().ok_or(CallError::Lost)?;
        self.connect(addr).await
    }

    /// The connection to a partition's leader, and the topic's id. Retries until it is known.
    pub async fn leader(&mut self, topic: &str, partition: i32) -> (Arc<Connection>, Uuid) {
        loop {
            if let Some((id, addr)) = self.known_leader(topic, partition) {
                if let Ok(connection) = self.connect(addr).await {
                    return (connection, id);
                }
                // Another broker may lead by now.
                let _ = self.refresh(topic, AUTO_CREATE).await;
            } else if let Ok(0) = self.refresh(topic, AUTO_CREATE).await
                && self.known_leader(topic, partition).is_some()
            {
                continue;
            }
            self.pause().await;
        }
    }

    fn known_leader(&self, topic: &str, partition: i32) -> Option<(Uuid, SocketAddr)> {
        let topic = self.topics.get(topic)?;
        let leader = topic.leaders.get(&partition)?;
        let addr = self.brokers.get(leader)?;
        Some((topic.id, *addr))
    }

    /// The connection to a group's coordinator. Retries until it is known.
    pub async fn coordinator(&mut self, group: &str) -> Arc<Connection> {
        loop {
            if let Ok(Some(addr)) = self.find_coordinator(0, group, 0).await
                && let Ok(connection) = self.connect(addr).await
            {
                self.worked();
                return connection;
            }
            self.pause().await;
        }
    }

    /// Asks any broker for the coordinator of a group (type 0) or of a transactional id (type 1), in a version of at least
    /// `floor`. Fails with Kafka's error code. Returns `None` if there is no response or no valid address.
    pub(crate) async fn find_coordinator(
        &mut self,
        key_type: i8,
        key: &str,
        floor: i16,
    ) -> Result<Option<SocketAddr>, i16> {
        let connection = self.any().await;
        let key = text(key);
        let request = FindCoordinatorRequest::default().with_key_type(key_type);
        let request = |version: i16| match version {
            ..=3 => request.with_key(key),
            _ => request.with_coordinator_keys(vec![key]),
        };
        let Ok((response, _)) = self.call(&connection, floor, request).await else { return Ok(None) };
        match response.coordinators.first() {
            Some(found) if found.error_code != 0 => Err(found.error_code),
            Some(found) => Ok(address(&found.host, found.port)),
            None if response.error_code != 0 => Err(response.error_code),
            None => Ok(address(&response.host, response.port)),
        }
    }
}

fn address(host: &str, port: i32) -> Option<SocketAddr> {
    let ip = host.parse().ok()?;
    let port = u16::try_from(port).ok()?;
    Some(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};

    use super::*;

    #[test]
    fn only_a_response_with_the_topics_id_raises_the_leader_epoch() {
        let id = Uuid::from_u128(1);
        let mut cluster = Cluster::unrecorded("test", &[], 1_000, Rng::detached(0, "test"));
        cluster.topics.insert("t".to_owned(), Topic { id, leaders: BTreeMap::new(), has_new_leader: false });
        let mut partition = PartitionProduceResponse::default();
        partition.current_leader.leader_epoch = 2;
        let topic = TopicProduceResponse::default().with_partition_responses(vec![partition]);

        for (topic_id, expected) in [(Uuid::nil(), -1), (id, 2)] {
            let topics = vec![topic.clone().with_topic_id(topic_id)];
            cluster.take_responses("t", &ProduceResponse::default().with_responses(topics));
            assert_eq!(cluster.leader_epoch("t", 0), expected);
        }
    }
}
