//! The clients of a world as data: the topics, and what each client does with them. Generated from a seed.

use std::collections::BTreeMap;
use std::ops::Range;

use norn_env::seeded::Stream;
use serde::{Deserialize, Serialize};

use crate::check::{TopicFacts, Trim};
use crate::client::{ClientOptions, Release, VersionChoice};
use crate::workload::WorldShape;
use crate::workload::access_plan::AccessRole;
use crate::workload::group_plan::{GroupPlan, GroupRole};
use crate::workload::scenarios::Scenario;
use crate::workload::share_plan::SharePlan;
use crate::workload::txn_plan::{self, TxnPlan, TxnRole};

/// The topics and clients of a world.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// The seed of the clients' random number generators.
    pub seed: u64,
    pub topics: Vec<TopicPlan>,
    pub clients: Vec<ClientPlan>,
    /// Whether committed offsets survive a power loss.
    pub offsets_sync: bool,
    /// Whether the records of topics with default configuration survive a power loss.
    pub default_sync: bool,
    /// Whether topics with default configuration use the append time. The tape's broker configuration determines it.
    #[serde(skip)]
    pub default_append_time: bool,
    /// Whether a broker may forward a request twice to the controller, which then carries it out twice. Apache Kafka does.
    #[serde(skip)]
    pub forwards_twice: bool,
    /// Whether some batches use zstd, which old versions of Fetch do not support.
    pub zstd: bool,
    /// The number of idle partitions, which must not cost anything.
    #[serde(default)]
    pub idle_partitions: i32,
    /// The number of replicas of each partition.
    #[serde(default = "one_replica")]
    pub replication_factor: i16,
    /// The scripts that run after the final read.
    #[serde(default)]
    pub scenarios: Vec<Scenario>,
    /// The topics of the clients with [`Role::Transactional`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transactions: Option<TxnPlan>,
    /// What the clients with [`Role::Grouped`] share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<GroupPlan>,
}

fn one_replica() -> i16 {
    1
}

/// The prefix of the names of topics with idle partitions.
pub const IDLE_TOPIC: &str = "idle-";
/// The number of partitions of each such topic; the last may have fewer.
const IDLE_PER_TOPIC: i32 = 3;

/// A topic that is never deleted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TopicPlan {
    pub name: String,
    pub partitions: i32,
    /// The topic is created automatically by its first use.
    pub auto: bool,
    pub sync: bool,
    pub trim: TrimPlan,
    pub configs: BTreeMap<String, String>,
}

/// How a topic's oldest records are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrimPlan {
    Never,
    Records,
    Retention,
}

/// A client and its behaviour.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClientPlan {
    /// The client's number, which identifies its host, its random stream, its records and its faults. Unique within
    /// the plan.
    pub number: usize,
    pub style: ClientOptions,
    /// The longest pause between two actions.
    pub think_ms: u64,
    /// The periods in which the client starts no operation, in milliseconds of history time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub idle_ms: Vec<Range<u64>>,
    #[serde(flatten)]
    pub role: Role,
}

/// What a client does. Topics are identified by their index in the plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "role", rename_all = "kebab-case")]
pub enum Role {
    /// Sends batches with sequences, each until it is acknowledged.
    Idempotent { topics: Vec<usize>, window: usize, acks: i16, records_max: u64, padding_max: u64 },
    /// Sends each batch once, with many in flight.
    Plain { topics: Vec<usize>, window: usize, acks: i16, records_max: u64, padding_max: u64 },
    /// Reads all partitions of its topics.
    Consumer {
        topics: Vec<usize>,
        sessions: bool,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32,
        seeks: bool,
    },
    /// A member of a group that shares a topic.
    Member { group: String, topic: usize, is_static: bool, session_ms: i32, leaves: bool },
    /// Commits rising offsets, with many in flight, and checks them.
    Committer { partitions: i32, window: usize },
    /// Creates, deletes, changes and describes topics.
    Admin { topics: Vec<usize> },
    /// Creates, deletes, changes and describes the same topics as the other clients with this role.
    Contender,
    /// Fetches a whole topic and reads one byte per second.
    #[serde(rename = "dribbler")]
    SlowReader { topic: usize },
    /// Writes or reads transactions, in topics of their own.
    Transactional(TxnRole),
    /// A member of a share group.
    Share(SharePlan),
    /// Takes part in a group with the consumer protocol, which has topics of its own.
    Grouped(GroupRole),
    /// Changes or tests users, ACLs and quotas, if the simulation has logins.
    Access { acts_as: AccessRole },
}

