//! The facts that the traffic of a run has shown, within a limit of memory. Pure.
//!
//! A request may name a topic that is deleted and created again. So the traffic of a topic is detached before its
//! deletion, together with its logs, and the name starts afresh.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use norn_env::clock::Duration;
use norn_protocol::ApiKey;
use uuid::Uuid;

use super::coverage::Omission;
use super::log::{Fingerprint, Log, Logs, Reading, Stored, Topic, record_count};
use super::moment::{Moment, Window};
use super::traffic::{
    Attempt, Commit, CommitKind, Deliveries, History, Partitions, Start, TopicKey, Traffic, last_change,
};
use super::transactions::Transactions;

/// The recording's memory. It is enough for four million records in large batches, or 400,000 single ones.
const BYTES_MAX: usize = 96 << 20;
/// The estimated size of an entry of a list or a map, without its names and records.
pub const ENTRY_BYTES: usize = 192;
/// An idle consumer repeats its fetch. This number of a client id's latest starts is searched for such a repetition.
const RECENT_STARTS: usize = 8;
/// How long a node may go on accepting records for a deleted topic. The controller fences a node that lags for longer.
const DELETION_LAG: Duration = Duration::from_secs(2);

/// The log end offsets before the run, by topic id and partition.
pub type EarlierEnds = BTreeMap<(Uuid, i32), i64>;

#[derive(Default)]
pub struct Group {
    /// Whether a consumer has joined the group, instead of assigning its own partitions.
    pub has_members: bool,
    /// The requests to delete the group or some of its offsets.
    pub deletions: Vec<Moment>,
}

/// A topic whose deletion was requested.
pub struct Preserved {
    pub topic: Topic,
    traffic: Vec<Partitions>,
    detached_at: Moment,
    /// `None` if the topic could not be read in time.
    pub reading: Option<Reading>,
}

impl Preserved {
    pub fn history(&self) -> History<'_> {
        History(self.traffic.iter().collect())
    }
}

#[derive(Default)]
pub struct Recording {
    topics: BTreeMap<TopicKey, Partitions>,
    preserved: BTreeMap<Uuid, Preserved>,
    /// The end of the last request that may have deleted a topic of this name. `None` stands for any name.
    deleted_at: BTreeMap<Option<String>, Moment>,
    pub groups: BTreeMap<String, Group>,
    /// The groups that each client id has named, each with the first request that did.
    pub groups_of: BTreeMap<String, BTreeMap<String, Moment>>,
    /// The fetches that returned records to a client id or a group a second time, in any topic. Sorted.
    refetches: Vec<Moment>,
    /// The client ids that KafkaJS has used.
    pub kafkajs_clients: BTreeSet<String>,
    pub transactions: Transactions,
    pub earlier_ends: EarlierEnds,
    /// Each omission with the last moment that it affects.
    omissions: BTreeMap<Omission, Moment>,
    /// Whether a request of a consumer or a transaction is missing, so that neither can be checked.
    pub has_gaps: bool,
    bytes: usize,
}

impl Recording {
    fn omit(&mut self, omission: Omission, at: Moment) {
        let last = self.omissions.entry(omission).or_insert(at);
        *last = at.max(*last);
    }

    pub fn omissions_since(&self, since: Moment) -> Vec<Omission> {
        let recent = self.omissions.iter().filter(|(_, at)| **at >= since);
        recent.map(|(omission, _)| omission.clone()).collect()
    }

    /// Notes that a request of this API is not in the recording, and disables the checks that need all of them.
    pub fn missed(&mut self, api: ApiKey, reason: Omission, at: Moment) {
        match api {
            ApiKey::Produce | ApiKey::ApiVersions => self.omit(reason, at),
            ApiKey::DeleteTopics => self.topic_deleted(None, at),
            _ => {
                self.has_gaps = true;
                self.omit(reason, Moment::END);
            }
        }
    }

    fn has_space_for(&self, bytes: usize) -> bool {
        self.bytes + self.transactions.bytes + bytes < BYTES_MAX
    }

