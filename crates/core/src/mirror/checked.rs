//! The messages of `norn mirror` that include exclusions and incompatibilities (*differences*).
//!
//! Version 0.4 knows neither, and rejects a command with an unknown field. A command therefore omits the fields that it does not use.

use std::collections::BTreeSet;
use std::ops::Not;

use serde::{Deserialize, Serialize};

use super::acceptance::Unaccepted;
use super::api::MirrorStatus;
use super::difference::{Difference, Differences};
use crate::controller::Failure;
use crate::metadata::{Exclusions, Image, MirrorOptions, NoteKind};

/// An operator's command about mirrors. Each command may be retried, at any broker.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "command", deny_unknown_fields)]
pub enum CheckedCommand {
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
    /// A planned promotion goes on only while this command is repeated. It is done once the answer has no error and no `waits`.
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
    /// Accepts incompatibilities. Each entry of `differences` is a name, or `KIND:*`.
    #[serde(rename = "mirror_accept")]
    Accept { name: String, differences: Vec<String> },
    /// Forgets that these deleted topics were promoted, so that they are mirrored again.
    #[serde(rename = "mirror_recopy")]
    Recopy { name: String, topics: Vec<String> },
}

impl CheckedCommand {
    /// The prefix of each command's tag.
    pub const PREFIX: &str = "mirror_";
}

/// The outcome of a command. If incompatibilities are the reason for an error, the answer describes the mirror too.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckedAnswer {
    /// Kafka's error code, or 0 on success.
    pub error_code: i16,
    pub error: String,
    /// The answer to a promotion has only the topics that the promotion names, and their incompatibilities.
    pub mirrors: Vec<CheckedStatus>,
    /// The conditions that a planned promotion is still waiting for.
    pub waits: Vec<String>,
    /// False in the answer of a build for feature level 6, which reports no incompatibilities.
    pub is_checked: bool,
}

impl CheckedAnswer {
    pub fn new(mirrors: Vec<CheckedStatus>, waits: Vec<String>, failure: Option<Failure>) -> CheckedAnswer {
        let error_code = failure.as_ref().map_or(0, |failure| failure.code.code());
        let error = failure.map(|failure| failure.message).unwrap_or_default();
        CheckedAnswer { error_code, error, mirrors, waits, is_checked: true }
    }
}

/// One mirror, as `--json` prints it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CheckedStatus {
    #[serde(flatten)]
    pub status: MirrorStatus,
    #[serde(default)]
    pub exclusions: Exclusions,
    #[serde(default)]
    pub differences: Vec<ListedDifference>,
    /// The topics that were promoted and then deleted here, and are not copied again.
    #[serde(default)]
    pub deleted_topics: Vec<String>,
}

/// An incompatibility, as a mirror's status lists it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListedDifference {
    #[serde(flatten)]
    pub difference: Difference,
    pub accepted: bool,
}

impl CheckedStatus {
    /// Builds a mirror's status. The names in `accepted` count as accepted, in addition to the stored ones.
    pub fn new(
        image: &Image,
        status: MirrorStatus,
        differences: &Differences,
        accepted: &BTreeSet<String>,
    ) -> CheckedStatus {
        let mirror = status.name.clone();
        let listed = |difference: &Difference| ListedDifference {
            accepted: accepted.contains(&difference.name) || image.mirror_accepts(&mirror, &difference.name),
            difference: difference.clone(),
        };
        let present = differences.iter().filter(|difference| !difference.is_past(image, &mirror));
        let mut checked = CheckedStatus {
            status,
            exclusions: image.mirror_exclusions(&mirror),
            differences: present.map(listed).collect(),
            deleted_topics: image
                .mirror_notes(&mirror, NoteKind::Deleted)
                .into_iter()
                .map(str::to_owned)
                .collect(),
        };

        // A client for feature level 6 shows only the warnings.
        if let Some(unaccepted) = checked.unaccepted() {
            checked.status.warnings.insert(0, unaccepted.to_string());
        }
        checked
    }

    pub fn unaccepted(&self) -> Option<Unaccepted> {
        let open = self.differences.iter().filter(|listed| !listed.accepted);
        Unaccepted::of(&open.map(|listed| &listed.difference).collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_command_without_additions_has_the_json_of_level_6() {
        let options = MirrorOptions::default();
        for command in [
            json!({ "command": "mirror_create", "name": "old", "options": options, "replace": true, "dry_run": false }),
            json!({ "command": "mirror_status", "name": null }),
            json!({ "command": "mirror_promote", "name": "old", "topics": ["old"], "force": true, "dry_run": false }),
            json!({ "command": "mirror_delete", "name": "old" }),
        ] {
            let checked: CheckedCommand = from_value(command.clone()).unwrap();
            assert_eq!(json!(checked), command);
        }
    }

    #[test]
    fn an_answer_extends_the_json_of_level_6() {
        let status = MirrorStatus { name: "old".into(), last_contact_ms: Some(3), ..MirrorStatus::default() };
        let answer = json!({ "error_code": 1, "error": "no", "mirrors": [status], "waits": ["a wait"] });
        let checked: CheckedAnswer = from_value(answer.clone()).unwrap();
        assert!(!checked.is_checked);

        let extended = json!(checked);
        for field in ["error_code", "error", "waits"] {
            assert_eq!(extended[field], answer[field]);
        }
        assert_eq!(from_value::<Vec<MirrorStatus>>(extended["mirrors"].clone()).unwrap(), [status]);
    }
}
