//! The commands of `norn tier` and their responses, as JSON in Norn's private API.
//!
//! Each response has a bounded size, so the client asks for one topic or one page after the other.

mod codec;

use std::collections::BTreeMap;

use norn_protocol::types::{NodeId, Offset, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::StoredTopic;

/// The maximum number of entries in one answer. A shorter page is the last.
pub const PAGE: usize = 2000;
/// The maximum number of partitions in one [`Command::VerifyPartitions`].
pub const VERIFIED_AT_ONCE: usize = 16;

/// How many of a topic's manifests a command reads. In JSON, it is the flag `is_brief`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "bool", into = "bool")]
pub enum Detail {
    /// Only the first manifest is read, so the counts of offsets and bytes are incomplete.
    Brief,
    Full,
}

impl From<bool> for Detail {
    fn from(is_brief: bool) -> Detail {
        if is_brief { Detail::Brief } else { Detail::Full }
    }
}

impl From<Detail> for bool {
    fn from(detail: Detail) -> bool {
        detail == Detail::Brief
    }
}

/// A request of `norn tier` to a broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "command", deny_unknown_fields)]
pub enum Command {
    /// A page of the store's cluster ids, or of the topic ids of one cluster.
    #[serde(rename = "tier_folders")]
    Folders { cluster: Option<String>, after: Option<String> },
    /// Answered with [`Described`].
    #[serde(rename = "tier_describe")]
    Describe {
        source: Source,
        #[serde(rename = "is_brief")]
        detail: Detail,
    },
    /// Answered with [`Leases`].
    #[serde(rename = "tier_claims")]
    Leases { cluster: String },
    /// A page of [`PartitionStatus`]. With `is_led`, it has only the partitions that the broker leads.
    #[serde(rename = "tier_status")]
    Status { is_led: bool, after: Option<(String, i32)> },
    /// Reads some objects from this offset on. Answered with [`Verified`].
    #[serde(rename = "tier_verify")]
    Verify { source: Source, partition: i32, from: Offset },
    /// The first encoding of [`Command::RestoreTopic`], which lacks the fields after [`Restore::is_dry_run`].
    #[serde(rename = "tier_restore")]
    Restore(#[serde(with = "codec::basic")] Restore),
    /// Answered with a list of one [`Entry`], or of none if the folder has no topic.
    #[serde(rename = "tier_inspect")]
    Inspect {
        source: Source,
        #[serde(rename = "is_brief")]
        detail: Detail,
    },
    /// A page of [`Waiting`]. With `is_led`, it has only the rows whose bytes the broker knows.
    #[serde(rename = "tier_waiting")]
    Waiting { is_led: bool, after: Option<(TopicId, Option<i32>)> },
    /// Reads some objects of each partition from its offset on. Answered with a [`Verified`] for each.
    #[serde(rename = "tier_verify_partitions")]
    VerifyPartitions { source: Source, partitions: Vec<(i32, Offset)> },
    /// Answered with [`Restored`].
    #[serde(rename = "tier_restore_topic")]
    RestoreTopic(#[serde(with = "codec::full")] Restore),
    /// Sets the groups' offsets in all restored topics that still await them. Answered with [`RestoredGroups`].
    #[serde(rename = "tier_restore_groups")]
    RestoreGroups {},
    /// Ends the deletion delay of everything that the topic has deleted so far. The response says whether the topic is gone from
    /// the store.
    #[serde(rename = "tier_purge")]
    Purge { source: Source },
    /// Reopens this cluster's folder after a takeover. The response says whether the cluster is already the owner.
    #[serde(rename = "tier_reclaim")]
    Reclaim {},
    /// A dry run of a purge, which fails as the purge would but removes nothing. Norn 0.5 does not support it.
    #[serde(rename = "tier_check_purge")]
    CheckPurge { source: Source },
}

/// The folder of a topic in the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub cluster: String,
    pub topic_id: TopicId,
}

/// The request to restore one topic.
#[derive(Clone, Debug)]
pub struct Restore {
    pub source: Source,
    /// The topic's name, which must be the name in the manifests.
    pub name: String,
    pub replication_factor: Option<i16>,
    /// Settings that replace the stored ones.
    pub configs: BTreeMap<String, String>,
    pub takes_over: bool,
    pub is_dry_run: bool,
    pub new_name: Option<String>,
    /// Whether to also restore records that retention or a trim has deleted, if the store still has them.
    pub with_deleted: bool,
    /// Whether [`Command::RestoreGroups`] follows.
    pub with_groups: bool,
    /// Whether the topic is restored although the store is known to lack records.
    pub accepts_loss: bool,
}

impl Restore {
    /// A restore without any option.
    pub fn new(source: Source, name: String) -> Restore {
        Restore {
            source,
            name,
            replication_factor: None,
            configs: BTreeMap::new(),
            takes_over: false,
            is_dry_run: false,
            new_name: None,
            with_deleted: false,
            with_groups: false,
            accepts_loss: false,
        }
    }

    /// The name that the topic gets.
    pub fn target_name(&self) -> &str {
        self.new_name.as_deref().unwrap_or(&self.name)
    }
}

/// A failure has the same fields as that of any other private command.
#[derive(Debug, Serialize, Deserialize)]
pub struct TierResponse<T> {
    pub error_code: i16,
    #[serde(default)]
    pub error: String,
    pub result: Option<T>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Described {
    /// `None` if the folder has no manifest.
    pub topic: Option<StoredTopic>,
    /// Whether the answering cluster has this topic, or is deleting it.
    pub is_own: bool,
}

/// The leases under the requested cluster id, except those of the answering cluster. While a cluster with that id runs, one lease
/// name changes in each of its intervals.
#[derive(Debug, Serialize, Deserialize)]
pub struct Leases {
    pub names: Vec<String>,
    /// The longest interval among these leases and the answering cluster.
    pub interval_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PartitionStatus {
    pub topic: String,
    pub source: Source,
    pub partition: i32,
    pub leader: Option<NodeId>,
    pub start: Offset,
    pub tiered_end: Offset,
    pub tiered_bytes: u64,
    /// The local log start offset and the high watermark. Only the leader reports them, and the error.
    pub local: Option<(Offset, Offset)>,
    pub error: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Verified {
    pub objects: u64,
    pub bytes: u64,
    pub problems: Vec<String>,
    /// Where the next command continues; `None` at the partition's end.
    pub next: Option<Offset>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Restored {
    pub topic: StoredTopic,
    pub warnings: Vec<String>,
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
