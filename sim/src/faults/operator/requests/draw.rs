//! Draws the arguments of requests: mostly valid ones, and otherwise unknown, repeated, internal or extreme ones.

use std::sync::Arc;

use kafka_protocol::messages::BrokerId;
use norn_core::metadata::Image;
use norn_env::sim::Stream;
use norn_protocol::topic::NAME_LENGTH_MAX;
use norn_protocol::types::{PartitionId, PartitionIndex};
use norn_quorum::Members;

use super::apis::{Needs, OpenTransaction, OwnGroup};
use crate::faults::{Fault, FaultKind};
use crate::tape::Tape;

/// A name that no topic, group, user or mirror has.
pub const UNKNOWN: &str = "op-unknown";
pub const UNKNOWN_NODE: i32 = 99;
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";
pub const SHARES_TOPIC: &str = "__share_group_state";
pub const INTERNAL_TOPICS: [&str; 3] = [OFFSETS_TOPIC, TRANSACTIONS_TOPIC, SHARES_TOPIC];
/// The probability that an argument is unusual or invalid. It is low because a second defect in a request would hide the first.
const ODD: f64 = 0.15;

/// The properties of the tape that hold for the whole run.
pub struct Setup {
    /// The topics of the clients, without mirrored and short-lived ones.
    pub topics: Vec<String>,
    /// The replicas of the operator's topics. More could prevent a removal, and fewer would not survive the faults.
    pub factor: i16,
    /// Whether no node gains or loses its vote or its membership.
    pub keeps_nodes: bool,
    /// Whether all topics stay, with their number of replicas.
    pub keeps_topics: bool,
    /// The topics that the operator deletes and recreates.
    pub recreated: Vec<String>,
    pub host_count: usize,
    pub has_logins: bool,
    pub has_consumer_groups: bool,
}

impl Setup {
    pub fn new(tape: &Tape) -> Self {
        use FaultKind::*;
        let lacks =
            |kinds: &[FaultKind]| tape.faults.iter().all(|timed| !kinds.contains(&timed.fault.kind()));
        let topics = tape.clients.topics.iter().cloned().chain(tape.clients.txn_topics());
        let recreated = tape.faults.iter().filter_map(|timed| match &timed.fault {
            Fault::Recreate { topic } => Some(topic.clone()),
            _ => None,
        });
        let has_spares = tape.world.brokers.iter().any(|host| host.is_newcomer());
        Self {
            topics: topics.map(|topic| topic.name).collect(),
            factor: tape.clients.replication_factor.max(1),
            keeps_nodes: !has_spares && lacks(&[Promote, Demote, Remove, Blunder, LostMajority]),
            keeps_topics: lacks(&[Reassign, Recreate]),
            recreated: recreated.collect(),
            host_count: tape.world.brokers.len(),
            has_logins: tape.world.security.auth.is_some(),
            has_consumer_groups: tape.clients.groups.is_some(),
        }
    }
}

/// The state that the requests of one round share.
#[derive(Clone, Default)]
pub struct Notes {
    /// The data directories of the round's broker.
    pub dirs: Vec<String>,
    pub has_authorizer: bool,
    /// The groups or transactional ids of a listing.
    pub ids: Vec<String>,
    pub producer_ids: Vec<i64>,
    pub open_transaction: Option<OpenTransaction>,
    pub group: Option<OwnGroup>,
}

/// The context for generating one request.
pub struct Draw {
    pub rng: Stream,
    pub version: i16,
    pub setup: Arc<Setup>,
    pub image: Arc<Image>,
    pub members: Arc<Members>,
    /// The round's broker.
    pub node: i32,
    /// The brokers that stay in the cluster. They may be down.
    pub brokers: Vec<i32>,
    /// Whether all nodes are available.
    pub is_quiet: bool,
    /// The start of the names of the operator's present objects.
    pub prefix: String,
    pub notes: Notes,
    /// The partition whose leader gets the request, in place of the round's broker.
    pub aim: Option<PartitionId>,
    /// The dependencies of this request, if it has more than the others of its API.
    pub needs: Option<Needs>,
}

impl Draw {
    pub fn one<T: Clone>(&self, values: &[T]) -> T {
        self.rng.pick(values).clone()
    }

