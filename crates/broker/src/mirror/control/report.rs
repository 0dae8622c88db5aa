//! The entries that both a round and a probe add to their reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_core::mirror::{api::TopicStatus, progress::Reading, topics::found};

use super::reader::View;

pub(super) fn new_topics(view: &View, names: &[String]) -> Vec<TopicStatus> {
    let status = |name: &String| {
        Some(TopicStatus {
            name: name.clone(),
            partitions: found(&view.topics, name)?.leaders.len(),
            ..TopicStatus::default()
        })
    };
    names.iter().filter_map(status).collect()
}

pub(super) fn taken(names: &[String]) -> Vec<String> {
    names
        .iter()
        .map(|name| format!("topic {name} is not copied, since this cluster has a topic of that name"))
        .collect()
}

pub(super) fn count_groups(readings: &BTreeMap<String, Reading>) -> usize {
    let groups: BTreeSet<&Arc<str>> =
        readings.values().flat_map(|reading| &reading.commits).map(|commit| &commit.group).collect();
    groups.len()
}
