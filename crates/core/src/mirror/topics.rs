//! Compares the topics of a source with those of its mirror, and decides what to change here. A response that is partial or outdated
//! changes nothing that the next one could not correct.

use std::collections::BTreeMap;

use norn_protocol::types::{LeaderEpoch, NodeId, TopicId};
use serde::{Deserialize, Serialize};

use super::definition::Selection;
use crate::Millis;
use crate::metadata::{ConfigMap, Image, Topic};

/// The settings that decide which records a topic has. Their effective values are copied, since the source's defaults may differ.
pub const COPIED_SETTINGS: [&str; 11] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];
/// Settings that are copied only where the source's topic sets them itself, to a value that is valid here.
pub const OPTIONAL_SETTINGS: [&str; 4] =
    ["compression.type", "internal.segment.bytes", "segment.bytes", "segment.ms"];

/// The topics that one broker of the source reports, by name.
pub type Listing = BTreeMap<String, Listed>;

/// A topic in the source's metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Listed {
    Found(SourceTopic),
    Missing,
    /// The mirror's user may not read it, and does not learn whether it exists.
    Denied,
    /// Any other error.
    Unavailable,
}

/// A topic that the mirror's user may read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SourceTopic {
    pub id: TopicId,
    /// The leader and leader epoch of each partition.
    pub leaders: Vec<(NodeId, LeaderEpoch)>,
}

/// A change of one mirrored topic, for the controller.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TopicChange {
    Create { name: String, id: TopicId, source_id: TopicId, partitions: i32, configs: ConfigMap, at_ms: i64 },
    Grow { id: TopicId, total: i32 },
    Configure { id: TopicId, configs: ConfigMap },
    Halt { id: TopicId, reason: String },
    CaughtUp { id: TopicId, at_ms: i64, may_lack_tombstones: bool },
}

/// The names of the topics that concern a mirror, grouped by how the mirror treats them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Comparison {
    /// The topics to create here.
    pub new: Vec<String>,
    /// The topics that are being copied, and are still the same at the source.
    pub continued: Vec<String>,
    /// The topics that are being copied, but are missing or changed in the listing. Only [`halt_reason`] decides whether they are
    /// gone.
    pub doubtful: Vec<String>,
    /// The selected topics whose names are already used here, or collide with a name here.
    pub taken: Vec<String>,
    /// The selected topics that cannot be read now.
    pub unreadable: Vec<String>,
}

pub fn found<'a>(listing: &'a Listing, name: &str) -> Option<&'a SourceTopic> {
    match listing.get(name)? {
        Listed::Found(topic) => Some(topic),
        _ => None,
    }
}

/// Returns the source's topic of which this one is a copy. If the source has no topic ids, only a lower partition count reveals a
/// recreated topic.
pub fn original<'a>(listing: &'a Listing, topic: &Topic) -> Option<&'a SourceTopic> {
    let source = found(listing, &topic.name)?;
    let known = topic.origin()?.source_id;
    let is_same = match (known, source.id) {
        (TopicId::NONE, _) | (_, TopicId::NONE) => source.leaders.len() >= topic.partitions().len(),
        _ => known == source.id,
    };
    is_same.then_some(source)
}

pub fn compare(image: &Image, mirror: &str, selection: &Selection, listing: &Listing) -> Comparison {
    let mut sorted = Comparison::default();
    for (topic, _) in image.topics_of_mirror(mirror).into_iter().filter(|(_, origin)| origin.is_copying()) {
        let names =
            if original(listing, topic).is_some() { &mut sorted.continued } else { &mut sorted.doubtful };
        names.push(topic.name.to_string());
    }
    for (name, listed) in listing.iter().filter(|(name, _)| selection.has_topic(name)) {
        match (image.topic_by_name(name), listed) {
            (_, Listed::Missing) => {}
            (Some(topic), _) if topic.origin().is_some_and(|origin| origin.mirror == mirror) => {}
            // The topic was promoted, so the mirror does not create it again even if it was deleted here.
            _ if image.mirror_has_promoted(mirror, name) => {}
            (Some(_), _) => sorted.taken.push(name.clone()),
            (None, _) if image.colliding_topic(name).is_some() => sorted.taken.push(name.clone()),
            (None, Listed::Found(_)) => sorted.new.push(name.clone()),
            (None, Listed::Denied | Listed::Unavailable) => sorted.unreadable.push(name.clone()),
        }
    }
    sorted
}

/// Returns the reason to halt the topic, according to one broker's metadata response. One broker's metadata may be outdated, so
/// the topic halts only if each broker of the source gives a reason.
pub fn halt_reason(listing: &Listing, topic: &Topic) -> Option<&'static str> {
    match listing.get(&*topic.name)? {
        Listed::Missing => Some("it was deleted at the source"),
        Listed::Found(_) if original(listing, topic).is_none() => {
            Some("it was deleted and created again at the source")
        }
        _ => None,
    }
}

/// The changes for a topic that is new or continued, with the source's settings if they could be read.
pub fn changes(
    image: &Image,
    name: &str,
    source: &SourceTopic,
    configs: Option<&ConfigMap>,
    time_and_id: (Millis, impl FnOnce() -> TopicId),
) -> Vec<TopicChange> {
    let (now, new_id) = time_and_id;
    let partitions = source.leaders.len() as i32;
    let Some(topic) = image.topic_by_name(name) else {
        // Under this cluster's defaults, the topic could lose records that the source keeps (KAFKA-12254).
        let Some(configs) = configs.cloned() else { return vec![] };
        let name = name.to_owned();
        let source_id = source.id;
        return vec![TopicChange::Create {
            name,
            id: new_id(),
            source_id,
            partitions,
            configs,
            at_ms: now.0,
        }];
    };
    let mut configs = configs.cloned().unwrap_or_default();
    configs.retain(|name, value| topic.configs.get(name) != Some(value));

    let mut needed = vec![];
    if !configs.is_empty() {
        needed.push(TopicChange::Configure { id: topic.id, configs });
    }
    if partitions > topic.partition_count() {
        needed.push(TopicChange::Grow { id: topic.id, total: partitions });
    }
    needed
}

/// Merges another source broker's listing into this one: additional topics and partitions, and newer leaders.
pub fn merge(listing: &mut Listing, other: Listing) {
    for (name, said) in other {
        match (listing.entry(name).or_insert(Listed::Missing), said) {
            (Listed::Found(known), Listed::Found(said)) if known.id == said.id => {
                merge_leaders(&mut known.leaders, &said.leaders);
            }
            (Listed::Found(_) | Listed::Denied, _) | (_, Listed::Missing) => {}
            (known, said) => *known = said,
        }
    }
}

fn merge_leaders(known: &mut Vec<(NodeId, LeaderEpoch)>, said: &[(NodeId, LeaderEpoch)]) {
    for ((leader, epoch), (said_leader, said_epoch)) in known.iter_mut().zip(said) {
        if *said_epoch > *epoch {
            *leader = *said_leader;
            *epoch = *said_epoch;
        }
    }
    let further = said.get(known.len()..).unwrap_or_default();
    known.extend_from_slice(further);
}
