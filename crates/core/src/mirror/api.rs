//! The messages of `norn mirror`, which travel as JSON under Norn's private API key.
//!
//! A broker rejects a command with a field that it does not know, so a command omits the optional fields that it does not use. A
//! client ignores unknown fields of a response.

use std::collections::BTreeSet;
use std::ops::Not;

use serde::{Deserialize, Serialize};

use super::acceptance::Unaccepted;
use super::incompatibility::{Incompatibilities, Incompatibility};
use crate::metadata::{Exclusions, Image, MirrorOptions};

/// An operator's command about mirrors. Each command may be retried, at any broker.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "command", deny_unknown_fields)]
pub enum Command {
    #[serde(rename = "mirror_create")]
    Create {
        name: String,
        options: MirrorOptions,
        /// Whether to replace the options of an existing mirror of the same source.
        #[serde(default)]
        replace: bool,
        #[serde(default)]
        dry_run: bool,
        /// The pattern of topics to exclude. `None` keeps the existing mirror's pattern, or uses the default.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        exclude_topics: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        exclude_groups: Option<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        accept: Vec<String>,
    },
    /// Describes the named mirror, or all mirrors.
    #[serde(rename = "mirror_status")]
    Status { name: Option<String> },
    /// A planned promotion goes on only while this command is repeated. It is done once the response has no error and no `waits`.
    #[serde(rename = "mirror_promote")]
    Promote {
        name: String,
        /// The topics to promote. An empty list stands for all topics.
        #[serde(default)]
        topics: Vec<String>,
        #[serde(default)]
        force: bool,
        #[serde(default)]
        dry_run: bool,
        /// A forced promotion needs no acceptance, and ignores this.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        accept: Vec<String>,
    },
    #[serde(rename = "mirror_delete")]
    Delete {
        name: String,
        /// Whether to delete the mirror even if incompatibilities are not accepted.
        #[serde(default, skip_serializing_if = "Not::not")]
        force: bool,
    },
    /// Accepts incompatibilities. Each entry of `incompatibilities` is a name, or `KIND:*`.
    #[serde(rename = "mirror_accept")]
    Accept {
        name: String,
        #[serde(rename = "differences")]
        incompatibilities: Vec<String>,
    },
    /// Forgets that these deleted topics were promoted, so that they are mirrored again.
    #[serde(rename = "mirror_recopy")]
    Recopy { name: String, topics: Vec<String> },
}

impl Command {
    /// The prefix of each command's tag.
    pub const PREFIX: &str = "mirror_";
}

/// The outcome of a command. If incompatibilities are the reason for an error, the response describes the mirror too.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorResponse {
    /// Kafka's error code, or 0 on success.
    pub error_code: i16,
    pub error: String,
    /// The response to a promotion has only the topics that the promotion names, and their incompatibilities.
    pub mirrors: Vec<MirrorStatus>,
    /// The conditions that a planned promotion is still waiting for.
    pub waits: Vec<String>,
    /// Always true. Without it, the commands of 0.6 warn that the broker reports no incompatibilities.
    pub is_checked: bool,
}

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
    pub exclusions: Exclusions,
    #[serde(rename = "differences")]
    pub incompatibilities: Vec<ListedIncompatibility>,
    /// The topics that were promoted and then deleted here, and are not copied again.
    pub deleted_topics: Vec<String>,
}

impl MirrorStatus {
    /// Lists the incompatibilities. The names in `accepted` count as accepted, in addition to the stored ones.
    pub fn list_incompatibilities(
        &mut self,
        image: &Image,
        incompatibilities: &Incompatibilities,
        accepted: &BTreeSet<String>,
    ) {
        let mirror = &self.name;
        let listed = |incompatibility: &Incompatibility| ListedIncompatibility {
            accepted: accepted.contains(&incompatibility.name)
                || image.mirror_accepts(mirror, &incompatibility.name),
            incompatibility: incompatibility.clone(),
        };
        let present =
            incompatibilities.iter().filter(|incompatibility| !incompatibility.is_past(image, mirror));
        self.incompatibilities = present.map(listed).collect();

        // A script may check only the warnings.
        if let Some(unaccepted) = self.unaccepted() {
            self.warnings.insert(0, unaccepted.to_string());
        }
    }

    pub fn unaccepted(&self) -> Option<Unaccepted> {
        let open = self.incompatibilities.iter().filter(|listed| !listed.accepted);
        Unaccepted::of(&open.map(|listed| &listed.incompatibility).collect::<Vec<_>>())
    }
}

/// An incompatibility, as a mirror's status lists it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListedIncompatibility {
    #[serde(flatten)]
    pub incompatibility: Incompatibility,
    pub accepted: bool,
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
