//! Fetch (key 1): long polls with `min_bytes`, `max_bytes` and `max_wait_ms`, and fetch sessions
//! (KIP-227). A long poll waits until a partition publishes a change; it never polls in a loop.

mod access;
mod collect;
mod gaps;
mod hanging;
mod invariants;
mod isolation;
mod legacy;
mod lost_wakeups;
mod racks;
mod read;
pub(super) mod sessions;
mod subscription;
mod tiered;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::OptionFuture;
use kafka_protocol::messages::{
    FetchRequest,
    fetch_request::{FetchPartition, FetchTopic},
};
use norn_config::Config;
use norn_core::metadata::Endpoint;
use norn_env::{
    clock::{self, Duration, Instant},
    disk::File,
    select, stall,
    sync::Mutex,
    task::{self, Shutdown},
};
use norn_node::{budgets::Budgets, effective_config::EffectiveConfig};
use norn_partition::partition::{PartitionTable, ReadySet};
use norn_protocol::{
    ErrorCode,
    batch::message_set::Format,
    fetch::{FetchResponse, FetchedTopic, NodeEndpoint},
    types::{LeaderEpoch, NodeId, Offset, TopicId},
};
use tokio::sync::watch;

use self::{
    collect::{Collector, reported_state},
    legacy::Converter,
    racks::{Rack, reads_followers},
    read::record_bytes,
    sessions::{FetchSession, FetchSessions, Shared},
    subscription::{PartitionKey, PartitionRequest, Subscriptions},
};
use super::{
    Access, Call, Client, READ_COMMITTED, Replicas, Responder, Yielder,
    common::partitions::{new_leader::client_endpoint, sessions::Lease},
};
use crate::server::{Reply, Response};

/// KIP-227: the epoch of a request that opens a session, and of one without a session.
const INITIAL_EPOCH: i32 = 0;
const FINAL_EPOCH: i32 = -1;

/// Clients before this version do not know KAFKA_STORAGE_ERROR, and would not retry.
const STORAGE_ERROR_SINCE: i16 = 6;

/// Some clients before this version, such as kafka-go's reader, mistake transaction markers for records.
const HIDES_MARKERS_SINCE: i16 = 11;

/// From this version on, requests name topics by id.
const TOPIC_IDS_SINCE: i16 = 13;

/// The maximum number of partitions in one session. A client with more gets sessionless responses.
const SESSION_PARTITIONS_MAX: usize = 100_000;

pub(super) async fn handle(
    call: Call,
    request: FetchRequest,
    replicas: &Arc<Replicas>,
    sessions: &Arc<FetchSessions>,
    config: &Config,
    effective_config: &EffectiveConfig,
    budgets: &Budgets,
) -> Reply {
    let responder = call.responder();
    let requested_min = request.min_bytes.max(0) as u64;
    let requested_max = request.max_bytes.max(0) as u64;
    let max_bytes = requested_max.min(config.network.fetch_max_bytes as u64);
    let limits = Limits {
        deadline: call.deadline_of_poll(request.max_wait_ms),
        min_bytes: requested_min.min(max_bytes),
        max_bytes,
        batch_of_each: false,
        tiered_wait: effective_config.remote_fetch_wait(&replicas.controller.image()).unwrap_or(TIERED_WAIT),
    };
    let converter = Converter::for_version(call.version, budgets);
    let rack = Rack::from_request(&request, &call.client.listener, config);
    let replicas = replicas.clone();
    let client = call.client.clone();
    let access = call.access.clone();
    let quota = call.quota.clone();
    let sessions = sessions.clone();

    // Lease the session here and not on arrival. A connection builds its responses in order, so its own requests never recall the
    // session from each other.
    Reply::Pending(Box::pin(async move {
        let limits = match quota {
            None => limits,
            Some(account) => match Box::pin(account.fetch_share()).await {
                Some(bytes) => limits.within_quota(bytes),
                None => return encode(responder, FetchResponse::default()),
            },
        };
        match active_session(&replicas, &sessions, responder.version, &client, &request).await {
            Ok(active) => {
                let active = ActiveSession { rack, access, ..active };
                if cfg!(debug_assertions) {
                    invariants::check_sessions(&sessions, &client, &request, &active);
                    invariants::check_request(&active.session.lock().subscriptions, &request);
                }
                let collector = match converter {
                    None => long_poll(&replicas, &active, limits).await,
                    // Boxed, so that the futures of all other requests stay small.
                    Some(converter) => Box::pin(converter.fetch(&replicas, &active, limits)).await,
                };
                respond(&replicas, responder, &client.listener, &active, collector)
            }
            Err(error) => encode(responder, FetchResponse { error: Some(error), ..FetchResponse::default() }),
        }
    }))
}

