//! The facts that the traffic of a run has shown, within a limit of memory. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use norn_protocol::ApiKey;
use uuid::Uuid;

use super::findings::Omission;
use super::log::{Fingerprint, Log, Logs, Topic};
use super::ranges::Ranges;

/// The ledger's memory. It is enough for four million records in large batches, or 300,000 single ones.
const BYTES_MAX: usize = 64 << 20;
/// The estimated size of an entry of a list or a map, without its names and records.
const ENTRY_BYTES: usize = 160;

/// A position in the order in which the relays have seen requests and responses.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Moment(pub u64);

/// A topic as a request names it. One client may use both forms.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TopicKey {
    Name(String),
    Id(Uuid),
}

impl TopicKey {
    pub fn new(name: &str, id: Uuid) -> TopicKey {
        if id.is_nil() {
            TopicKey::Name(name.to_owned())
        } else {
            TopicKey::Id(id)
        }
    }
}

/// The result of an attempt, as its producer knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Acknowledged { base_offset: i64 },
    Rejected { code: i16 },
    Unanswered,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProducerKind {
    Plain,
    Idempotent,
    Transactional,
}

/// One batch of one Produce request.
pub struct Attempt {
    pub client: String,
    pub partition: i32,
    pub producer: ProducerKind,
    pub acks: i16,
    pub sent_at: Moment,
    pub ended_at: Moment,
    pub outcome: Outcome,
    pub records: Box<[Fingerprint]>,
}

impl Attempt {
    pub fn is_acknowledged(&self) -> bool {
        matches!(self.outcome, Outcome::Acknowledged { .. })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CommitKind {
    /// An accepted commit of a member, or the commit of a transaction.
    Own,
    /// An accepted commit from outside the group, as when an administrator resets its offsets.
    Reset,
    /// A reset with an error or without a response. After a timeout it may still have taken effect.
    UnconfirmedReset,
}

#[derive(Clone, Copy)]
pub struct Commit {
    pub sent_at: Moment,
    pub offset: i64,
    pub kind: CommitKind,
}

/// A partition for which a group commits offsets.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupPartition {
    pub group: String,
    pub topic: TopicKey,
    pub partition: i32,
}

/// The offsets of a partition that were sent to a client id.
#[derive(Default)]
pub struct Deliveries {
    pub all: Ranges,
    pub repeated: Ranges,
    /// The offsets at which the client has begun a new range, each with the moment of its request.
    pub starts: Vec<(i64, Moment)>,
}

/// The traffic of a partition under one form of its topic's key.
#[derive(Default)]
pub struct Traffic {
    attempts: Vec<Attempt>,
    /// The deliveries by client id.
    pub deliveries: BTreeMap<String, Deliveries>,
    /// The commits by group.
    pub commits: BTreeMap<String, Vec<Commit>>,
    /// The offsets that ListOffsets has returned, each with its first request.
    pub listed: BTreeMap<i64, Moment>,
}

#[derive(Default)]
struct Transaction {
    continued_at: Option<Moment>,
    ended_at: Option<Moment>,
    /// The commits that await the end of the transaction. The keys stay, so that their memory counts once.
    commits: BTreeMap<GroupPartition, Option<Commit>>,
}

/// The log end offsets before the run, by topic id and partition.
pub type EarlierEnds = BTreeMap<(Uuid, i32), i64>;

pub struct Ledger {
    pub topics: BTreeMap<TopicKey, BTreeMap<i32, Traffic>>,
    /// The groups that each client id has named.
    pub groups_of: BTreeMap<String, BTreeSet<String>>,
    pub earlier_ends: EarlierEnds,
    pub omissions: BTreeSet<Omission>,
    /// No request of a consumer is missing. Otherwise a record may have been delivered unseen.
    pub knows_consumers: bool,
    transactions: BTreeMap<String, Transaction>,
    bytes: usize,
}

impl Default for Ledger {
    fn default() -> Ledger {
        Ledger {
            topics: BTreeMap::new(),
            groups_of: BTreeMap::new(),
            earlier_ends: EarlierEnds::new(),
            omissions: BTreeSet::new(),
            knows_consumers: true,
            transactions: BTreeMap::new(),
            bytes: 0,
        }
    }
}

impl Ledger {
    /// Notes that a request of this API is not in the ledger, and disables the checks that need all of them.
    pub fn missed(&mut self, api: ApiKey, reason: Omission) {
        self.omissions.insert(reason);
        match api {
            ApiKey::Produce => {}
            ApiKey::DeleteTopics => self.topic_deleted(None),
            _ => self.knows_consumers = false,
        }
    }

