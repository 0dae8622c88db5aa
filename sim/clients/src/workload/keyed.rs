//! The compacted topic of a plan, and its clients. They have the usual roles: only their records differ.
//!
//! The topic is `k0`. A few of its keys are replaced all the time and hundreds hardly ever, and two equal the
//! keys of transaction markers. A quarter of the records are tombstones. Three producers pause until their
//! last batch has been cleaned, and consumers seek back into cleaned segments.

use std::collections::BTreeMap;

use norn_env::seeded::Stream;

use super::plan::{Plan, Role, TopicPlan, TrimPlan};
use crate::client::VersionChoice;

/// The topic's name.
pub const COMPACTED_TOPIC: &str = "k0";
/// The longest pause of a dormant producer, whose last batch is compacted before it sends the next.
const DORMANT_MS: u64 = 20_000;
/// The padding limit. Larger records would roll a segment, and so trigger a cleaner pass, every few batches.
const PADDING_MAX: u64 = 100;

impl TopicPlan {
    pub fn is_compacted(&self) -> bool {
        self.configs.get("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
    }
}

impl Plan {
    /// Whether this topic of the plan is compacted, so that its records have repeated keys and tombstones.
    pub fn is_compacted(&self, name: &str) -> bool {
        self.topics.iter().any(|topic| topic.name == name && topic.is_compacted())
    }

    /// Adds the compacted topic, with a busy producer and some dormant ones. Some existing clients use the topic too. All
    /// existing clients pause longer, so that the run does not become much more expensive.
    pub fn add_compacted_topic(&mut self, rng: &Stream) {
        let index = self.topics.len();
        self.topics.push(topic(rng, self.default_sync));
        let mut has_reader = false;
        for client in &mut self.clients {
            client.think_ms += client.think_ms / 2;
            // An old producer cannot write headers, which identify tombstones.
            let is_new = !matches!(client.style.versions, VersionChoice::Old(_));
            match &mut client.role {
                Role::Idempotent { topics, padding_max: ..=PADDING_MAX, .. } if rng.chance(0.3) => {
                    topics.push(index)
                }
                Role::Plain { topics, padding_max: ..=PADDING_MAX, .. } if is_new && rng.chance(0.6) => {
                    topics.push(index)
                }
                Role::Consumer { topics, seeks, .. } if !has_reader || rng.chance(0.5) => {
                    // A consumer that keeps up never sees a compaction gap, so this one seeks back.
                    has_reader = true;
                    *seeks = true;
                    topics.push(index);
                }
                Role::Admin { topics } => topics.push(index),
                _ => {}
            }
        }

        let mut add_producer = |window, records_max, padding_max, think_ms| {
            let role = Role::Idempotent { topics: vec![index], window, acks: -1, records_max, padding_max };
            self.add_paced(rng, role, think_ms);
        };
        add_producer(rng.range(2..6) as usize, *rng.pick(&[2, 6, 12]), *rng.pick(&[20, 100]), 300);
        for _ in 0..3 {
            add_producer(1, 1, 20, DORMANT_MS);
        }
    }
}

fn topic(rng: &Stream, default_sync: bool) -> TopicPlan {
    let mut configs = BTreeMap::new();
    let mut set = |name: &str, value: String| configs.insert(name.to_owned(), value);
    let trim = match rng.below(8) {
        0 => TrimPlan::Records,
        1 => {
            if rng.chance(0.5) {
                set("retention.ms", rng.range(5_000..30_000).to_string())
            } else {
                set("retention.bytes", rng.range(5_000..40_000).to_string())
            };
            TrimPlan::Retention
        }
        _ => TrimPlan::Never,
    };
    set("cleanup.policy", if trim == TrimPlan::Never { "compact" } else { "compact,delete" }.to_owned());
    set("internal.segment.bytes", rng.range(2_000..7_000).to_string());
    set("min.cleanable.dirty.ratio", rng.pick(&["0", "0", "0.1", "0.5"]).to_string());

    let delete_retention_ms = if rng.chance(0.9) { rng.range(300..3_000) } else { 86_400_000 };
    set("delete.retention.ms", delete_retention_ms.to_string());
    match rng.below(8) {
        0 => {
            set("min.compaction.lag.ms", rng.range(500..5_000).to_string());
        }
        1 => {
            set("max.compaction.lag.ms", rng.range(2_000..10_000).to_string());
        }
        2 => {
            set("segment.ms", rng.range(1_000..5_000).to_string());
        }
        _ => {}
    }
    if rng.chance(0.3) {
        set("index.interval.bytes", (1_u64 << rng.range(5..11)).to_string());
    }
    let partitions = *rng.pick(&[1, 1, 2]);
    TopicPlan { name: COMPACTED_TOPIC.to_owned(), partitions, auto: false, sync: default_sync, trim, configs }
}
