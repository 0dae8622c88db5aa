//! The events that clients record. They describe requests and responses, and leave all validation to the checkers.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    AccessEvent, GroupEvent, Route, ShareEvent, SharePartition, Subject, TopicOp, TopicOutcome, TxnEvent,
};

/// A topic's id as Kafka prints it.
pub fn printed_id(id: Uuid) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(id)
}

/// A partition. The id distinguishes topics of one name; it is nil for topics that are never deleted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TopicPartition {
    pub topic: Arc<str>,
    pub id: Uuid,
    pub partition: i32,
}

impl TopicPartition {
    /// A partition of a topic that is never deleted.
    pub fn new(topic: &Arc<str>, partition: i32) -> Self {
        Self { topic: topic.clone(), id: Uuid::nil(), partition }
    }

    /// The first `count` partitions of a topic that is never deleted.
    pub(crate) fn all(topic: &str, count: i32) -> Vec<Self> {
        let topic: Arc<str> = topic.into();
        (0..count).map(|partition| Self::new(&topic, partition)).collect()
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)?;
        if self.id.is_nil() { Ok(()) } else { write!(f, "[{}]", self.id) }
    }
}

/// A record's unique identity in a run: the client that wrote it, the client's stream, and the index in that stream. A client
/// starts a new stream when it can no longer guarantee an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Content {
    pub client: u32,
    pub stream: u32,
    pub counter: u64,
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} stream {} record {}", self.client, self.stream, self.counter)
    }
}

/// A record as a reader received it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    pub offset: i64,
    /// The leader epoch of its batch; -1 for an old client.
    pub epoch: i32,
    pub content: Content,
    /// The record's timestamp, in Unix ms.
    pub timestamp: i64,
    /// Whether the timestamp is the broker's append time.
    pub appended: bool,
    /// The producer's timestamp, which the record's value contains.
    pub created: i64,
    /// The description of an unexpected key or header, if the record has one.
    pub odd: Option<Box<str>>,
}

/// A topic in a Metadata response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ListedTopic {
    pub name: Arc<str>,
    /// The topic id. It is nil in versions without topic ids.
    pub id: Uuid,
    pub partitions: Vec<i32>,
}

/// A client, and one of its passes over a partition. Each start and each seek begins a new pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reader {
    pub client: u32,
    pub pass: u32,
}

/// When a request was sent, and when its response had arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub sent: Duration,
    pub done: Duration,
}

/// The timestamp that ListOffsets searches for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RequestedTime {
    /// The first record with at least this timestamp (Unix ms).
    Since(i64),
    /// The record with the largest timestamp.
    Largest,
}

/// The guarantees that a topic's configuration gives for its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicFacts {
    /// `flush.mode=sync`: records that were acknowledged or read survive a power loss.
    pub sync: bool,
    /// How the log start offset may advance.
    pub trim: Trim,
    /// `message.timestamp.type=LogAppendTime`: the broker sets the timestamps.
    pub append_time: bool,
}

/// How a topic's oldest records may be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trim {
    /// No records are removed.
    Never,
    /// DeleteRecords removes records.
    Records,
    /// Retention removes records.
    Retention,
}

/// An action or an observation of a group member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberStep {
    /// The client begins to join or to leave.
    ChangeBegan,
    /// The client's join or leave has ended, with any outcome.
    ChangeEnded,
    /// The client is the group leader of a generation with this number of members.
    Leads { members: usize },
    /// The coordinator has accepted a SyncGroup or a Heartbeat of a member with these timeouts.
    Renewed { session: Duration, rebalance: Duration },
    /// A Heartbeat response reported a rebalance.
    Rebalancing,
    /// The coordinator does not count the client as a member of the current generation.
    Evicted { error: i16 },
}