impl TopicPlan {
    /// A topic with the default configuration that is created at the start, and keeps its records.
    pub(super) fn new(name: &str, partitions: i32, sync: bool) -> Self {
        let name = name.to_owned();
        let configs = BTreeMap::new();
        Self { name, partitions, auto: false, sync, trim: TrimPlan::Never, configs }
    }

    /// Returns the topic's guarantees for its records. `default_append_time` applies if the topic does not configure the
    /// timestamp type.
    pub fn facts(&self, default_append_time: bool) -> TopicFacts {
        let trim = match self.trim {
            TrimPlan::Never => Trim::Never,
            TrimPlan::Records => Trim::Records,
            TrimPlan::Retention => Trim::Retention,
        };
        let kind = self.configs.get("message.timestamp.type");
        let append_time = kind.map_or(default_append_time, |kind| kind == "LogAppendTime");
        TopicFacts { sync: self.sync, trim, append_time }
    }
}

impl Plan {
    /// Generates the topics and clients for a world of this shape.
    pub fn draw(rng: &mut Stream, shape: &WorldShape) -> Self {
        let default_sync = !shape.flush_async();
        let default_append_time = shape.append_time();
        let topics = topics(rng, default_sync, default_append_time);
        let zstd = rng.chance(0.3);
        let roles = roles(rng, &topics).into_iter().enumerate();
        let clients = roles.map(|(number, role)| client(rng, number, role)).collect();
        let seed = rng.u64();
        let offsets_sync = default_sync;
        let idle_partitions = if rng.chance(0.02) { rng.range(300..2_001) as i32 } else { 0 };
        Self {
            seed,
            topics,
            clients,
            offsets_sync,
            default_sync,
            default_append_time,
            forwards_twice: false,
            zstd,
            idle_partitions,
            replication_factor: one_replica(),
            scenarios: Scenario::draw(rng, shape),
            transactions: None,
            groups: None,
        }
    }

    /// Adapts the plan to this replication factor. A failover may lose records that only the leader has acknowledged, which would
    /// leave a gap in an idempotent producer's sequence. As with Kafka's clients, only non-idempotent producers therefore use
    /// `acks=1`.
    pub fn replicated(mut self, replication_factor: i16, rng: &Stream) -> Self {
        self.replication_factor = replication_factor;
        for topic in self.topics.iter_mut().filter(|topic| !topic.auto) {
            if rng.chance(0.6) {
                // The default is 2, or 1 with two replicas.
                let count = *rng.pick(&[1, 1, replication_factor]);
                topic.configs.insert("min.insync.replicas".to_owned(), count.to_string());
            }
        }
        for client in &mut self.clients {
            match &mut client.role {
                Role::Idempotent { acks, .. } => *acks = -1,
                Role::Plain { acks: acks @ -1, .. } if rng.chance(0.4) => *acks = 1,
                _ => {}
            }
        }
        self
    }

    /// Turns some clients into clients from before Kafka 0.11. Idempotent producers and administrators stay as they are.
    pub fn with_old_clients(mut self, rng: &Stream) -> Self {
        let share = *rng.pick(&[0.0, 0.3, 0.6]);
        for client in &mut self.clients {
            let is_new =
                matches!(client.role, Role::Idempotent { .. } | Role::Admin { .. } | Role::Contender);
            if !is_new && rng.chance(share) {
                client.style.versions = VersionChoice::Old(*rng.pick(&Release::ALL));
            }
        }
        self
    }

    /// Whether the broker sets the timestamps of this topic of the plan.
    pub fn has_append_time(&self, name: &str) -> bool {
        self.topics
            .iter()
            .any(|topic| topic.name == name && topic.facts(self.default_append_time).append_time)
    }

    /// Whether this topic of the plan is created as a tiered one.
    pub fn is_tiered(&self, name: &str) -> bool {
        let transactions = if txn_plan::TOPICS.contains(&name) { self.transactions.as_ref() } else { None };
        let of_transactions = transactions.map(|transactions| &transactions.configs);
        let own = self.topics.iter().filter(|topic| topic.name == name).map(|topic| &topic.configs);
        own.chain(of_transactions).any(|configs| configs.contains_key("remote.storage.enable"))
    }

