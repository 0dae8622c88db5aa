//! The clients that work during a lasting fault. Each has one round of requests, which it sends on demand, and retries until it
//! succeeds.
//!
//! After any failure a client closes its connections and asks the next broker for metadata, which may be a faulty one. Only the
//! producers of `acks` retry in another way.
//!
//! # Not covered
//!
//! - These clients' records are in no history, so only the invariants would notice their loss.
//! - The phase checks two rounds of requests, and mostly ends before its deadline. Retention may not run in
//!   that time, and short outages that recur mostly pass.
//! - No mirror copies, no replica moves, and no node joins or restarts. Each group has one member.
//! - No lasting fault breaks only some of a node's peer links, slows a link, or makes only reads hang.
//! - These clients turn to another broker sooner than most real clients do.

mod acks;
mod coordinated;
mod failure;
pub mod node_down;
mod session;
pub mod stale_leader;
pub mod stale_responses;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use norn_env::clock::{self, Instant};
use norn_env::seeded::Stream;
use norn_env::sync::Mutex;
use norn_env::task;
use tokio::sync::watch;

pub use self::failure::{Failure, SentRequest};
use self::session::Session;
use super::requests;
use crate::check::TopicPartition;

/// The name of the share group.
pub const SHARE_GROUP: &str = "liveness-share";
/// The topic of the check `failover`.
pub const FAILOVER_TOPIC: &str = "failover";
/// The timeout in an impatient client's Produce and DeleteRecords.
pub const BROKER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the group waits for its members, such as one whose id the client has lost.
pub const REBALANCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a failed round.
pub const RETRY_PAUSE: Duration = Duration::from_millis(400);
/// The longest pause before a round.
pub const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The additional pause between rounds when a client repeats them.
const REPEAT_PAUSE: Duration = Duration::from_millis(500);

/// How long a client waits for a broker.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    request_timeout: Duration,
    /// The timeout in Produce and DeleteRecords.
    broker_timeout_ms: i32,
    /// The most Produce requests without a response.
    in_flight_max: usize,
}

impl Settings {
    /// The defaults of Java and librdkafka. Such a client depends on the broker to answer each request.
    pub const PATIENT: Self =
        Self { request_timeout: Duration::from_secs(30), broker_timeout_ms: 30_000, in_flight_max: 5 };

    /// A client that soon gives up a request, and so also gets past a silent broker.
    pub fn impatient(request_timeout: Duration) -> Self {
        Self { request_timeout, broker_timeout_ms: BROKER_TIMEOUT.as_millis() as i32, in_flight_max: 1 }
    }
}

/// A topic whose replicas the controller places.
pub fn new_topic(name: &str, partitions: i32, replicas: i16, settings: &[(&str, &str)]) -> CreatableTopic {
    let topic = requests::topic(name, partitions).with_replication_factor(replicas);
    topic.with_configs(requests::configs(settings))
}

/// A topic whose partitions have these replicas.
pub fn assigned_topic(name: &str, replicas: &[Vec<i32>], settings: &[(&str, &str)]) -> CreatableTopic {
    let replicas: Vec<&[i32]> = replicas.iter().map(Vec::as_slice).collect();
    requests::assigned(name, &replicas).with_configs(requests::configs(settings))
}

/// What one client does in each round.
#[derive(Clone, Debug)]
pub enum Work {
    /// Creates the topic, unless it exists.
    Creation(CreatableTopic),
    /// Produces a batch with `acks=all`, and retries without delay. The length of a round is thus that of an outage.
    Acks(TopicPartition),
    /// Produces a batch with `acks=all`, and fetches it.
    Records(TopicPartition),
    /// As `Records`, on a partition that is idle when the fault begins.
    IdleRecords(TopicPartition),
    /// Deletes the earlier records, and then continues as `Records`. A fault thus hits a deletion before it hits a write.
    Deletions(TopicPartition),
    /// As `Records`, and then fetches the first record, which may be in the object store.
    RemoteReads(TopicPartition),
    /// Rebalances a classic group, and commits an offset of the partition.
    Group(TopicPartition),
    /// Joins a group of the consumer protocol (KIP-848), commits an offset of the partition, and leaves.
    ConsumerGroup(TopicPartition),
    /// Commits a transaction, and waits for the last stable offset to pass its record.
    Transactions(TopicPartition),
    /// Acquires a record as the member of a share group, and accepts it.
    ShareGroup(TopicPartition),
    /// Creates a topic, produces to it, and deletes it.
    Topics { replication_factor: i16 },
}

impl Work {
    /// The partition that the work needs, beside those of coordinators.
    pub fn partition(&self) -> Option<&TopicPartition> {
        match self {
            Self::Acks(tp)
            | Self::Records(tp)
            | Self::IdleRecords(tp)
            | Self::Deletions(tp)
            | Self::RemoteReads(tp)
            | Self::Group(tp)
            | Self::ConsumerGroup(tp)
            | Self::Transactions(tp)
            | Self::ShareGroup(tp) => Some(tp),
            Self::Creation(_) | Self::Topics { .. } => None,
        }
    }

