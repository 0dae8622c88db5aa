//! What a member of the consumer protocol subscribes to, and the ids by which its assignments name topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use norn_env::seeded::Stream;
use uuid::Uuid;

use super::actor::Actor;
use super::admin::list_topics;
use super::group_plan::{LASTING, SHORT_LIVED};
use crate::check::TopicPartition;

/// The first version of Metadata with the ids of topics.
pub const WITH_IDS: i16 = 10;
const ALL: [&str; 3] = [LASTING[0], LASTING[1], SHORT_LIVED];
/// Patterns, and the topics that each matches. A pattern must match the whole name.
const PATTERNS: [(&str, &[&str]); 4] =
    [("sub-.*", &ALL), ("sub-[ax]", &[LASTING[0], SHORT_LIVED]), ("sub|sub-b", &[LASTING[1]]), ("ub-.", &[])];

/// A subscription: topic names and a regex. Both may be empty.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Subscription {
    pub names: Vec<String>,
    pub pattern: String,
}

impl Subscription {
    pub fn to(names: &[&str]) -> Self {
        Self { names: names.iter().map(|name| (*name).to_owned()).collect(), pattern: String::new() }
    }

    pub fn draw(rng: &Stream) -> Self {
        let some = Self::to(&ALL.into_iter().filter(|_| rng.chance(0.6)).collect::<Vec<_>>());
        let pattern = rng.pick(&PATTERNS).0.to_owned();
        match rng.below(10) {
            0 => Self::default(),
            1 | 2 => Self { names: vec![], pattern },
            3 => Self { pattern, ..some },
            4..7 => some,
            _ => Self::to(&ALL),
        }
    }

    pub fn has(&self, topic: &str) -> bool {
        self.names.iter().any(|name| name == topic)
            || PATTERNS.iter().any(|(pattern, topics)| *pattern == self.pattern && topics.contains(&topic))
    }
}

/// The ids of the topics that are never deleted. Any other id belongs to the short-lived topic.
#[derive(Clone, Debug, Default)]
pub struct TopicIds(BTreeMap<Arc<str>, Uuid>);

impl TopicIds {
    /// Looks up the ids of these topics. Retries until a broker lists them all.
    pub async fn new(actor: &mut Actor, names: &[&str]) -> Self {
        loop {
            let connection = actor.cluster.any().await;
            let listed = list_topics(actor, &connection, WITH_IDS).await.unwrap_or_default();
            let wanted = listed.into_iter().filter(|topic| names.contains(&&*topic.name));
            let ids: BTreeMap<_, _> = wanted.map(|topic| (topic.name, topic.id)).collect();
            if ids.len() == names.len() {
                return Self(ids);
            }
            actor.cluster.hang_up();
            actor.cluster.pause().await;
        }
    }

    pub fn partition(&self, id: Uuid, partition: i32) -> TopicPartition {
        match self.0.iter().find(|(_, known)| **known == id) {
            Some((topic, _)) => TopicPartition::new(topic, partition),
            None => TopicPartition { topic: SHORT_LIVED.into(), id, partition },
        }
    }

    /// Groups the partition indexes by topic id.
    pub fn by_id(&self, partitions: &BTreeSet<TopicPartition>) -> BTreeMap<Uuid, Vec<i32>> {
        let mut by_id: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
        for tp in partitions {
            by_id.entry(self.0.get(&tp.topic).copied().unwrap_or(tp.id)).or_default().push(tp.partition);
        }
        by_id
    }
}