    /// The topics with the idle partitions.
    pub fn idle_topics(&self) -> Vec<TopicPlan> {
        let topic = |first: i32| {
            let partitions = IDLE_PER_TOPIC.min(self.idle_partitions - first);
            TopicPlan::new(&format!("{IDLE_TOPIC}{first:04}"), partitions, self.default_sync)
        };
        (0..self.idle_partitions).step_by(IDLE_PER_TOPIC as usize).map(topic).collect()
    }

    /// Adds a client with this role, and draws its behaviour.
    pub fn add_client(&mut self, rng: &Stream, role: Role) {
        self.clients.push(client(rng, self.client_count(), role));
    }

    /// Adds the clients of transactions, and returns what they share.
    pub fn add_transactions(&mut self, rng: &Stream) -> &mut TxnPlan {
        let (transactions, roles) = TxnPlan::draw(rng);
        for role in roles {
            // A transaction costs several replicated writes.
            let think_ms =
                *rng.pick(if matches!(role, TxnRole::Read { .. }) { &[100, 400] } else { &[500, 1_000] });
            self.clients
                .push(ClientPlan { think_ms, ..client(rng, self.client_count(), Role::Transactional(role)) });
        }
        self.transactions.insert(transactions)
    }

    /// The topics of transactions, if a client uses them.
    pub fn txn_topics(&self) -> Vec<TopicPlan> {
        let is_used = self.clients.iter().any(|client| matches!(client.role, Role::Transactional(_)));
        if !is_used {
            return vec![];
        }

        let Some(all) = &self.transactions else { return vec![] };
        let topic = |name| TopicPlan::new(name, all.partitions, all.sync);
        txn_plan::TOPICS
            .into_iter()
            .map(|name| TopicPlan { configs: all.configs.clone(), ..topic(name) })
            .collect()
    }

    /// Returns the topics with transactional data that a power loss may lose.
    pub fn async_txn_topics(&self) -> Vec<String> {
        let topics = self.txn_topics().into_iter().filter(|topic| !topic.sync).map(|topic| topic.name);
        let mut names: Vec<String> = topics.collect();
        if !self.offsets_sync {
            names.push(super::OFFSETS_TOPIC.to_owned());
        }
        names
    }

    /// An upper bound of the clients' numbers.
    pub fn client_count(&self) -> usize {
        self.clients.iter().map(|client| client.number + 1).max().unwrap_or(0)
    }
}

fn topics(rng: &Stream, default_sync: bool, append_time: bool) -> Vec<TopicPlan> {
    let count = rng.range(1..4);
    let mut topics: Vec<TopicPlan> = (0..count).map(|i| topic(rng, i, default_sync, append_time)).collect();
    // One topic keeps all records, so that each world can detect a loss.
    topics[0].trim = TrimPlan::Never;
    topics[0].configs.retain(|name, _| !name.starts_with("retention"));
    if rng.chance(0.3) {
        // The number of partitions is the broker's default; at least one exists.
        topics.push(TopicPlan { auto: true, ..TopicPlan::new("auto", 1, default_sync) });
    }
    topics
}

fn topic(rng: &Stream, i: u64, default_sync: bool, default_append_time: bool) -> TopicPlan {
    let mut configs = BTreeMap::new();
    let mut set = |name: &str, value: String| configs.insert(name.to_owned(), value);
    let mut sync = default_sync;
    if rng.chance(0.15) {
        sync = !sync;
        set("flush.mode", if sync { "sync" } else { "async" }.to_owned());
    }
    if rng.chance(0.4) {
        set("segment.bytes", rng.range(1 << 20..3 << 20).to_string());
    }
    if rng.chance(0.5) {
        set("internal.segment.bytes", rng.range(6_000..80_000).to_string());
    }
    if rng.chance(0.2) {
        set("segment.ms", rng.range(1_000..20_000).to_string());
    }
    if rng.chance(0.2) {
        let kind = if !default_append_time { "LogAppendTime" } else { "CreateTime" };
        set("message.timestamp.type", kind.to_owned());
    }
    if rng.chance(0.3) {
        set("index.interval.bytes", (1_u64 << rng.range(5..13)).to_string());
    }

    let trim = match rng.below(6) {
        0 => TrimPlan::Records,
        1 => {
            if rng.chance(0.5) {
                set("retention.ms", rng.range(3_000..20_000).to_string())
            } else {
                set("retention.bytes", rng.range(10_000..100_000).to_string())
            };
            TrimPlan::Retention
        }
        _ => TrimPlan::Never,
    };
    let partitions = match rng.below(4) {
        0 => 1,
        1 | 2 => rng.range(2..5) as i32,
        _ => rng.range(5..17) as i32,
    };
    TopicPlan { name: format!("t{i}"), partitions, auto: false, sync, trim, configs }
}