    /// Describes the work as a verb phrase that follows "cannot" in a report.
    pub fn description(&self) -> &'static str {
        match self {
            Self::Creation(_) => "create a topic",
            Self::Acks(_) => "produce",
            Self::Records(_) => "produce and fetch",
            Self::IdleRecords(_) => "produce to an idle partition and fetch",
            Self::Deletions(_) => "produce, fetch and delete records",
            Self::RemoteReads(_) => "produce and fetch tiered records",
            Self::Group(_) => "rebalance and commit offsets",
            Self::ConsumerGroup(_) => "join a consumer group and commit offsets",
            Self::Transactions(_) => "commit a transaction",
            Self::ShareGroup(_) => "acquire and accept shared records",
            Self::Topics { .. } => "complete CreateTopics, Produce and DeleteTopics",
        }
    }
}

/// A client's requested work and its progress.
#[derive(Clone, Debug, Default)]
struct State {
    /// The client must complete a round that begins at this time or later.
    requested_at: Option<Instant>,
    /// Whether the client repeats its round without being asked.
    repeats: bool,
    /// The latest failures since the last complete round, oldest first.
    failures: Vec<Failure>,
    /// The longest complete round, with its retries.
    longest_round: Duration,
}

/// The number of failures that a client remembers. It asks another broker after each.
const FAILURES_KEPT: usize = 4;

/// One client. Clones share the state.
#[derive(Clone, Debug)]
pub struct Client {
    pub work: Work,
    settings: Settings,
    state: Arc<watch::Sender<State>>,
    awaited: Arc<Mutex<Option<SentRequest>>>,
}

impl Client {
    pub fn new(work: Work, settings: Settings) -> Self {
        let state = Arc::new(watch::Sender::new(State::default()));
        Self { work, settings, state, awaited: Arc::default() }
    }

    /// Requests one new round, after which the client is idle.
    pub fn request_round(&self) {
        self.state.send_modify(|state| {
            state.requested_at = Some(clock::now());
            state.repeats = false;
        });
    }

    /// Lets the client repeat its round until the next request.
    pub fn repeat_rounds(&self) {
        self.state.send_modify(|state| state.repeats = true);
    }

    /// Whether the requested round is complete.
    pub fn is_done(&self) -> bool {
        self.state.borrow().requested_at.is_none()
    }

    pub fn failures(&self) -> Vec<Failure> {
        self.state.borrow().failures.clone()
    }

    pub fn longest_round(&self) -> Duration {
        self.state.borrow().longest_round
    }

    /// The oldest request that has no response yet.
    pub fn awaited(&self) -> Option<SentRequest> {
        self.awaited.lock().clone()
    }

    /// Works until the future is dropped.
    pub async fn run(self, bootstrap: Vec<SocketAddr>, rng: Stream) {
        let mut session = Session::new(bootstrap, self.settings, rng.clone());
        session.awaited = self.awaited.clone();
        let mut state = self.state.subscribe();
        loop {
            let has_work = async {
                let _ = state.wait_for(|state| state.repeats || state.requested_at.is_some()).await;
            };
            task::idle(|| "the next round".into(), has_work).await;
            if !matches!(self.work, Work::Acks(_) | Work::Creation(_)) {
                clock::sleep(rng.duration(Duration::ZERO..PAUSE_MAX)).await;
            }
            self.complete_round(&mut session).await;

            let pause = match &self.work {
                Work::Acks(tp) => acks::pause(tp),
                _ => REPEAT_PAUSE,
            };
            let is_interrupted = async {
                let _ = state.wait_for(|state| !state.repeats || state.requested_at.is_some()).await;
            };
            let _ = clock::wait_until(clock::now() + pause, is_interrupted).await;
        }
    }

    async fn complete_round(&self, session: &mut Session) {
        let first_began = clock::now();
        let mut began = first_began;
        while let Err(failure) = self.round(session).await {
            self.note(failure);
            session.start_over();
            clock::sleep(RETRY_PAUSE).await;
            began = clock::now();
        }

        *self.awaited.lock() = None;
        self.state.send_modify(|state| {
            state.requested_at.take_if(|requested_at| *requested_at <= began);
            state.failures.clear();
            state.longest_round = state.longest_round.max(clock::now() - first_began);
        });
    }

    fn note(&self, failure: Failure) {
        tracing::debug!(target: "norn_sim::liveness", work = ?self.work, "{failure}");
        *self.awaited.lock() = None;
        self.state.send_modify(|state| {
            if state.failures.len() == FAILURES_KEPT {
                state.failures.remove(0);
            }
            state.failures.push(failure);
        });
    }

    async fn round(&self, session: &mut Session) -> Result<(), Failure> {
        match &self.work {
            Work::Creation(topic) => session.create(topic.clone()).await,
            Work::Acks(tp) => {
                acks::produce(session, tp, |failure| self.note(failure)).await;
                Ok(())
            }
            Work::Records(tp) | Work::IdleRecords(tp) => session.produce_and_fetch(tp).await,
            Work::Deletions(tp) => {
                session.delete_records(tp).await?;
                session.produce_and_fetch(tp).await
            }
            Work::RemoteReads(tp) => {
                session.produce_and_fetch(tp).await?;
                session.fetch(tp, 0).await
            }
            Work::Group(tp) => coordinated::rebalance_and_commit(session, tp).await,
            Work::ConsumerGroup(tp) => coordinated::join_commit_and_leave(session, tp).await,
            Work::Transactions(tp) => coordinated::transact(session, tp).await,
            Work::ShareGroup(tp) => coordinated::acquire_and_accept(session, tp).await,
            Work::Topics { replication_factor } => session.use_new_topic(*replication_factor).await,
        }
    }
}