/// The time limit for all disk reads of one Fetch, in addition to its `max_wait_ms`. It is shorter than the client's request
/// timeout, so that the client still gets the records on disks that work.
const READS_TIMEOUT: Duration = Duration::from_secs(20);

/// The default of `remote.fetch.max.wait.ms`.
const TIERED_WAIT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
struct Limits {
    deadline: Instant,
    min_bytes: u64,
    max_bytes: u64,
    /// Whether every partition may return one batch that exceeds its limit, not only the first partition with records.
    batch_of_each: bool,
    /// How long a Fetch without records waits for tiered ones, even beyond the deadline.
    tiered_wait: Duration,
}

impl Limits {
    /// The limits of a Fetch that may have waited for its quota, and should read at most `bytes`. Its first batch may have any size.
    fn within_quota(self, bytes: u64) -> Limits {
        let deadline = self.deadline.max(clock::now());
        Limits {
            deadline,
            min_bytes: self.min_bytes.min(bytes),
            max_bytes: self.max_bytes.min(bytes),
            ..self
        }
    }
}

/// The session that a request reads. A request without one gets a temporary session with its own partitions.
struct ActiveSession {
    session: Shared,
    /// `None` for a temporary session.
    lease: Option<Lease<Shared>>,
    /// The session id in the response; 0 without a session.
    id: i32,
    /// Whether the response contains only changes.
    incremental: bool,
    /// The consumer's rack, if the consumer may be sent to another replica.
    rack: Option<Rack>,
    access: Access,
    client: Arc<Client>,
}

async fn active_session(
    replicas: &Replicas,
    table: &Arc<FetchSessions>,
    version: i16,
    client: &Arc<Client>,
    request: &FetchRequest,
) -> Result<ActiveSession, ErrorCode> {
    let by_id = version >= TOPIC_IDS_SINCE;
    // A request before version 7 has no epoch, and decodes with the final one.
    if !matches!(request.session_epoch, INITIAL_EPOCH | FINAL_EPOCH) {
        let lease = table.take(client, request.session_id).await.ok_or(ErrorCode::FetchSessionIdNotFound)?;
        return update_session(replicas, table, version, client, lease, request).await;
    }

    let mut yielder = Yielder::default();
    if request.session_id != 0 {
        table.close(client, request.session_id);
    }

    let mut subscriptions = Subscriptions::new(replicas.table());
    for (key, partition) in requested_partitions(request, version) {
        yielder.tick().await;
        subscriptions.set(key, partition);
    }

    let opens_session = request.session_epoch == INITIAL_EPOCH
        && !request.topics.is_empty()
        && subscriptions.len() <= SESSION_PARTITIONS_MAX;
    let session = Arc::new(Mutex::new(FetchSession::new(subscriptions, by_id)));
    let lease = opens_session.then(|| sessions::open(table, client, &session)).flatten();
    let id = session.lock().id;
    Ok(ActiveSession {
        session,
        lease,
        id,
        incremental: false,
        rack: None,
        access: Access::default(),
        client: client.clone(),
    })
}

