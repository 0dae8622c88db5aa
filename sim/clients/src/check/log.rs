//! The events of a history, with indexes that several checkers use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::{CheckContext, Content, Event, TopicFacts, TopicPartition, Trim};
pub use crate::workload::names::FINAL_READER;

/// An indexed history.
#[derive(Default)]
pub struct Log<'a> {
    pub events: &'a [Event],
    topics: BTreeMap<&'a str, TopicFacts>,
    /// The topics whose `cleanup.policy` has `compact`.
    compacted: BTreeSet<&'a str>,
    /// The clients that use old message formats, and whether each one's format has timestamps.
    old_clients: BTreeMap<u32, bool>,
    /// The largest offset of DeleteRecords requests, by partition.
    trimmed: BTreeMap<&'a TopicPartition, i64>,
    /// The results of the final read, by partition.
    pub read_back: BTreeMap<&'a TopicPartition, ReadBack>,
    /// Topics that a client requested to delete.
    pub deleted: Vec<(&'a Arc<str>, uuid::Uuid)>,
    /// When the faults stopped.
    pub healed: Option<Duration>,
    /// Whether the final read completed.
    pub read_back_ended: bool,
}

/// The result of the final read of a partition.
#[derive(Default)]
pub struct ReadBack {
    pub start: i64,
    pub end: i64,
    /// Whether the whole partition was read.
    pub is_whole: bool,
    pub records: BTreeMap<i64, Content>,
    /// Offsets that the broker or the reader considers corrupt.
    pub corrupt: Vec<i64>,
}

/// The partition index that matches all partitions of a topic.
const ANY: i32 = -1;
/// The guarantees of topics outside the plan, such as internal topics: none.
const NO_PROMISE: TopicFacts = TopicFacts { sync: false, trim: Trim::Retention, append_time: false };

impl<'a> Log<'a> {
    /// Indexes the events.
    pub fn new(events: &'a [Event]) -> Self {
        let mut log = Self { events, ..Self::default() };
        for event in events {
            match event {
                Event::Topic { topic, facts } => {
                    log.topics.insert(topic, *facts);
                }
                Event::SettingSent { topic, name, value: Some(policy), .. }
                    if name == "cleanup.policy" && policy.contains("compact") =>
                {
                    log.compacted.insert(topic);
                }
                Event::OldClient { client, has_timestamps } => {
                    log.old_clients.insert(*client, *has_timestamps);
                }
                Event::Healed { at } => log.healed = Some(*at),
                Event::ReadBackEnded => log.read_back_ended = true,
                Event::DeleteRecordsRequested { tp, before } => {
                    let most = log.trimmed.entry(tp).or_insert(*before);
                    *most = (*most).max(*before);
                }
                Event::DeleteTopicRequested { topic, id } => log.deleted.push((topic, *id)),
                Event::ReadBack { tp, start, end, .. } => {
                    let read = log.read_back.entry(tp).or_default();
                    read.start = *start;
                    read.end = *end;
                    read.is_whole = true;
                }
                Event::Read { reader, tp, records, .. } if reader.client == FINAL_READER => {
                    let read = log.read_back.entry(tp).or_default();
                    read.records.extend(records.iter().map(|seen| (seen.offset, seen.content)));
                }
                Event::Corrupt { reader, tp, offset, .. } | Event::BadBytes { reader, tp, offset, .. }
                    if reader.client == FINAL_READER =>
                {
                    log.read_back.entry(tp).or_default().corrupt.push(*offset);
                }
                _ => {}
            }
        }
        log
    }

    /// Returns the guarantees that a topic gives for its records.
    pub fn facts(&self, topic: &str) -> TopicFacts {
        self.topics.get(topic).copied().unwrap_or(NO_PROMISE)
    }

    /// Returns the offset from which the partition may have lost records between the two times. Other records may have reused
    /// those offsets.
    pub fn lost_from(
        &self,
        ctx: &CheckContext,
        tp: &TopicPartition,
        from: Duration,
        to: Duration,
    ) -> Option<i64> {
        let declared = ctx
            .declared_losses
            .iter()
            .filter(|loss| *loss.topic == *tp.topic && [loss.partition, ANY].contains(&tp.partition));
        let firsts = declared
            .filter(|loss| *loss.span.start() <= to && from <= *loss.span.end())
            .map(|loss| loss.first)
            .filter(|first| *first < i64::MAX);
        let may_lose_all = !self.facts(&tp.topic).sync && ctx.lost_between(from, to);
        firsts.chain(may_lose_all.then_some(0)).min()
    }

    /// Whether the partition may have lost records since this time.
    pub fn may_lose(&self, ctx: &CheckContext, tp: &TopicPartition, since: Duration) -> bool {
        self.lost_from(ctx, tp, since, Duration::MAX).is_some()
    }

    /// Whether any partition of the topic may have lost records between the two times.
    pub fn topic_may_lose(&self, ctx: &CheckContext, topic: &str, from: Duration, to: Duration) -> bool {
        self.lost_from(ctx, &TopicPartition::new(&topic.into(), ANY), from, to).is_some()
    }

    /// Whether the topic belongs to the plan.
    pub fn knows(&self, topic: &str) -> bool {
        self.topics.contains_key(topic)
    }

    /// Whether the topic is compacted. The check `compaction` then decides which offsets may lack a record.
    pub fn is_compacted(&self, topic: &str) -> bool {
        self.compacted.contains(topic)
    }

    /// Whether the client's format of records has leader epochs.
    pub fn has_epochs(&self, client: u32) -> bool {
        !self.old_clients.contains_key(&client)
    }

    /// Whether the client's format of records has timestamps.
    pub fn has_timestamps(&self, client: u32) -> bool {
        self.old_clients.get(&client).copied().unwrap_or(true)
    }

    /// The offset below which DeleteRecords may have removed records.
    pub fn trimmed_below(&self, tp: &TopicPartition) -> i64 {
        self.trimmed.get(tp).copied().unwrap_or(0)
    }

    /// Whether a client requested to delete this topic, by its id.
    pub fn was_deleted(&self, tp: &TopicPartition) -> bool {
        self.deleted.iter().any(|(topic, id)| **topic == tp.topic && (id.is_nil() || *id == tp.id))
    }
}
