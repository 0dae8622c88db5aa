//! The messages of `norn mirror`, which travel as JSON under Norn's private API key.
//!
//! A broker rejects a command with a field that it does not know. A client ignores such fields of an answer.

use serde::{Deserialize, Serialize};

use crate::metadata::MirrorOptions;

/// One mirror, as `--json` prints it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MirrorStatus {
    pub name: String,
    pub source_cluster: String,
    pub options: MirrorOptions,
    /// How long ago the source has answered the current supervisor, if it has.
    pub last_contact_ms: Option<u64>,
    pub topics: Vec<TopicStatus>,
    /// The groups whose offsets are copied.
    pub groups: usize,
    pub acls: usize,
    /// The current errors.
    pub errors: Vec<String>,
    /// Warnings about data that is skipped, or may be missing.
    pub warnings: Vec<String>,
}

/// One topic of a mirror.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TopicStatus {
    pub name: String,
    pub state: TopicState,
    pub partitions: usize,
    /// The source's offsets that are not here; `None` if that is unknown for a partition. After a promotion they never arrive.
    pub lag: Option<u64>,
    /// The partitions with a known lag above 0.
    pub behind: Vec<Behind>,
    /// Why it has halted.
    pub halt: Option<String>,
}

/// The stage of a topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicState {
    /// The topic exists only at the source so far.
    #[default]
    New,
    Copying,
    Halted,
    Promoted,
    /// The topic was promoted by force.
    Forced,
}

/// The source has the offsets `copied..source_end` of a partition, and the mirror does not.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Behind {
    pub partition: usize,
    pub copied: i64,
    pub source_end: i64,
}