    /// Whether another entry with this number of records fits. After the first that does not, nothing does.
    pub fn admits(&mut self, records: usize) -> bool {
        if self.bytes + records * size_of::<Fingerprint>() < BYTES_MAX {
            return true;
        }
        self.bytes = self.bytes.max(BYTES_MAX);
        self.knows_consumers = false;
        self.omissions.insert(Omission::Full);
        false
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

    pub fn produced(&mut self, topic: &TopicKey, attempt: Attempt) {
        let bytes = ENTRY_BYTES + attempt.client.len() + size_of_val(&*attempt.records);
        let Some(traffic) = self.traffic_mut(topic, attempt.partition) else { return };
        traffic.attempts.push(attempt);
        self.bytes += bytes;
    }

    pub fn delivered(
        &mut self,
        topic: &TopicKey,
        partition: i32,
        client: &str,
        offsets: Range<i64>,
        sent_at: Moment,
    ) {
        if offsets.is_empty() {
            return;
        }
        let Some(traffic) = self.traffic_mut(topic, partition) else { return };
        let Deliveries { all, repeated, starts } = traffic.deliveries.entry(client.to_owned()).or_default();
        let before = all.range_count() + repeated.range_count() + starts.len();
        if all.last_from(offsets.start).is_none_or(|known| known.end < offsets.start) {
            starts.push((offsets.start, sent_at));
        }
        repeated.insert_all(all.insert(offsets));
        let after = all.range_count() + repeated.range_count() + starts.len();
        self.bytes += after.saturating_sub(before) * (ENTRY_BYTES + client.len());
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
        let Some(traffic) = self.traffic_mut(topic, partition) else { return };
        let commits = traffic.commits.entry(group.to_owned()).or_default();

        // An idle consumer commits the same offset for ever.
        let is_repeated =
            commits.last().is_some_and(|last| last.offset == commit.offset && last.kind == commit.kind);
        if is_repeated && commit.kind == CommitKind::Own {
            return;
        }
        let bytes = if commits.is_empty() { ENTRY_BYTES + group.len() } else { 2 * size_of::<Commit>() };
        commits.push(commit);
        self.bytes += bytes;
    }

    pub fn group_named(&mut self, client: &str, group: &str) {
        if self.admits(0) && self.groups_of.entry(client.to_owned()).or_default().insert(group.to_owned()) {
            self.bytes += 2 * ENTRY_BYTES + client.len() + group.len();
        }
    }

    /// Forgets a group's commits: without offsets, it may start anywhere.
    pub fn offsets_deleted(&mut self, group: &str) {
        for traffic in self.topics.values_mut().flat_map(BTreeMap::values_mut) {
            if traffic.commits.remove(group).is_some() {
                self.omissions.insert(Omission::DeletedOffsets(group.to_owned()));
            }
        }
    }

    /// Excludes a topic from the checks, or all topics if its name is unknown. Nodes learn of a deletion one by one, so
    /// a request by name cannot be assigned to the old topic or to its successor.
    pub fn topic_deleted(&mut self, name: Option<&str>) {
        // Many tests delete their topics before they begin.
        if self.topics.is_empty() {
            return;
        }
        match name {
            Some(name) if self.admits(0) => {
                self.bytes += ENTRY_BYTES + name.len();
                self.omissions.insert(Omission::Deleted(name.to_owned()));
            }
            _ => {
                self.omissions.insert(Omission::UnknownDeletion);
            }
        }
    }

    fn transaction_mut(&mut self, id: &str) -> Option<&mut Transaction> {
        if !self.transactions.contains_key(id) && self.admits(0) {
            self.bytes += ENTRY_BYTES + id.len();
            self.transactions.insert(id.to_owned(), Transaction::default());
        }
        self.transactions.get_mut(id)
    }

    pub fn transaction_continued(&mut self, id: &str, sent_at: Moment) {
        if let Some(transaction) = self.transaction_mut(id) {
            transaction.continued_at = transaction.continued_at.max(Some(sent_at));
        }
    }

    /// Keeps a commit until its transaction ends.
    pub fn committed_in_transaction(&mut self, id: &str, target: GroupPartition, commit: Commit) {
        if !self.admits(0) {
            return;
        }
        let bytes = 2 * ENTRY_BYTES + target.group.len();
        let Some(transaction) = self.transaction_mut(id) else { return };
        if transaction.commits.insert(target, Some(commit)).is_none() {
            self.bytes += bytes;
        }
    }

    pub fn transaction_committed(&mut self, id: &str, sent_at: Moment) {
        for (target, commit) in self.end_transaction(id, sent_at) {
            self.committed(&target.topic, target.partition, &target.group, commit);
        }
    }

    pub fn transaction_aborted(&mut self, id: &str, sent_at: Moment) {
        self.end_transaction(id, sent_at);
    }

    /// Removes and returns the commits that were sent before the end.
    fn end_transaction(&mut self, id: &str, sent_at: Moment) -> Vec<(GroupPartition, Commit)> {
        let Some(transaction) = self.transaction_mut(id) else { return Vec::new() };
        transaction.ended_at = transaction.ended_at.max(Some(sent_at));

        let mut ended = Vec::new();
        for (target, pending) in &mut transaction.commits {
            if let Some(commit) = pending.take_if(|commit| commit.sent_at < sent_at) {
                ended.push((target.clone(), commit));
            }
        }
        ended
    }

    /// The transactional ids that were used after their last confirmed end. Any other open transaction stems from an
    /// earlier run or from a delayed request (KIP-890).
    pub fn unfinished_transactions(&self) -> BTreeSet<String> {
        let unfinished = self.transactions.iter().filter(|(_, state)| state.continued_at > state.ended_at);
        unfinished.map(|(id, _)| id.clone()).collect()
    }

    /// The traffic of a partition, under its topic's name and id.
    pub fn traffic(&self, topic: &Topic, partition: i32) -> Vec<&Traffic> {
        let keys = [TopicKey::Name(topic.name.clone()), TopicKey::Id(topic.id)];
        keys.iter().filter_map(|key| self.topics.get(key)?.get(&partition)).collect()
    }

    fn all_traffic(&self, topic: &Topic) -> Vec<&Traffic> {
        topic.partitions.iter().flat_map(|partition| self.traffic(topic, *partition)).collect()
    }

    /// Whether a topic with traffic is missing from the cluster's list, although no deletion explains that.
    pub fn has_unlisted_topic(&self, listed: &[Topic]) -> bool {
        if self.omissions.contains(&Omission::UnknownDeletion) {
            return false;
        }
        let names: BTreeSet<&String> = listed.iter().map(|topic| &topic.name).collect();
        let ids: BTreeSet<Uuid> = listed.iter().map(|topic| topic.id).collect();
        let has_deletion = self.omissions.iter().any(|omission| matches!(omission, Omission::Deleted(_)));
        self.topics.keys().any(|key| match key {
            TopicKey::Name(name) => {
                !names.contains(name) && !self.omissions.contains(&Omission::Deleted(name.clone()))
            }
            TopicKey::Id(id) => !ids.contains(id) && !has_deletion,
        })
    }

    pub fn is_checked(&self, topic: &Topic) -> bool {
        let may_be_recreated = self.omissions.contains(&Omission::UnknownDeletion)
            || self.omissions.contains(&Omission::Deleted(topic.name.clone()));
        !may_be_recreated && !self.all_traffic(topic).is_empty()
    }

    /// The attempts to write to a topic, in the order in which they were sent.
    pub fn attempts(&self, topic: &Topic) -> Vec<&Attempt> {
        let mut attempts: Vec<_> =
            self.all_traffic(topic).into_iter().flat_map(|traffic| &traffic.attempts).collect();
        attempts.sort_by_key(|attempt| attempt.sent_at);
        attempts
    }

    pub fn committing_groups(&self, topic: &Topic) -> BTreeSet<&str> {
        self.all_traffic(topic)
            .into_iter()
            .flat_map(|traffic| traffic.commits.keys())
            .map(String::as_str)
            .collect()
    }

    /// A log for each partition, which starts after the data of earlier runs.
    pub fn empty_logs(&self, topic: &Topic) -> Logs {
        let first = |partition: i32| self.earlier_ends.get(&(topic.id, partition)).copied().unwrap_or(0);
        topic.partitions.iter().map(|partition| (*partition, Log::starting_at(first(*partition)))).collect()
    }
}
