//! The final read: a new client reads all records and all committed offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use uuid::Uuid;

use super::admin::{describe_configs, list_topics, setting};
use super::committer::check_committed;
use super::plan::IDLE_TOPIC;
use super::reading::{
    MAX_TIMESTAMP, Reading, TRANSFERRED_IN_TIME, earliest, epoch_end, latest, list_offset, read_to,
};
use super::{Actor, OFFSETS_TOPIC, group_plan, mirrored, txn_plan};
use crate::check::{Event, Seen, TopicPartition};
use crate::client::FetchLimits;

/// The number of records per partition to look up by timestamp and epoch.
const LOOK_UPS: u64 = 4;

/// Reads all topics and all groups.
pub async fn run(actor: &mut Actor) {
    settings(actor).await;
    expect_compacted_offsets(actor).await;
    let topics = topics(actor).await;
    for topic in actor.plan.topics.iter().filter(|topic| !topic.auto && !topics.contains_key(&topic.name)) {
        actor.record(Event::TopicMissing { topic: topic.name.as_str().into(), at: actor.history().now() });
    }

    let is_read_here = |name: &str| {
        !name.starts_with(IDLE_TOPIC)
            && !name.starts_with(group_plan::PREFIX)
            && !name.starts_with(mirrored::PREFIX)
            && !txn_plan::TOPICS.contains(&name)
    };
    for (name, (id, partitions)) in topics.into_iter().filter(|(name, _)| is_read_here(name)) {
        let name: Arc<str> = name.into();
        // Short-lived topics are identified by their id.
        let id = if name.starts_with("own-") { id } else { Uuid::nil() };
        for partition in partitions {
            read(actor, &TopicPartition { topic: name.clone(), id, partition }).await;
        }
    }
    actor.record(Event::ReadBackEnded);
    wait_for_news(actor).await;
    groups(actor).await;
}

/// All topics except internal ones, with ids and partitions.
async fn topics(actor: &mut Actor) -> BTreeMap<String, (Uuid, Vec<i32>)> {
    loop {
        let connection = actor.cluster.any().await;
        if let Ok(topics) = list_topics(actor, &connection, 10).await {
            let described =
                topics.into_iter().map(|topic| (topic.name.to_string(), (topic.id, topic.partitions)));
            return described.collect();
        }
        actor.cluster.pause().await;
    }
}

/// Describes the configuration of the plan's topics.
async fn settings(actor: &mut Actor) {
    for topic in &actor.plan.clone().topics {
        loop {
            let connection = actor.cluster.any().await;
            if describe_configs(actor, &connection, &topic.name).await.is_ok() {
                break;
            }
            actor.cluster.pause().await;
        }
    }
}

/// Checks that the offsets topic is compacted, since committed offsets must not expire with their records.
async fn expect_compacted_offsets(actor: &mut Actor) {
    loop {
        let connection = actor.cluster.any().await;
        if let Ok(policy) = setting(actor, &connection, OFFSETS_TOPIC, "cleanup.policy").await {
            if policy.as_ref().is_some_and(|policy| policy != "compact") {
                actor.unexpected(format!("{OFFSETS_TOPIC} has the cleanup.policy {policy:?}"));
            }
            return;
        }
        actor.cluster.pause().await;
    }
}

/// Reads a partition from start to end.
async fn read(actor: &mut Actor, tp: &TopicPartition) {
    let start = earliest(actor, tp).await;
    let end = latest(actor, tp).await;
    let mut reading = Reading::for_all();
    reading.seek(actor, tp, start);
    let ends = BTreeMap::from([((tp.topic.to_string(), tp.partition), end)]);
    read_to(actor, &mut reading, &ends, TRANSFERRED_IN_TIME).await;
    look_up(actor, tp).await;
    // Retention may remove records during the read.
    let start = earliest(actor, tp).await.max(start);
    actor.record(Event::ReadBack { tp: tp.clone(), start, end, at: actor.history().now() });
}

/// Waits for records at the end of a topic that is no longer written to, as idle consumers do. Errors are ignored.
async fn wait_for_news(actor: &mut Actor) {
    let Some(topic) = actor.plan.topics.iter().find(|topic| !topic.auto).cloned() else { return };
    let mut reading = Reading::new(true);
    for tp in TopicPartition::all(&topic.name, topic.partitions) {
        let end = latest(actor, &tp).await;
        reading.seek(actor, &tp, end);
    }
    let limits =
        FetchLimits { max_wait_ms: 500, min_bytes: 1, max_bytes: 1 << 20, partition_max_bytes: 1 << 20 };
    // The first response of each leader has all partitions, and opens a session.
    for _ in 0..2 * actor.plan.replication_factor {
        let _ = reading.poll(actor, limits).await;
    }
}

/// Looks up some of the records by timestamp and epoch. Errors are ignored.
async fn look_up(actor: &mut Actor, tp: &TopicPartition) {
    let reader = actor.cluster.client();
    let picked = actor.history().with(|events| {
        // The last read event concerns this partition, if any records were read.
        let recent = events.iter().rev().take_while(|event| !matches!(event, Event::ReadBack { .. }));
        let batches = recent.filter_map(|event| match event {
            Event::Read { reader: by, tp: of, records, .. } if by.client == reader && of == tp => {
                Some(records)
            }
            _ => None,
        });
        let read: Vec<&Seen> = batches.flatten().collect();
        let rng = actor.cluster.rng();
        let count = LOOK_UPS.min(read.len() as u64);
        (0..count).map(|_| read[rng.below(read.len() as u64) as usize].clone()).collect::<Vec<Seen>>()
    });
    if picked.is_empty() {
        return;
    }

    let (connection, _) = actor.cluster.leader(&tp.topic, tp.partition).await;
    for Seen { timestamp, epoch, .. } in picked {
        let time = timestamp + actor.cluster.rng().below(3) as i64 - 1;
        let _ = list_offset(actor, &connection, tp, time).await;
        let _ = epoch_end(actor, &connection, tp, epoch).await;
    }
    let _ = list_offset(actor, &connection, tp, MAX_TIMESTAMP).await;
}

/// Fetches the committed offsets of all groups in the history.
async fn groups(actor: &mut Actor) {
    let committed = actor.history().with(|events| {
        let mut groups: BTreeMap<Arc<str>, BTreeSet<TopicPartition>> = BTreeMap::new();
        for event in events {
            match event {
                Event::CommitSent { group, tp, .. } => {
                    groups.entry(group.clone()).or_default().insert(tp.clone());
                }
                // The group of a short-lived topic has the topic's name, and loses its offsets when the topic is deleted.
                Event::DeleteTopicRequested { topic, .. } => drop(groups.remove(topic)),
                _ => {}
            }
        }
        groups
    });
    for (group, partitions) in committed {
        check_committed(actor, &group, &partitions.into_iter().collect::<Vec<_>>()).await;
    }
}
