//! Share groups and their members, as data.

use norn_env::seeded::Stream;
use serde::{Deserialize, Serialize};

use super::{Plan, Role, TopicPlan, TrimPlan, txn_plan};
use crate::check::TopicPartition;
use crate::client::GROUP_PREFIX;

/// The topic that the groups of each world consume.
pub const TOPIC: &str = "s0";
/// The maximum partition count of a consumed topic. Each partition costs a share group additional state writes.
const PARTITIONS_MAX: i32 = 3;

/// A share group. Each of its members has a copy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ShareGroupPlan {
    pub name: String,
    /// The topics that the group consumes. Names that the plan does not have are ignored.
    pub topics: Vec<String>,
    pub read_committed: bool,
    /// Whether the group begins at the end of each log.
    pub from_latest: bool,
    pub lock_ms: u64,
    pub delivery_limit: i16,
    pub locks_max: u32,
    /// Whether all members leave at the same times, for a while. Their records then stay available, and offsets can be reset.
    pub has_breaks: bool,
}

/// A share consumer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SharePlan {
    pub group: ShareGroupPlan,
    pub max_records: i32,
    pub max_bytes: i32,
    pub max_wait_ms: i32,
    /// The percentage of responses in which the consumer does not simply accept all records.
    pub fussy_percent: u64,
    /// Whether the consumer resets or deletes the group's offsets during the breaks.
    pub resets: bool,
}

impl Plan {
    /// Adds a topic with a producer, and share groups that consume it and some of the other topics.
    pub fn add_share_groups(&mut self, rng: &Stream) {
        let topics = vec![self.topics.len()];
        self.topics.push(topic(rng, self.default_sync));
        let window = rng.range(1..4) as usize;
        let records_max = *rng.pick(&[3, 12, 12]);
        self.add_paced(rng, Role::Idempotent { topics, window, acks: -1, records_max, padding_max: 20 }, 400);
        let groups = if rng.chance(0.25) { 2 } else { 1 };
        for number in 0..groups {
            let group = self.share_group(rng, number);
            let is_reset = group.has_breaks && !group.from_latest && rng.chance(0.5);
            for member in 0..rng.range(2..5 - groups) {
                let plan = SharePlan {
                    group: group.clone(),
                    max_records: *rng.pick(&[1, 10, 50, 500]),
                    max_bytes: *rng.pick(&[1, 4_000, 1 << 18, 1 << 18]),
                    max_wait_ms: *rng.pick(&[0, 200, 500]),
                    fussy_percent: *rng.pick(&[10, 30, 60]),
                    resets: is_reset && member == 0,
                };
                self.add_paced(rng, Role::Share(plan), *rng.pick(&[300, 600]));
            }
        }
    }

    pub(super) fn add_paced(&mut self, rng: &Stream, role: Role, think_ms: u64) {
        self.add_client(rng, role);
        for client in self.clients.iter_mut().rev().take(1) {
            client.think_ms = think_ms;
        }
    }

    fn share_group(&self, rng: &Stream, number: u64) -> ShareGroupPlan {
        let transactional = self.txn_topics();
        let small = self
            .topics
            .iter()
            .chain(&transactional)
            .filter(|topic| !topic.auto && topic.partitions <= PARTITIONS_MAX);
        let is_chosen = |topic: &&TopicPlan| match topic.name.as_str() {
            TOPIC => true,
            super::COMPACTED_TOPIC => rng.chance(0.8),
            name if name == txn_plan::TOPICS[0] => rng.chance(0.7),
            _ => rng.chance(0.15),
        };
        ShareGroupPlan {
            name: format!("{GROUP_PREFIX}{number}"),
            topics: small.filter(is_chosen).map(|topic| topic.name.clone()).collect(),
            read_committed: rng.chance(0.5),
            from_latest: rng.chance(0.2),
            lock_ms: rng.range(1_000..4_000),
            delivery_limit: *rng.pick(&[2, 3, 5, 10]),
            locks_max: *rng.pick(&[30, 200, 2_000, 2_000]),
            has_breaks: rng.chance(0.7),
        }
    }

    /// The share groups that have a member.
    pub fn share_groups(&self) -> Vec<&ShareGroupPlan> {
        let mut groups: Vec<_> = self
            .clients
            .iter()
            .filter_map(|client| match &client.role {
                Role::Share(member) => Some(&member.group),
                _ => None,
            })
            .collect();
        groups.dedup_by(|one, other| one.name == other.name);
        groups
    }

    /// All partitions that the group consumes.
    pub fn shared_partitions(&self, group: &ShareGroupPlan) -> Vec<TopicPartition> {
        let transactional = self.txn_topics();
        let consumed =
            self.topics.iter().chain(&transactional).filter(|topic| group.topics.contains(&topic.name));
        consumed.flat_map(|topic| TopicPartition::all(&topic.name, topic.partitions)).collect()
    }
}

fn topic(rng: &Stream, sync: bool) -> TopicPlan {
    let configs = [("internal.segment.bytes".to_owned(), rng.range(4_000..40_000).to_string())].into();
    let trim = *rng.pick(&[TrimPlan::Never, TrimPlan::Records]);
    TopicPlan { name: TOPIC.to_owned(), partitions: *rng.pick(&[1, 1, 2]), auto: false, sync, trim, configs }
}