/// Applies an incremental request to its session.
async fn update_session(
    replicas: &Replicas,
    table: &FetchSessions,
    version: i16,
    client: &Arc<Client>,
    lease: Lease<Shared>,
    request: &FetchRequest,
) -> Result<ActiveSession, ErrorCode> {
    let id = request.session_id;
    let by_id = version >= TOPIC_IDS_SINCE;
    let session = Shared::clone(&lease);
    let changed_slots = {
        let mut locked = session.lock();
        locked.advance_epoch(request.session_epoch)?;
        if locked.by_id != by_id {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        locked.subscriptions.set_isolation(request.isolation_level == READ_COMMITTED);
        locked.subscriptions.update_table(replicas.table())
    };
    let mut yielder = Yielder::default();
    for slot in changed_slots {
        yielder.tick().await;
        session.lock().subscriptions.resolve(slot);
    }
    for topic in &request.forgotten_topics_data {
        let name: Option<Arc<str>> = if by_id { None } else { Some(Arc::from(topic.topic.as_str())) };
        for index in &topic.partitions {
            yielder.tick().await;
            let key = PartitionKey { name: name.clone(), id: TopicId(topic.topic_id), index: *index };
            session.lock().subscriptions.remove(&key);
        }
    }
    for (key, partition) in requested_partitions(request, version) {
        yielder.tick().await;
        session.lock().subscriptions.set(key, partition);
    }
    let is_too_large = session.lock().subscriptions.len() > SESSION_PARTITIONS_MAX;
    if is_too_large || !sessions::reserve(table, &session) {
        // The client then sends all its partitions again, and gets a response without a session.
        lease.close();
        return Err(ErrorCode::FetchSessionIdNotFound);
    }
    Ok(ActiveSession {
        session,
        lease: Some(lease),
        id,
        incremental: true,
        rack: None,
        access: Access::default(),
        client: client.clone(),
    })
}

fn requested_partitions(request: &FetchRequest, version: i16) -> Vec<(PartitionKey, PartitionRequest)> {
    let by_id = version >= TOPIC_IDS_SINCE;
    let reads_followers = reads_followers(version, request);
    let reads_committed = request.isolation_level == READ_COMMITTED;
    let of_topic = |topic: &FetchTopic| {
        let name = if by_id { None } else { Some(Arc::from(topic.topic.as_str())) };
        let id = TopicId(topic.topic_id);
        let of_partition = move |p: &FetchPartition| {
            let request = PartitionRequest {
                offset: Offset(p.fetch_offset),
                max_bytes: p.partition_max_bytes.max(0) as u64,
                leader_epoch: LeaderEpoch(p.current_leader_epoch),
                reads_followers,
                reads_committed,
                reads_batches: Format::of_fetch(version).is_none(),
                hides_markers: version >= HIDES_MARKERS_SINCE,
            };
            (PartitionKey { name: name.clone(), id, index: p.partition }, request)
        };
        topic.partitions.iter().map(of_partition).collect::<Vec<_>>()
    };
    request.topics.iter().flat_map(of_topic).collect()
}

/// Reads until the response has enough data or the deadline passes.
async fn long_poll(replicas: &Replicas, active: &ActiveSession, limits: Limits) -> Collector {
    active.session.lock().subscriptions.begin_response();
    let ready = active.session.lock().subscriptions.ready();
    // The cloned receiver also reports tables published since the partitions were looked up.
    let table = replicas.tables.clone();
    let stopping = replicas.stopping.clone();
    let recalled = active.lease.as_ref().map(Lease::recalled);
    let mut wakeup = Wakeup { ready, table, stopping, recalled };
    let began = clock::now();
    let mut collector = Collector::default();
    let mut tiered_until = None;
    let mut has_waited_with_records = false;
    collector.loads.ready = Some(wakeup.ready.clone());

    let mut yielder = Yielder::default();
    loop {
        let rules = active.access.rules();
        active.session.lock().subscriptions.follow(rules.clone());
        let enough = collector.collect(replicas, active, limits).await;
        let deadline = if collector.awaits_tier() {
            limits.deadline.max(*tiered_until.get_or_insert_with(|| clock::now() + limits.tiered_wait))
        } else {
            limits.deadline
        };
        if enough || clock::now() >= deadline {
            break;
        }

        has_waited_with_records |= collector.bytes > collector.copied;
        let has_unresolved = active.session.lock().subscriptions.has_unresolved();
        let rules_changed = active.access.rules_changed(rules.as_ref());
        let is_woken = select! {
            // First, so that a partition that keeps changing cannot prolong the poll.
            () = active.client.memory_recalled(began) => break,
            is_woken = wakeup.wait(has_unresolved, rules_changed, deadline) => is_woken,
        };
        stall::inspect(|| {
            if !wakeup.is_interrupted() {
                lost_wakeups::report(&active.session.lock().subscriptions, &collector);
            }
        });
        if !is_woken {
            break;
        }

        let unresolved = active.session.lock().subscriptions.update_table_while_waiting(replicas.table());
        for slot in unresolved {
            yielder.tick().await;
            active.session.lock().subscriptions.resolve(slot);
        }
    }
    if has_waited_with_records {
        // Boxed, so that the futures of all other requests stay small.
        Box::pin(collector.verify_again(replicas, active, limits)).await;
    }
    collector
}

/// The events that wake a waiting Fetch.
struct Wakeup {
    ready: Arc<ReadySet>,
    table: watch::Receiver<Arc<PartitionTable>>,
    stopping: Shutdown,
    recalled: Option<Shutdown>,
}

impl Wakeup {
    /// Returns whether the broker is shutting down, or another request is waiting for the session.
    fn is_interrupted(&self) -> bool {
        self.stopping.is_signaled() || self.recalled.as_ref().is_some_and(Shutdown::is_signaled)
    }

    /// Waits for a change of a subscribed partition or of the ACLs and, if `or_table`, for a new partition table. Returns false at
    /// the deadline, when another request wants the session, and when the broker stops.
    async fn wait(
        &mut self,
        or_table: bool,
        rules_changed: impl Future<Output = ()>,
        deadline: Instant,
    ) -> bool {
        let ready = &self.ready;
        let table = &mut self.table;
        let changed = async {
            select! {
                _ = ready.changed() => {}
                () = rules_changed => {}
                // After an error there will be no new table.
                Ok(()) = table.changed(), if or_table => {}
            }
        };
        let changed = clock::wait_until(deadline, changed);
        select! {
            _ = self.stopping.signaled() => false,
            Some(()) = OptionFuture::from(self.recalled.as_mut().map(Shutdown::signaled)) => false,
            changed = task::idle(|| "records beyond the fetch offset".into(), changed) => changed.is_ok(),
        }
    }
}

fn respond(
    replicas: &Replicas,
    responder: Responder,
    listener: &str,
    active: &ActiveSession,
    collector: Collector,
) -> Response {
    let mut topics: Vec<FetchedTopic<File>> = vec![];
    let mut leaders = BTreeSet::new();
    let mut session = active.session.lock();
    for (slot, (key, mut read)) in collector.partitions {
        session.subscriptions.set_reported(slot, reported_state(&read));
        session.subscriptions.count_fetched(slot, record_bytes(&read));
        if let Some((node, _)) = read.current_leader {
            leaders.insert(node);
        }
        if read.error.is_some() {
            replicas.metrics.fetch_failed();
            session.subscriptions.count_failure(slot);
            if read.error == Some(ErrorCode::KafkaStorageError) && responder.version < STORAGE_ERROR_SINCE {
                read.error = Some(ErrorCode::NotLeaderOrFollower);
            }
        }

        let name = key.name.unwrap_or_else(|| Arc::from(""));
        match topics.last_mut().filter(|topic| topic.name == name && topic.id == key.id) {
            Some(topic) => topic.partitions.push(read),
            None => topics.push(FetchedTopic { name, id: key.id, partitions: vec![read] }),
        }
    }
    if cfg!(debug_assertions) {
        invariants::check_answered(&session.subscriptions);
    }
    drop(session);
    replicas.metrics.fetched(collector.bytes);

    // KIP-951: an error that names the new leader also contains its address.
    let endpoints = leaders.into_iter().filter_map(|node| endpoint(replicas, listener, node)).collect();
    encode(responder, FetchResponse { session_id: active.id, topics, endpoints, ..FetchResponse::default() })
        .with_record_bytes(collector.bytes)
        .yielding_to(collector.loads.holds_chunks.then(|| replicas.remote.shortage()))
}

fn endpoint(replicas: &Replicas, listener: &str, node: NodeId) -> Option<NodeEndpoint> {
    let (Endpoint { host, port }, rack) = client_endpoint(&replicas.controller, listener, node)?;
    Some(NodeEndpoint { node, host, port: port.into(), rack })
}

fn encode(responder: Responder, body: FetchResponse<File>) -> Response {
    match body.encode(responder.correlation, responder.version) {
        Ok(parts) => Response::parts(parts),
        Err(error) => Response::broken(error.to_string()),
    }
}