    /// Whether another entry with this number of records fits. After the first that does not, nothing does.
    pub fn admits(&mut self, records: usize) -> bool {
        if self.has_space_for(records * size_of::<Fingerprint>()) {
            return true;
        }
        self.bytes = self.bytes.max(BYTES_MAX);
        self.has_gaps = true;
        self.omit(Omission::Full, Moment::END);
        false
    }

    /// The transactions, unless the recording is full.
    pub fn transactions_mut(&mut self) -> Option<&mut Transactions> {
        self.admits(0).then_some(&mut self.transactions)
    }

    /// The end of the last request that may have deleted a topic of this name.
    fn last_deletion(&self, name: &str) -> Option<Moment> {
        if self.deleted_at.is_empty() {
            return None;
        }
        self.deleted_at.get(&Some(name.to_owned())).max(self.deleted_at.get(&None)).copied()
    }

    /// Whether a request raced with the deletion of its topic, so that it may concern a successor as well.
    fn is_ambiguous(&self, topic: &TopicKey, sent_at: Moment) -> bool {
        matches!(topic, TopicKey::Name(name) if self.last_deletion(name) > Some(sent_at))
    }

    /// Whether a node may not yet know that the topic that a request names was deleted.
    pub fn follows_deletion(&self, topic: &TopicKey, sent_at: Moment) -> bool {
        let TopicKey::Name(name) = topic else { return false };
        self.last_deletion(name).is_some_and(|deleted_at| sent_at < deleted_at.plus(DELETION_LAG))
    }

    fn traffic_mut(&mut self, topic: &TopicKey, partition: i32) -> Option<&mut Traffic> {
        if !self.admits(0) {
            return None;
        }
        let partitions = self.topics.entry(topic.clone()).or_default();
        if !partitions.contains_key(&partition) {
            // The first entry of each of its maps allocates a whole node.
            self.bytes += 16 * ENTRY_BYTES;
            if let TopicKey::Name(name) = topic {
                self.bytes += name.len();
            }
        }
        Some(partitions.entry(partition).or_default())
    }

    /// The traffic to which a write or a commit is added.
    fn changed_traffic(&mut self, topic: &TopicKey, partition: i32, sent_at: Moment) -> Option<&mut Traffic> {
        if let TopicKey::Name(name) = topic
            && self.is_ambiguous(topic, sent_at)
            && self.admits(0)
        {
            self.bytes += ENTRY_BYTES + name.len();
            self.omit(Omission::Deleted(name.clone()), sent_at);
            return None;
        }
        let traffic = self.traffic_mut(topic, partition)?;
        traffic.changed_at = traffic.changed_at.max(Some(sent_at));
        Some(traffic)
    }

    pub fn kafkajs_connected(&mut self, client: &str) {
        if self.admits(0) && self.kafkajs_clients.insert(client.to_owned()) {
            self.bytes += ENTRY_BYTES + client.len();
        }
    }

    pub fn produced(&mut self, topic: &TopicKey, attempt: Attempt) {
        let bytes = ENTRY_BYTES + attempt.client.len() + size_of_val(&*attempt.records);
        let Some(traffic) = self.changed_traffic(topic, attempt.partition, attempt.sent_at) else { return };
        traffic.attempts.push(attempt);
        self.bytes += bytes;
    }

    /// Enters a fetch from `start` that has returned the offsets before `end`, which may be none.
    pub fn fetched(&mut self, topic: &TopicKey, partition: i32, client: &str, start: Start, end: i64) {
        let offsets = start.offset..end;
        if offsets.is_empty() && self.is_ambiguous(topic, start.sent_at) {
            return;
        }
        if self.was_delivered(topic, partition, client, &offsets) && self.admits(0) {
            let index = self.refetches.partition_point(|at| *at < start.sent_at);
            self.refetches.insert(index, start.sent_at);
            self.bytes += 2 * size_of::<Moment>();
        }

        let Some(traffic) = self.traffic_mut(topic, partition) else { return };
        let Deliveries { all, repeated, repeated_at, starts } =
            traffic.deliveries.entry(client.to_owned()).or_default();
        let before = all.range_count() + repeated.range_count() + starts.len();

        let continues = all.last_from(start.offset).is_some_and(|known| known.end >= start.offset);
        let is_known = starts.iter().rev().take(RECENT_STARTS).any(|known| known.offset == start.offset);
        if !continues && !is_known {
            starts.push(start);
        }
        for overlap in all.insert(offsets) {
            repeated.insert(overlap);
            *repeated_at = start.sent_at;
        }

        let after = all.range_count() + repeated.range_count() + starts.len();
        self.bytes += after.saturating_sub(before) * (ENTRY_BYTES + client.len());
    }

