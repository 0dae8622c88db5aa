//! The writes, fetches and commits of a topic, as the relays have seen them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::ErrorCode;
use uuid::Uuid;

use super::decode::Source;
use super::log::Fingerprint;
use super::moment::{Moment, Window};
use super::ranges::Ranges;

/// A topic as a request names it. One client may use both forms.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TopicKey {
    Name(String),
    Id(Uuid),
}

impl TopicKey {
    pub fn new(name: &str, id: Uuid) -> TopicKey {
        if id.is_nil() { TopicKey::Name(name.to_owned()) } else { TopicKey::Id(id) }
    }
}

/// The result of an attempt, as its producer knows it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Outcome {
    Acknowledged,
    Rejected { code: i16 },
    Unanswered,
}

impl Outcome {
    /// Whether the attempt was rejected with an error after which clients do not retry.
    pub fn is_final_error(self) -> bool {
        let Outcome::Rejected { code } = self else { return false };
        ErrorCode::try_from_code(code).is_some_and(|error| !error.is_retriable())
    }

    pub fn is_error(self, error: ErrorCode) -> bool {
        self == Outcome::Rejected { code: error.code() }
    }
}

/// The fields by which a broker recognises the retry of an idempotent producer's batch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BatchId {
    pub producer_id: i64,
    pub epoch: i16,
    pub sequence: i32,
}

/// One batch of one Produce request.
pub struct Attempt {
    pub client: String,
    pub node: i32,
    pub partition: i32,
    /// `None` without idempotence.
    pub batch_id: Option<BatchId>,
    pub is_transactional: bool,
    pub acks: i16,
    pub sent_at: Moment,
    pub ended_at: Moment,
    pub outcome: Outcome,
    /// The offset in the node's response, even if the client never got that response.
    pub base_offset: Option<i64>,
    /// Whether the request names a topic that was just deleted, so that a lagging node may have written to the old one.
    pub follows_deletion: bool,
    pub records: Box<[Fingerprint]>,
}

impl Attempt {
    pub fn is_acknowledged(&self) -> bool {
        self.outcome == Outcome::Acknowledged
    }

    /// Whether the producer expected an acknowledgement and got none.
    pub fn has_failed(&self) -> bool {
        self.acks != 0 && !self.is_acknowledged()
    }

    pub fn period(&self) -> Window {
        Window { since: self.sent_at, until: self.ended_at }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub enum CommitKind {
    /// An accepted commit of a member, or the commit of a transaction.
    Own,
    /// An accepted commit without membership: an administrator's reset, or the commit of a consumer that assigns its
    /// own partitions.
    Outside { client: String, source: Source },
    /// A commit without membership that got an error or no response. After a timeout it may still have taken effect.
    UnconfirmedOutside,
}

#[derive(Clone)]
pub struct Commit {
    pub sent_at: Moment,
    pub offset: i64,
    pub kind: CommitKind,
}

/// A fetch that does not continue an earlier one of its client id.
#[derive(Clone, Copy)]
pub struct Start {
    pub offset: i64,
    pub sent_at: Moment,
    pub source: Source,
}

/// The fetches of one client id from one partition.
#[derive(Default)]
pub struct Deliveries {
    pub all: Ranges,
    pub repeated: Ranges,
    /// The last fetch that returned records a second time.
    pub repeated_at: Moment,
    pub starts: Vec<Start>,
}

/// The traffic of a partition under one form of its topic's key.
#[derive(Default)]
pub struct Traffic {
    pub attempts: Vec<Attempt>,
    /// The deliveries by client id.
    pub deliveries: BTreeMap<String, Deliveries>,
    /// The commits by group.
    pub commits: BTreeMap<String, Vec<Commit>>,
    /// The offsets that ListOffsets has returned, each with its first request.
    pub listed: BTreeMap<i64, Moment>,
    /// The last write or commit. Fetches alone leave nothing to check.
    pub changed_at: Option<Moment>,
}

/// The traffic of a topic under one form of its key, by partition.
pub type Partitions = BTreeMap<i32, Traffic>;

pub fn last_change(partitions: &Partitions) -> Option<Moment> {
    partitions.values().filter_map(|traffic| traffic.changed_at).max()
}

/// All traffic of one topic.
pub struct History<'a>(pub Vec<&'a Partitions>);

impl<'a> History<'a> {
    pub fn has_changes_since(&self, since: Moment) -> bool {
        self.0.iter().any(|partitions| last_change(partitions) >= Some(since))
    }

    pub fn of_partition(&self, partition: i32) -> Vec<&'a Traffic> {
        self.0.iter().copied().filter_map(|partitions| partitions.get(&partition)).collect()
    }

    fn all(&self) -> Vec<&'a Traffic> {
        self.0.iter().copied().flat_map(BTreeMap::values).collect()
    }

    /// The attempts that had ended by this moment, in the order in which they were sent.
    pub fn attempts(&self, until: Moment) -> Vec<&'a Attempt> {
        let all = self.all().into_iter().flat_map(|traffic| &traffic.attempts);
        let mut attempts: Vec<_> = all.filter(|attempt| attempt.ended_at <= until).collect();
        attempts.sort_by_key(|attempt| attempt.sent_at);
        attempts
    }

    pub fn committing_groups(&self, window: Window) -> BTreeSet<String> {
        let mut groups = BTreeSet::new();
        for (group, commits) in self.all().into_iter().flat_map(|traffic| &traffic.commits) {
            if commits.iter().any(|commit| window.contains(commit.sent_at)) {
                groups.insert(group.clone());
            }
        }
        groups
    }
}