    pub fn flag(&self) -> bool {
        self.rng.chance(0.5)
    }

    pub fn is_odd(&self) -> bool {
        self.rng.chance(ODD)
    }

    pub fn mostly<T: Clone>(&self, usual: &[T], odd: &[T]) -> T {
        self.one(if usual.is_empty() || self.is_odd() { odd } else { usual })
    }

    /// One to three items, which may be equal.
    pub fn some<T>(&self, item: impl Fn() -> T) -> Vec<T> {
        (0..self.one(&[1, 1, 2, 2, 3])).map(|_| item()).collect()
    }

    /// The values of a filter, which is empty half of the time.
    pub fn filter_of<T>(&self, item: impl Fn() -> T) -> Vec<T> {
        if self.flag() { self.some(item) } else { vec![] }
    }

    /// The name of an object of the operator. As topics, two of these names collide.
    pub fn own_name(&self) -> String {
        format!("{}{}", self.prefix, self.one(&["a", "a.b", "a_b", "c"]))
    }

    pub fn own_topics(&self) -> Vec<String> {
        let names = self.image.topics_by_name().map(|topic| topic.name.to_string());
        names.filter(|name| name.starts_with(&self.prefix)).collect()
    }

    /// A topic that the operator may change or destroy. It mostly exists.
    pub fn own_topic(&self) -> String {
        self.mostly(&self.own_topics(), &[self.own_name()])
    }

    /// A topic of the clients or of the cluster, which need not exist yet.
    pub fn live_topic(&self) -> String {
        if self.setup.topics.is_empty() || self.rng.chance(0.3) {
            self.one(&INTERNAL_TOPICS).to_owned()
        } else {
            self.one(&self.setup.topics)
        }
    }

    pub fn illegal_name(&self) -> String {
        let too_long = "x".repeat(NAME_LENGTH_MAX + 1);
        self.one(&["", ".", "..", "op-a b", "op-a/b", "op-é", too_long.as_str()]).to_owned()
    }

    /// A topic for a request that changes nothing.
    pub fn any_topic(&self) -> String {
        self.mostly(&[self.own_topic(), self.live_topic()], &[UNKNOWN.to_owned(), self.illegal_name()])
    }

    pub fn partition_count(&self, topic: &str) -> i32 {
        self.image.topic_by_name(topic).map_or(0, |topic| topic.partition_count())
    }

    pub fn partition(&self, topic: &str) -> i32 {
        let count = self.partition_count(topic);
        self.mostly(&[self.rng.below(count.max(1) as u64) as i32], &[-1, count, i32::MAX])
    }

    /// Sends the request to the leader of this partition, if there is one.
    pub fn aim_at(&mut self, topic: &str, index: i32) {
        let index = PartitionIndex(index);
        let topic = self.image.topic_by_name(topic).filter(|topic| topic.partition(index).is_some());
        self.aim = topic.map(|topic| PartitionId::new(topic.id, index));
    }

    /// The replicas for a partition of the operator.
    pub fn replicas(&self) -> Vec<BrokerId> {
        if self.is_odd() { self.illegal_replicas() } else { self.legal_replicas() }
    }

    fn legal_replicas(&self) -> Vec<BrokerId> {
        let mut nodes = self.brokers.clone();
        nodes.sort_by_cached_key(|_| self.rng.u64());
        nodes.resize(self.setup.factor as usize, UNKNOWN_NODE);
        nodes.into_iter().map(BrokerId).collect()
    }

    /// Replicas that no partition can ever have.
    pub fn illegal_replicas(&self) -> Vec<BrokerId> {
        let mut nodes = self.legal_replicas();
        let last = nodes.len() - 1;
        let controller = self.image.registrations().find(|node| !node.is_broker());
        match self.rng.below(4) {
            0 => nodes.clear(),
            1 if last == 0 => nodes.push(nodes[0]),
            1 => nodes[last] = nodes[0],
            2 => nodes[last] = BrokerId(UNKNOWN_NODE),
            _ => nodes[0] = BrokerId(controller.map_or(-1, |controller| controller.node.0)),
        }
        nodes
    }
}
