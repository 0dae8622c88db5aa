//! The arguments and answers of the commands that Norn 0.5 added.

use norn_protocol::types::{NodeId, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Restore, Source};
use crate::tier::StoredTopic;

/// The maximum number of partitions in one [`Command::VerifyPartitions`](super::Command::VerifyPartitions).
pub const VERIFIED_AT_ONCE: usize = 16;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicRestore {
    pub restore: Restore,
    pub new_name: Option<String>,
    /// Whether to also restore records that retention or a trim has deleted, if the store still has them.
    pub with_deleted: bool,
    /// Whether [`Command::RestoreGroups`](super::Command::RestoreGroups) follows.
    pub with_groups: bool,
    /// Whether the topic is restored although the store is known to lack records. Norn 0.5 rejects the field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accepts_loss: bool,
}

impl From<Restore> for TopicRestore {
    fn from(restore: Restore) -> TopicRestore {
        TopicRestore { restore, new_name: None, with_deleted: false, with_groups: false, accepts_loss: false }
    }
}

impl TopicRestore {
    /// The name that the topic gets.
    pub fn name(&self) -> &str {
        self.new_name.as_deref().unwrap_or(&self.restore.name)
    }
}

/// The state of the topic in a folder of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TopicState {
    Tiered,
    /// The topic exists, but is no longer tiered. Other clusters see it as deleted.
    SwitchedOff,
    Deleted,
    /// The topic is deleted, and the delay has ended.
    Purged,
    /// The topic was taken over: a restored topic owns its objects.
    Taken,
    /// Records that a clone of the cluster has acknowledged, and that are not part of the topic.
    Fork,
    /// The manifests of a restore that is not known to have created its topic.
    Unfinished,
    /// A state that a later release has added.
    #[serde(other)]
    Unknown,
}

/// A topic in the store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Entry {
    pub source: Source,
    pub topic: StoredTopic,
    pub state: TopicState,
    /// Whether the answering cluster has this topic, or has deleted it.
    pub is_own: bool,
    /// The store id of the cluster that wrote it, from feature level 7 on.
    pub store: Option<Uuid>,
    /// The topic that has taken it over.
    pub successor: Option<Source>,
    /// Whether the answering cluster has begun that takeover.
    pub is_taken_here: bool,
}

impl Entry {
    pub fn new(source: Source, topic: StoredTopic, state: TopicState, is_own: bool) -> Entry {
        Entry { source, topic, state, is_own, store: None, successor: None, is_taken_here: false }
    }
}

/// The data that awaits deletion in one partition, or in a whole deleted topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Waiting {
    pub topic_id: TopicId,
    /// Empty for a deleted topic, unless the broker knows its bytes.
    pub topic: String,
    pub partition: Option<i32>,
    pub leader: Option<NodeId>,
    pub state: TopicState,
    pub bytes: Option<u64>,
    /// Whether the manifest still lists deleted records, which `bytes` does not count yet.
    pub is_trimmed: bool,
}

impl Waiting {
    /// Pages are sorted by this.
    pub fn key(&self) -> (TopicId, Option<i32>) {
        (self.topic_id, self.partition)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RestoredGroups {
    /// The number of groups that have got an offset.
    pub groups: usize,
    pub offsets: usize,
    pub warnings: Vec<String>,
    /// Error messages that name the groups whose offsets could not be set. Repeating the command retries those groups.
    pub errors: Vec<String>,
}
