//! Deprecated public items that Norn no longer uses. Each is re-exported at the path where it was released.

#![allow(deprecated, reason = "this module defines the deprecated items")]

use serde::{Deserialize, Serialize};

use crate::controller::Failure;
use crate::metadata::{Image, MirrorOptions, TOPIC_CONFIGS};
use crate::mirror::api::MirrorStatus;
use crate::mirror::checked::CheckedCommand;
use crate::mirror::topics::{COPIED_SETTINGS, OPTIONAL_SETTINGS};
use crate::nodes::{self, Layout, Roster, Usage};

/// A length limit that exceeds any valid value of a copied setting.
const VALUE_CHARS_MAX: usize = 64;

/// An operator's command about mirrors. Each command may be retried, at any broker.
#[deprecated(note = "use `mirror::checked::CheckedCommand`")]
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
    },
    /// Describes the named mirror, or all mirrors.
    #[serde(rename = "mirror_status")]
    Status { name: Option<String> },
    /// A planned promotion goes on only while this command is repeated. It is done once the answer has no `waits`.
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
    },
    #[serde(rename = "mirror_delete")]
    Delete { name: String },
}

impl Command {
    /// The prefix of each command's tag.
    pub const PREFIX: &str = CheckedCommand::PREFIX;
}

/// The state of the mirrors after a command, or the command's error.
#[deprecated(note = "use `mirror::checked::CheckedAnswer`")]
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    /// Kafka's error code, or 0 on success.
    pub error_code: i16,
    pub error: String,
    /// The state of the mirrors. The answer to a promotion has only the topics that the promotion names.
    pub mirrors: Vec<MirrorStatus>,
    /// The conditions that a planned promotion is still waiting for.
    pub waits: Vec<String>,
}

impl From<Failure> for Answer {
    fn from(failure: Failure) -> Answer {
        Answer { error_code: failure.code.code(), error: failure.message, ..Answer::default() }
    }
}

/// The stored form of a source's value, if its setting is copied.
#[deprecated(note = "use `mirror::translation::SourceSettings::translate`")]
pub fn copied_setting(name: &str, value: &str, is_own: bool) -> Option<String> {
    let def = TOPIC_CONFIGS.get(name).ok()?;
    let value: String = value.chars().take(VALUE_CHARS_MAX).collect();
    let is_optional = OPTIONAL_SETTINGS.contains(&name) && is_own && def.check(&value).is_ok();
    let is_copied = COPIED_SETTINGS.contains(&name) || is_optional;
    is_copied.then(|| def.canonical(&value))
}

/// Like [`nodes::describe`], but lists the reassignments that balancing would start, instead of the ongoing ones.
#[deprecated(note = "use `nodes::describe_plan_for` with `Layout::of`")]
pub fn describe_plan(image: &Image, roster: &Roster, usage: &Usage, listener: &str) -> nodes::Answer {
    nodes::describe_plan_for(&Layout::of(image, usage), image, roster, usage, listener)
}
