//! Records each topic's wanted replication factor and its manual assignments, so that a repair never undoes an operator's work.

use std::collections::BTreeSet;

use norn_protocol::types::{PartitionIndex, TopicId};

use crate::controller::draft::Draft;
use crate::metadata::{FeatureLevel, Image, Record, Topic, WantedPlacement};

/// What an operator's request has done to the partitions of one topic.
#[derive(Debug, Default)]
pub struct ManualChange {
    pub partitions: BTreeSet<PartitionIndex>,
    pub changes_factor: bool,
}

/// The record that stores the placement; `None` if the topic has it already, or below feature level 9.
pub fn record(image: &Image, id: TopicId, placement: WantedPlacement) -> Option<Record> {
    let stored = image.topic(id).and_then(|topic| topic.wanted_placement());
    if !image.has_level(FeatureLevel::SAFE_DEFAULTS) || stored.is_some_and(|stored| **stored == placement) {
        return None;
    }
    Some(Record::TopicPlacement { id, placement })
}

/// The record of an operator's change, which `topic` shows already if it changes a factor.
///
/// The partition with the fewest replicas sets the wanted factor. Otherwise a change of one partition would spread to the others.
pub fn record_of_manual(image: &Image, topic: &Topic, change: ManualChange) -> Option<Record> {
    let mut placement = present(topic);
    placement.manual.extend(change.partitions);
    if change.changes_factor {
        placement.factor = smallest_factor(topic);
        placement.factor_min = placement.factor;
    }
    record(image, topic.id, placement)
}

/// Lets repairs cover all partitions, now that a balance has overridden their assignments. It has skipped those that are moving.
pub fn adopt_all(draft: &mut Draft<'_>) {
    let image = draft.image().clone();
    for topic in image.topics() {
        let mut placement = present(topic);
        placement.manual.retain(|index| {
            topic.partition(*index).is_some_and(|partition| partition.reassignment.is_some())
        });
        if let Some(record) = record(&image, topic.id, placement) {
            draft.write_splitting(&record);
        }
    }
}

/// The stored placement. An operator may have assigned any partition of an older topic, unless that topic is internal.
fn present(topic: &Topic) -> WantedPlacement {
    if let Some(stored) = topic.wanted_placement() {
        return WantedPlacement::clone(stored);
    }
    let mut placement = WantedPlacement::with_factor(smallest_factor(topic));
    if !topic.is_internal() {
        placement.manual.extend(topic.partitions().map(|(index, _)| index));
    }
    placement
}

fn smallest_factor(topic: &Topic) -> usize {
    topic.partitions().map(|(_, partition)| partition.target().len()).min().unwrap_or(1)
}