    /// Whether one of the offsets has already gone to this client id, or to another client id of one of its groups.
    fn was_delivered(&self, topic: &TopicKey, partition: i32, client: &str, offsets: &Range<i64>) -> bool {
        let Some(traffic) = self.topics.get(topic).and_then(|partitions| partitions.get(&partition)) else {
            return false;
        };
        let mut recipients = traffic.deliveries.iter().filter(|(_, fetched)| fetched.all.overlaps(offsets));
        recipients.any(|(other, _)| other == client || self.have_common_group(client, other))
    }

    fn have_common_group(&self, client: &str, other: &str) -> bool {
        let (Some(groups), Some(others)) = (self.groups_of.get(client), self.groups_of.get(other)) else {
            return false;
        };
        groups.keys().any(|group| others.contains_key(group))
    }

    /// The number of fetches in the period after which a consumer may have processed records again.
    pub fn refetch_count(&self, period: Window) -> usize {
        let first = self.refetches.partition_point(|at| *at < period.since);
        self.refetches[first..].partition_point(|at| *at <= period.until)
    }

    pub fn listed(&mut self, topic: &TopicKey, partition: i32, offset: i64, sent_at: Moment) {
        let Some(traffic) = self.traffic_mut(topic, partition) else { return };
        let first = traffic.listed.entry(offset).or_insert(sent_at);
        if sent_at <= *first {
            *first = sent_at;
            self.bytes += ENTRY_BYTES;
        }
    }

    pub fn committed(&mut self, topic: &TopicKey, partition: i32, group: &str, commit: Commit) {
        // An idle consumer commits the same offset for ever.
        let traffic = self.topics.get(topic).and_then(|partitions| partitions.get(&partition));
        let last = traffic.and_then(|traffic| traffic.commits.get(group)?.last());
        let is_repeated = last.is_some_and(|last| last.offset == commit.offset && last.kind == commit.kind);
        if is_repeated && commit.kind == CommitKind::Own {
            return;
        }

        let mut bytes = if last.is_none() { ENTRY_BYTES + group.len() } else { 2 * size_of::<Commit>() };
        if let CommitKind::Outside { client, .. } = &commit.kind {
            bytes += client.len();
        }
        let Some(traffic) = self.changed_traffic(topic, partition, commit.sent_at) else { return };
        traffic.commits.entry(group.to_owned()).or_default().push(commit);
        self.bytes += bytes;
    }

    pub fn group_named(&mut self, client: &str, group: &str, sent_at: Moment) {
        if !self.admits(0) {
            return;
        }
        let groups = self.groups_of.entry(client.to_owned()).or_default();
        if !groups.contains_key(group) {
            groups.insert(group.to_owned(), sent_at);
            self.groups.entry(group.to_owned()).or_default();
            self.bytes += 3 * ENTRY_BYTES + client.len() + 2 * group.len();
        }
    }

    pub fn group_joined(&mut self, client: &str, group: &str, sent_at: Moment) {
        self.group_named(client, group, sent_at);
        if let Some(group) = self.groups.get_mut(group) {
            group.has_members = true;
        }
    }

    pub fn offsets_deleted(&mut self, group: &str, sent_at: Moment) {
        if !self.admits(0) {
            return;
        }
        if let Some(group) = self.groups.get_mut(group) {
            group.deletions.push(sent_at);
            self.bytes += 2 * size_of::<Moment>();
        }
    }

