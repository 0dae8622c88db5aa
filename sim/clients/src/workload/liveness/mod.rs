//! The clients of the liveness phase. Each has one round of requests, which it sends on demand, and retries until it succeeds.
//!
//! After any failure a client closes its connections and asks the next broker for metadata, which may be a faulty one.
//!
//! # Not covered
//!
//! - These clients' records are in no history, so only the invariants would notice their loss.
//! - The phase checks two rounds of requests, and mostly ends before its deadline. Retention may not run in
//!   that time, and short outages that recur mostly pass.
//! - No mirror copies, no replica moves, and no node joins or restarts. Groups use the classic protocol, with
//!   one member.
//! - No lasting fault breaks only some of a node's peer links, slows a link, or makes only reads hang.
//! - These clients turn to another broker sooner than most real clients do.

mod coordinated;
mod session;
pub mod stale_leader;
pub mod stale_responses;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use norn_env::clock::{self, Instant};
use norn_env::seeded::Stream;
use norn_env::task;
use tokio::sync::watch;

pub use self::session::Failure;
use self::session::Session;
use super::errors::passes;
use super::scenarios::common;
use crate::check::TopicPartition;

/// The name of the share group.
pub const SHARE_GROUP: &str = "liveness-share";
/// The timeout in Produce and DeleteRecords.
pub const BROKER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the group waits for its members, such as one whose id the client has lost.
pub const REBALANCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a failed round.
pub const RETRY_PAUSE: Duration = Duration::from_millis(400);
/// The longest pause before a round.
pub const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The additional pause between rounds when a client repeats them.
const REPEAT_PAUSE: Duration = Duration::from_millis(500);

/// What one client does in each round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// Produces a batch with `acks=all`, and fetches it.
    Records(TopicPartition),
    /// As `Records`, on a partition that is idle when the fault begins.
    IdleRecords(TopicPartition),
    /// Deletes the earlier records, and then continues as `Records`. A fault thus hits a deletion before it hits a write.
    Deletions(TopicPartition),
    /// As `Records`, and then fetches the first record, which may be in the object store.
    RemoteReads(TopicPartition),
    /// Rebalances a group, and commits an offset of the partition.
    Group(TopicPartition),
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
            Self::Records(tp)
            | Self::IdleRecords(tp)
            | Self::Deletions(tp)
            | Self::RemoteReads(tp)
            | Self::Group(tp)
            | Self::Transactions(tp)
            | Self::ShareGroup(tp) => Some(tp),
            Self::Topics { .. } => None,
        }
    }

    /// Describes the work as a verb phrase that follows "cannot" in a report.
    pub fn description(&self) -> &'static str {
        match self {
            Self::Records(_) => "produce and fetch",
            Self::IdleRecords(_) => "produce to an idle partition and fetch",
            Self::Deletions(_) => "produce, fetch and delete records",
            Self::RemoteReads(_) => "produce and fetch tiered records",
            Self::Group(_) => "rebalance and commit offsets",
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
}

/// The number of failures that a client remembers. It asks another broker after each.
const FAILURES_KEPT: usize = 4;

/// One client. Clones share the state.
#[derive(Clone, Debug)]
pub struct Client {
    pub work: Work,
    pub request_timeout: Duration,
    state: Arc<watch::Sender<State>>,
}

impl Client {
    pub fn new(work: Work, request_timeout: Duration) -> Self {
        Self { work, request_timeout, state: Arc::new(watch::Sender::new(State::default())) }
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

    /// Works until the future is dropped.
    pub async fn run(self, bootstrap: Vec<SocketAddr>, rng: Stream) {
        let mut session = Session::new(bootstrap, self.request_timeout, rng.clone());
        let mut state = self.state.subscribe();
        loop {
            let has_work = async {
                let _ = state.wait_for(|state| state.repeats || state.requested_at.is_some()).await;
            };
            task::idle(|| "the next round".into(), has_work).await;
            clock::sleep(rng.duration(Duration::ZERO..PAUSE_MAX)).await;

            let mut began = clock::now();
            while let Err(failure) = self.round(&mut session).await {
                self.note(failure);
                session.start_over();
                clock::sleep(RETRY_PAUSE).await;
                began = clock::now();
            }
            self.state.send_modify(|state| {
                state.requested_at.take_if(|requested_at| *requested_at <= began);
                state.failures.clear();
            });

            let repeats = self.state.borrow().repeats;
            if repeats {
                clock::sleep(REPEAT_PAUSE).await;
            }
        }
    }

    fn note(&self, failure: Failure) {
        tracing::debug!(target: "norn_sim::liveness", work = ?self.work, "{failure}");
        self.state.send_modify(|state| {
            if state.failures.len() == FAILURES_KEPT {
                state.failures.remove(0);
            }
            state.failures.push(failure);
        });
    }

    async fn round(&self, session: &mut Session) -> Result<(), Failure> {
        match &self.work {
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
            Work::Transactions(tp) => coordinated::transact(session, tp).await,
            Work::ShareGroup(tp) => coordinated::acquire_and_accept(session, tp).await,
            Work::Topics { replication_factor } => session.use_new_topic(*replication_factor).await,
        }
    }
}

/// A topic to create.
#[derive(Clone, Debug)]
pub struct NewTopic {
    pub name: &'static str,
    /// The replicas of each partition.
    pub replicas: Vec<Vec<i32>>,
    pub settings: Vec<(&'static str, String)>,
}

/// Creates the topics, and retries after temporary errors. Fails if a broker rejects a topic with a permanent error.
pub async fn create_topics(
    topics: Vec<NewTopic>,
    bootstrap: Vec<SocketAddr>,
    request_timeout: Duration,
    rng: Stream,
) -> Result<(), Failure> {
    let mut session = Session::new(bootstrap, request_timeout, rng);
    for topic in topics {
        let replicas: Vec<&[i32]> = topic.replicas.iter().map(Vec::as_slice).collect();
        let configs = topic.settings.iter().flat_map(|(name, value)| common::config(name, Some(value)));
        let creatable = common::assigned(topic.name, &replicas).with_configs(configs.collect());
        while let Err(failure) = session.create(creatable.clone()).await {
            if failure.error_code().is_some_and(|error| !passes(error)) {
                return Err(failure);
            }
            session.start_over();
            clock::sleep(RETRY_PAUSE).await;
        }
    }
    Ok(())
}