/// One observation of a client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    /// A topic of the plan.
    Topic { topic: Arc<str>, facts: TopicFacts },
    /// A client from before Kafka 0.11. It sees no leader epochs, and with message format v0 no timestamps.
    OldClient { client: u32, has_timestamps: bool },
    /// The faults have stopped.
    Healed { at: Duration },
    /// A produce request was sent, with `count` records starting at `first`. If `idempotent` is set, the stream's sequence
    /// numbers have no gaps.
    Produced { tp: TopicPartition, first: Content, count: u32, idempotent: bool, at: Duration },
    /// A produce request was acknowledged. `base` is missing if the broker reported a duplicate. `append_time` is the
    /// timestamp that the broker reported.
    Acked {
        tp: TopicPartition,
        first: Content,
        count: u32,
        base: Option<i64>,
        append_time: Option<i64>,
        span: Span,
    },
    /// A batch that was sent only once got an error which guarantees that it was not written.
    Rejected { tp: TopicPartition, first: Content, count: u32, error: i16, at: Duration },
    /// A Fetch from these positions returned neither records nor errors.
    ReadNothing { client: u32, positions: Vec<(TopicPartition, i64)>, span: Span },
    /// The broker rejected the sequence of an idempotent producer's oldest unacknowledged batch. `by` has the broker's index, and the request.
    SequenceRejected {
        tp: TopicPartition,
        first: Content,
        error: String,
        at: Duration,
        #[serde(default)]
        by: Option<(usize, Span)>,
    },
    /// A reader at `position` received records, with the high watermark `hw`.
    Read { reader: Reader, tp: TopicPartition, position: i64, hw: i64, records: Vec<Seen>, span: Span },
    /// The final read covered a partition from `start` to `end`.
    ReadBack { tp: TopicPartition, start: i64, end: i64, at: Duration },
    /// The final read is complete: records that it did not find are missing.
    ReadBackEnded,
    /// The final read did not find the topic.
    TopicMissing { topic: Arc<str>, at: Duration },
    /// A reader received bytes that are not a record of any client.
    BadBytes { reader: Reader, tp: TopicPartition, offset: i64, detail: String, span: Span },
    /// The broker reported this offset as corrupt.
    Corrupt { reader: Reader, tp: TopicPartition, offset: i64, span: Span },
    /// The broker reported this offset as out of range. If the Fetch had no leader epoch, `without_epoch_at` is the broker's
    /// index.
    OutOfRange {
        reader: Reader,
        tp: TopicPartition,
        position: i64,
        without_epoch_at: Option<usize>,
        span: Span,
    },
    /// A client received a partition's high watermark or latest offset, and possibly its log start offset.
    Bounds { client: u32, tp: TopicPartition, start: Option<i64>, hw: i64, span: Span },
    /// A client received a partition's log start offset, either as the earliest offset or from DeleteRecords (`deleted`).
    /// DeleteRecords responds once all in-sync replicas have this log start offset.
    Start { tp: TopicPartition, start: i64, deleted: bool, span: Span },
    /// ListOffsets found a record (offset, timestamp) by its timestamp, or none.
    TimeFound {
        tp: TopicPartition,
        #[serde(rename = "asked")]
        requested: RequestedTime,
        found: Option<(i64, i64)>,
        span: Span,
    },
    /// ListOffsets reported the log as corrupt.
    TimeCorrupt { tp: TopicPartition, span: Span },
    /// OffsetForLeaderEpoch returned the largest epoch up to the requested one, with its end offset. `current` is the current
    /// leader epoch in the request, which the broker has verified. It is -1 if the client knew no epoch.
    EpochEnd {
        tp: TopicPartition,
        current: i32,
        #[serde(rename = "asked")]
        requested: i32,
        found: Option<(i32, i64)>,
        span: Span,
    },
    /// A client requested to delete all records before this offset.
    #[serde(rename = "delete-records-asked")]
    DeleteRecordsRequested { tp: TopicPartition, before: i64 },
    /// A client requested to delete the topic.
    #[serde(rename = "delete-topic-asked")]
    DeleteTopicRequested { topic: Arc<str>, id: Uuid },
    /// The deletion was acknowledged.
    DeleteTopicAcked { topic: Arc<str>, id: Uuid, at: Duration },
    /// A client requested this number of partitions for a topic.
    #[serde(rename = "partitions-asked")]
    PartitionsRequested { topic: Arc<str>, id: Uuid, count: i32 },
    /// The creation or extension of the topic was acknowledged.
    PartitionsAcked { topic: Arc<str>, id: Uuid, count: i32, at: Duration },
    /// A client listed all topics.
    Listed { topics: Vec<ListedTopic>, span: Span },
    /// The logs on the disks: their directories, with their topics' ids as Kafka prints them. The files of a deleted log are
    /// removed after the delay `removed_after`.
    OnDisk { logs: Vec<(String, String)>, removed_after: Duration, at: Duration },
    /// A change of a topic's configuration was sent: to a value, or back to the default.
    SettingSent { change: u64, topic: Arc<str>, name: String, value: Option<String>, at: Duration },
    /// The change was acknowledged or rejected.
    SettingDone { change: u64, acked: bool, at: Duration },
    /// A client described a topic's own configuration.
    SettingsDescribed { topic: Arc<str>, settings: BTreeMap<String, String>, span: Span },
    /// An operation on a topic that several clients change was sent to the broker with this index.
    TopicOpSent { call: u64, topic: Arc<str>, op: TopicOp, broker: usize, at: Duration },
    /// The operation got a definite response.
    TopicOpDone {
        call: u64,
        #[serde(rename = "answer")]
        response: TopicOutcome,
        at: Duration,
    },
    /// A group member was assigned these partitions in this generation.
    Assigned {
        group: Arc<str>,
        generation: i32,
        member: String,
        partitions: Vec<(String, i32)>,
        at: Duration,
    },
    /// After the faults, a group member looked up the end offsets of its partitions. `session` is the longest time that the
    /// coordinator takes to detect a dead member.
    GroupGoal { group: Arc<str>, ends: Vec<(TopicPartition, i64)>, session: Duration, at: Duration },
    /// A commit was sent. The generation is -1 outside a membership.
    CommitSent {
        commit: u64,
        group: Arc<str>,
        tp: TopicPartition,
        offset: i64,
        generation: i32,
        at: Duration,
    },
    /// The commit was acknowledged or rejected. Without this event, it may have taken effect or not.
    CommitDone { commit: u64, acked: bool, at: Duration },
    /// A client fetched a group's committed offset from the broker with this index; -1 if there is none.
    Committed { group: Arc<str>, tp: TopicPartition, offset: i64, broker: usize, span: Span },
    /// An observation by a member of a group that may use the consumer protocol.
    Group(GroupEvent),
    /// An observation by a transactional client.
    Txn(TxnEvent),
    /// An observation of a share group.
    Share(SharePartition, ShareEvent),
    /// An observation of logins, ACLs or quotas.
    Access(AccessEvent),
    /// An operation started that must finish before the liveness deadline.
    OpBegan { op: u64, client: u32, what: String, at: Duration },
    /// The operation ended, successfully or because its client died.
    OpEnded { op: u64 },
    /// The operation had not ended at its deadline. `waits` is the wait-for report at that time, and `errors` are those in the
    /// latest responses to the client.
    OpOverdue {
        op: u64,
        at: Duration,
        waits: Vec<String>,
        #[serde(default)]
        errors: Vec<String>,
    },
    /// No response arrived before the client's deadline, on a connection opened at `opened`.
    TimedOut {
        client: u32,
        what: String,
        opened: Duration,
        span: Span,
        #[serde(default)]
        route: Route,
    },
    /// A response came later than its request allowed. `span` begins once the broker had answered the earlier requests on the
    /// connection. `bytes` is the size of the response.
    Late {
        client: u32,
        what: String,
        allowed: Duration,
        span: Span,
        #[serde(default)]
        bytes: u32,
        #[serde(default)]
        route: Route,
    },
    /// A Fetch returned empty before its `wait` had passed.
    Early { client: u32, wait: Duration, span: Span },
    /// A response to a client that sends only valid requests had this error.
    Errored {
        client: u32,
        what: String,
        error: i16,
        span: Span,
        #[serde(default)]
        route: Route,
    },
    /// The broker with this index, or the network, closed a connection. `span` begins with the connection's last answered
    /// request. `sent_unanswered` is set if the connection carried a Produce with acks=0. `awaited` has the dependencies of the response
    /// that was next.
    Disconnected {
        client: u32,
        broker: usize,
        sent_unanswered: bool,
        #[serde(default)]
        awaited: Vec<Subject>,
        span: Span,
    },
    /// A step of a group's member, which was in this generation.
    Member { client: u32, group: Arc<str>, generation: i32, step: MemberStep, span: Span },
    /// A client received bytes that are not a valid response to its request.
    Malformed { client: u32, detail: String, at: Duration },
    /// The memory still reserved in a broker's budgets when it is idle.
    Permits { broker: usize, used: Vec<(String, i64)>, at: Duration },
    /// Reads of tiered records have exceeded a limit on their size.
    TooLarge { what: String, bytes: u64, limit: u64, at: Duration },
    /// A value that must stay below a limit.
    Gauge { name: String, value: u64, limit: u64, at: Duration },
}

impl Event {
    /// The wait-for report at the deadline, if this event is the first overdue operation.
    pub fn waits_when_overdue(&self) -> Option<Vec<String>> {
        match self {
            Self::OpOverdue { waits, .. } if !waits.is_empty() => Some(waits.clone()),
            _ => None,
        }
    }
}