    /// Separates the traffic of a topic from all later traffic under its name.
    pub fn detach(&mut self, topic: &Topic, at: Moment) {
        let traffic: Vec<Partitions> =
            keys_of(topic).iter().filter_map(|key| self.topics.remove(key)).collect();
        if traffic.is_empty() {
            return;
        }
        let empty =
            || Preserved { topic: topic.clone(), traffic: Vec::new(), detached_at: at, reading: None };
        let preserved = self.preserved.entry(topic.id).or_insert_with(empty);
        if traffic.iter().any(|partitions| last_change(partitions).is_some()) {
            preserved.reading = None;
        }
        preserved.detached_at = at;
        preserved.traffic.extend(traffic);
    }

    /// Keeps the logs of a topic that was detached, if they fit.
    pub fn preserve(&mut self, id: Uuid, reading: Reading) {
        let entries = reading.logs.len() + reading.committed.values().map(BTreeMap::len).sum::<usize>();
        let bytes = record_count(&reading.logs) * size_of::<Stored>() + entries * ENTRY_BYTES;
        if !self.has_space_for(bytes) {
            return;
        }
        if let Some(preserved) = self.preserved.get_mut(&id) {
            preserved.reading = Some(reading);
            self.bytes += bytes;
        }
    }

    /// Drops the traffic under a deleted topic's name that was not detached, or that under all names if it is unknown.
    pub fn topic_deleted(&mut self, name: Option<&str>, at: Moment) {
        // A full recording gains no traffic that could be mistaken for that of the old topic.
        if self.admits(0) {
            self.bytes += ENTRY_BYTES + name.map_or(0, str::len);
            self.deleted_at.insert(name.map(str::to_owned), at);
        }

        let mut omitted = Vec::new();
        self.topics.retain(|key, partitions| match key {
            TopicKey::Name(used) if name.is_none_or(|name| name == used) => {
                omitted.push((used.clone(), last_change(partitions)));
                false
            }
            _ => true,
        });
        for (name, changed_at) in omitted {
            if let Some(changed_at) = changed_at {
                self.omit(Omission::Deleted(name), changed_at);
            }
        }
    }

    fn was_deleted(&self, preserved: &Preserved) -> bool {
        self.last_deletion(&preserved.topic.name) > Some(preserved.detached_at)
    }

    /// The traffic of a topic that the cluster lists. It includes the traffic before a deletion that was refused.
    pub fn history(&self, topic: &Topic) -> History<'_> {
        let mut traffic: Vec<&Partitions> =
            keys_of(topic).iter().filter_map(|key| self.topics.get(key)).collect();
        if let Some(preserved) =
            self.preserved.get(&topic.id).filter(|preserved| !self.was_deleted(preserved))
        {
            traffic.extend(&preserved.traffic);
        }
        History(traffic)
    }

    pub fn deleted_topics(&self, listed: &[Topic]) -> Vec<&Preserved> {
        let ids: BTreeSet<Uuid> = listed.iter().map(|topic| topic.id).collect();
        let is_gone =
            |preserved: &&Preserved| self.was_deleted(preserved) || !ids.contains(&preserved.topic.id);
        self.preserved.values().filter(is_gone).collect()
    }

    pub fn has_changes_since(&self, since: Moment) -> bool {
        let preserved = self.preserved.values().flat_map(|preserved| &preserved.traffic);
        History(self.topics.values().chain(preserved).collect()).has_changes_since(since)
    }

    /// Whether there are writes or commits for a topic that the cluster does not list.
    pub fn has_unlisted_topic(&self, listed: &[Topic], since: Moment) -> bool {
        let keys: BTreeSet<TopicKey> = listed.iter().flat_map(keys_of).collect();
        self.topics
            .iter()
            .any(|(key, partitions)| !keys.contains(key) && last_change(partitions) >= Some(since))
    }

    /// A log for each partition, which starts after the data of earlier runs.
    pub fn empty_logs(&self, topic: &Topic) -> Logs {
        let first = |partition: i32| self.earlier_ends.get(&(topic.id, partition)).copied().unwrap_or(0);
        topic.partitions.iter().map(|partition| (*partition, Log::starting_at(first(*partition)))).collect()
    }
}

fn keys_of(topic: &Topic) -> [TopicKey; 2] {
    [TopicKey::Name(topic.name.clone()), TopicKey::Id(topic.id)]
}
