//! The topics and clients of transactions, as data.

use std::collections::BTreeMap;

use norn_env::seeded::Stream;
use serde::{Deserialize, Serialize};

use crate::check::TopicPartition;

/// Copiers read the first topic and write to the second. Writers write to both.
pub const TOPICS: [&str; 2] = ["txn-in", "txn-out"];
/// The longest timeout of an ordinary transaction.
pub const TIMEOUT_MS_MAX: u64 = 6_000;
/// A writer with this timeout, the longest that Kafka permits by default, keeps one transaction open throughout the faults.
pub const LASTING_TIMEOUT_MS: u64 = 900_000;

/// The settings that all transactional clients share.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TxnPlan {
    /// The number of partitions of each topic.
    pub partitions: i32,
    /// Whether the topics' records survive a power loss.
    pub sync: bool,
    pub configs: BTreeMap<String, String>,
    /// Whether the brokers forget an idle transactional id within the run.
    pub ids_expire: bool,
}

/// The role of a transactional client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "does", rename_all = "kebab-case")]
pub enum TxnRole {
    /// Writes to some partitions, and commits, aborts, stalls or vanishes.
    Write(ProducerPlan),
    /// Consumes, transforms and produces. Copiers that do not share an id are members of their group (KIP-447).
    Copy(ProducerPlan),
    /// Reads with `read_committed`, from leaders and followers.
    Read { sessions: bool },
}

/// A transactional producer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProducerPlan {
    /// The transactional id, or its prefix.
    pub id: String,
    /// Whether another client has the same id, so that the two fence each other.
    pub is_shared: bool,
    pub timeout_ms: u64,
    /// The transaction versions from which each new producer picks one.
    pub protocols: Vec<Protocol>,
}

/// Kafka's `transaction.version`, which the versions of the requests select.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protocol {
    /// The producer adds partitions, and keeps its epoch.
    V1,
    /// Leaders add partitions, and each transaction has an epoch of its own (KIP-890).
    V2,
}

impl TxnPlan {
    /// Draws the topics, and the roles of the clients.
    pub fn draw(rng: &Stream) -> (Self, Vec<TxnRole>) {
        let mut configs = BTreeMap::new();
        let mut set = |name: &str, value: String| configs.insert(name.to_owned(), value);
        if rng.chance(0.4) {
            set("cleanup.policy", "compact".to_owned());
            set("min.cleanable.dirty.ratio", "0".to_owned());
            set("internal.segment.bytes", rng.range(1_500..5_000).to_string());
        } else if rng.chance(0.5) {
            set("internal.segment.bytes", rng.range(1_000..8_000).to_string());
        }

        let plan = Self { partitions: rng.range(1..4) as i32, sync: true, configs, ..Self::default() };
        let mut roles = vec![TxnRole::Write(producer(rng, "alone", false))];
        if rng.chance(0.5) {
            for _ in 0..2 {
                roles.push(TxnRole::Write(producer(rng, "rivals", true)));
            }
        } else {
            roles.push(TxnRole::Write(producer(rng, "other", false)));
        }

        let copiers = match rng.below(3) {
            0 => vec![],
            1 => vec![("copiers", true); 2],
            _ => vec![("left", false), ("right", false)],
        };
        roles.extend(copiers.into_iter().map(|(id, is_shared)| TxnRole::Copy(producer(rng, id, is_shared))));
        roles.push(TxnRole::Read { sessions: rng.chance(0.5) });
        (plan, roles)
    }

    /// All partitions of these topics.
    pub fn partitions_of(&self, topics: &[&str]) -> Vec<TopicPartition> {
        topics.iter().flat_map(|topic| TopicPartition::all(topic, self.partitions)).collect()
    }
}

fn producer(rng: &Stream, id: &str, is_shared: bool) -> ProducerPlan {
    let protocols = match rng.below(4) {
        0 => vec![Protocol::V1],
        1 => vec![Protocol::V2],
        _ => vec![Protocol::V1, Protocol::V2],
    };
    ProducerPlan { id: id.to_owned(), is_shared, timeout_ms: rng.range(1_500..TIMEOUT_MS_MAX), protocols }
}