/// An idempotent producer and a consumer, which each world needs, and random others.
fn roles(rng: &Stream, topics: &[TopicPlan]) -> Vec<Role> {
    let mut roles = vec![idempotent(rng, topics), consumer(rng, topics)];
    for _ in 0..rng.below(3) {
        roles.push(idempotent(rng, topics));
    }
    for _ in 0..rng.range(1..3) {
        roles.push(plain(rng, topics));
    }
    if rng.chance(0.5) {
        roles.push(consumer(rng, topics));
    }
    if rng.chance(0.7) {
        for group in 0..rng.range(1..3) {
            let topic = rng.below(topics.len() as u64) as usize;
            for _ in 0..rng.range(1..4) {
                roles.push(Role::Member {
                    group: format!("g{group}"),
                    topic,
                    is_static: rng.chance(0.3),
                    session_ms: rng.range(3_000..12_000) as i32,
                    leaves: rng.chance(0.3),
                });
            }
        }
    }
    for _ in 0..rng.below(3) {
        roles.push(Role::Committer { partitions: rng.range(1..4) as i32, window: rng.range(1..12) as usize });
    }
    if rng.chance(0.2) {
        roles.push(Role::SlowReader { topic: rng.below(topics.len() as u64) as usize });
    }
    if rng.chance(0.6) || topics.iter().any(|topic| topic.trim == TrimPlan::Records) {
        let admins = *rng.pick(&[1, 1, 2]);
        for _ in 0..admins {
            roles.push(Role::Admin { topics: (0..topics.len()).collect() });
        }
    }
    if rng.chance(0.3) {
        roles.extend(vec![Role::Contender; 3]);
    }
    roles
}

fn some(rng: &Stream, topics: &[TopicPlan]) -> Vec<usize> {
    let chosen: Vec<usize> = (0..topics.len()).filter(|_| rng.chance(0.6)).collect();
    if chosen.is_empty() { vec![0] } else { chosen }
}

fn idempotent(rng: &Stream, topics: &[TopicPlan]) -> Role {
    let acks = if rng.chance(0.8) { -1 } else { 1 };
    let (records_max, padding_max) = sizes(rng);
    let topics = some(rng, topics);
    Role::Idempotent { topics, window: rng.range(1..6) as usize, acks, records_max, padding_max }
}

fn plain(rng: &Stream, topics: &[TopicPlan]) -> Role {
    let acks = *rng.pick(&[-1, -1, 1, 0]);
    let (records_max, padding_max) = sizes(rng);
    let topics = some(rng, topics);
    Role::Plain { topics, window: rng.range(1..20) as usize, acks, records_max, padding_max }
}

fn sizes(rng: &Stream) -> (u64, u64) {
    match rng.below(4) {
        0 => (1, 100),
        1 => (12, 20),
        2 => (4, 3_000),
        _ => (6, 300),
    }
}

fn consumer(rng: &Stream, topics: &[TopicPlan]) -> Role {
    Role::Consumer {
        topics: some(rng, topics),
        sessions: rng.chance(0.6),
        max_wait_ms: *rng.pick(&[0, 100, 500, 3_000]),
        min_bytes: *rng.pick(&[0, 1, 1, 10_000]),
        max_bytes: *rng.pick(&[1, 2_000, 60_000, 1 << 20, 50 << 20]),
        seeks: rng.chance(0.4),
    }
}

fn client(rng: &Stream, number: usize, role: Role) -> ClientPlan {
    let versions = match rng.below(4) {
        0 | 1 => VersionChoice::Newest,
        2 => VersionChoice::Any,
        _ => VersionChoice::Oldest,
    };
    let style = ClientOptions { versions, request_timeout_ms: rng.range(4_000..12_000) };
    ClientPlan { number, style, think_ms: *rng.pick(&[20, 60, 150, 400]), idle_ms: vec![], role }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_can_be_saved_and_loaded() {
        for seed in 0..100 {
            let shape = WorldShape::default();
            let mut rng = Stream::detached(seed, "plan");
            let plan = Plan::draw(&mut rng, &shape).with_old_clients(&rng);
            let text = serde_json::to_string(&plan).unwrap();
            assert_eq!(serde_json::from_str::<Plan>(&text).unwrap(), plan);
            assert!(plan.client_count() >= 3);
        }
    }
}
