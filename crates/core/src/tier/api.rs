//! The commands of `norn tier` and their answers, as JSON in Norn's private API.
//!
//! Each answer has a bounded size, so the client asks for one topic or one page after the other.

mod extended;

use std::collections::BTreeMap;

use norn_protocol::types::{NodeId, Offset, TopicId};
use serde::{Deserialize, Serialize};

pub use self::extended::{Entry, RestoredGroups, TopicRestore, TopicState, Waiting, VERIFIED_AT_ONCE};
use super::StoredTopic;

/// The maximum number of entries in one answer. A shorter page is the last.
pub const PAGE: usize = 2000;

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
        if is_brief {
            Detail::Brief
        } else {
            Detail::Full
        }
    }
}

impl From<Detail> for bool {
    fn from(detail: Detail) -> bool {
        detail == Detail::Brief
    }
}

/// A broker of Norn 0.4 knows only the commands before [`Command::Inspect`], so the client falls back to those where it can.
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
    /// Answered with [`Claims`].
    #[serde(rename = "tier_claims")]
    Claims { cluster: String },
    /// A page of [`PartitionStatus`]. With `is_led`, it has only the partitions that the broker leads.
    #[serde(rename = "tier_status")]
    Status { is_led: bool, after: Option<(String, i32)> },
    /// Reads some objects from this offset on. Answered with [`Verified`].
    #[serde(rename = "tier_verify")]
    Verify { source: Source, partition: i32, from: Offset },
    /// Answered with [`Restored`].
    #[serde(rename = "tier_restore")]
    Restore(Restore),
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
    RestoreTopic(TopicRestore),
    /// Sets the groups' offsets in all restored topics that still await them. Answered with [`RestoredGroups`].
    #[serde(rename = "tier_restore_groups")]
    RestoreGroups {},
    /// Ends the deletion delay of everything that the topic has deleted so far. The answer says whether the topic is gone from
    /// the store.
    #[serde(rename = "tier_purge")]
    Purge { source: Source },
    /// Reopens this cluster's folder after a takeover. The answer says whether the cluster is already the owner.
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

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    pub source: Source,
    /// The topic's name, which must be the name in the manifests.
    pub name: String,
    pub replication_factor: Option<i16>,
    /// Settings that replace the stored ones.
    pub configs: BTreeMap<String, String>,
    pub takes_over: bool,
    pub is_dry_run: bool,
}

/// A failure has the same fields as that of any other private command.
#[derive(Debug, Serialize, Deserialize)]
pub struct Answer<T> {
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
pub struct Claims {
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
