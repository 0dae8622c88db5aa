//! The messages of `norn mirror`, which travel as JSON under Norn's private API key.
//!
//! A broker rejects a command with a field that it does not know. A client ignores such fields of an answer.

use serde::{Deserialize, Serialize};

use crate::controller::Failure;
use crate::metadata::MirrorOptions;

/// What the operator asks for. Each command may be repeated, at any broker.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "command", deny_unknown_fields)]
pub enum Command {
    #[serde(rename = "mirror_create")]
    Create {
        name: String,
        options: MirrorOptions,
        /// An existing mirror of the same source gets these options.
        #[serde(default)]
        replace: bool,
        #[serde(default)]
        dry_run: bool,
    },
    /// Describes the named mirror, or all mirrors.
    #[serde(rename = "mirror_status")]
    Status { name: Option<String> },
    /// A planned promotion goes on only while this command is repeated. It is done once the answer has no `waits`.
    #[serde(rename = "mirror_promote")]
    Promote {
        name: String,
        /// Empty for all topics.
        #[serde(default)]
        topics: Vec<String>,
        #[serde(default)]
        force: bool,
        #[serde(default)]
        dry_run: bool,
    },
    #[serde(rename = "mirror_delete")]
    Delete { name: String },
}

impl Command {
    /// How the tag of each command begins.
    pub const PREFIX: &str = "mirror_";
}

/// The state of the mirrors after a command, or the command's error.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    /// Kafka's code, or 0.
    pub error_code: i16,
    pub error: String,
    /// The state of the mirrors. The answer to a promotion has only the topics that the promotion names.
    pub mirrors: Vec<MirrorStatus>,
    /// What a planned promotion waits for.
    pub waits: Vec<String>,
}

impl From<Failure> for Answer {
    fn from(failure: Failure) -> Answer {
        Answer { error_code: failure.code.code(), error: failure.message, ..Answer::default() }
    }
}

/// One mirror, as `--json` prints it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MirrorStatus {
    pub name: String,
    pub source_cluster: String,
    pub options: MirrorOptions,
    /// How long ago the source has answered the present supervisor, if it has.
    pub last_contact_ms: Option<u64>,
    pub topics: Vec<TopicStatus>,
    /// The groups whose offsets are copied.
    pub groups: usize,
    pub acls: usize,
    /// What fails now.
    pub errors: Vec<String>,
    /// What is skipped, or may be missing.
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
