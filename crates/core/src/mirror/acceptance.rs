//! Decides which incompatibilities an operator accepts, and whether the remaining ones block a promotion or a
//! deletion. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use norn_protocol::ErrorCode;
use serde::{Deserialize, Serialize};

use super::definition::one_line;
use super::incompatibility::{Incompatibilities, Incompatibility, IncompatibilityKind};
use crate::controller::Failure;
use crate::health::Partitions;
use crate::metadata::{Image, MirrorStage};

/// The reason why a command about incompatibilities is rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum AcceptError {
    #[error(
        "mirror {mirror} has no difference {name}, so nothing is accepted: take the whole name from `norn mirror status` or \
         `norn mirror create --dry-run`, or pass 'KIND:*'"
    )]
    Unknown { mirror: String, name: String },
    #[error("{open}. Remove each cause, or repeat the command with each name, as in --accept {}", .open.example())]
    Promotion { open: Unaccepted },
    #[error(
        "{open}. Remove each cause, accept it with `norn mirror accept`, or pass --force to delete the mirror anyway"
    )]
    Deletion { open: Unaccepted },
    /// No broker sends this. It is part of the pinned encoding of version 0.6.
    #[error("the feature level is too low: raise it with `norn cluster upgrade`")]
    Level,
    #[error("the supervisor of mirror {mirror} has not compared it with its source yet")]
    NotCompared { mirror: String },
}

impl From<AcceptError> for Failure {
    fn from(error: AcceptError) -> Failure {
        let code = match error {
            AcceptError::Unknown { .. } => ErrorCode::InvalidRequest,
            AcceptError::Promotion { .. } | AcceptError::Deletion { .. } => ErrorCode::PolicyViolation,
            AcceptError::Level => ErrorCode::UnsupportedVersion,
            // The client repeats the command.
            AcceptError::NotCompared { .. } => ErrorCode::RequestTimedOut,
        };
        Failure { code, message: error.to_string() }
    }
}

/// A one-line summary of the incompatibilities that are not accepted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unaccepted {
    line: String,
    first: String,
}

impl Unaccepted {
    /// Summarizes the incompatibilities. Returns `None` if there are none.
    pub fn of(incompatibilities: &[&Incompatibility]) -> Option<Unaccepted> {
        let first = incompatibilities.first()?;
        let mut names = Partitions::default();
        let mut kinds = BTreeMap::<&str, usize>::new();
        for incompatibility in incompatibilities {
            names.add(&incompatibility.name);
            *kinds.entry(incompatibility.kind()).or_default() += 1;
        }

        let counts: Vec<_> = kinds.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        let line = match names.count {
            1 => format!("the difference {names} is not accepted"),
            count => format!("{count} differences are not accepted ({}): {names}", counts.join(", ")),
        };
        Some(Unaccepted { line, first: first.name.clone() })
    }

    /// Returns the first name, quoted for a shell. The quoting matters because any client of the source can choose a group's
    /// name.
    pub fn example(&self) -> String {
        if self.first.chars().all(|c| c.is_ascii_alphanumeric() || ":._-/".contains(c)) {
            self.first.clone()
        } else {
            format!("'{}'", self.first.replace('\'', r"'\''"))
        }
    }
}

impl fmt::Display for Unaccepted {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.line)
    }
}

/// Returns the names that the operator's arguments newly accept. `KIND:*` stands for all current incompatibilities of that kind,
/// which may be none.
pub fn resolve(
    image: &Image,
    mirror: &str,
    present: &Incompatibilities,
    words: &[String],
) -> Result<BTreeSet<String>, AcceptError> {
    let mut kinds = BTreeSet::new();
    let mut names = BTreeSet::new();
    for word in words {
        if let Some(kind) = word.strip_suffix(":*").filter(|kind| IncompatibilityKind::exists(kind)) {
            kinds.insert(kind);
        } else if present.contains(word) || image.mirror_accepts(mirror, word) {
            names.insert(word.clone());
        } else {
            return Err(AcceptError::Unknown { mirror: mirror.to_owned(), name: one_line(word) });
        }
    }

    let of_kinds = present.iter().filter(|incompatibility| kinds.contains(incompatibility.kind()));
    names.extend(of_kinds.map(|incompatibility| incompatibility.name.clone()));
    names.retain(|name| !image.mirror_accepts(mirror, name));
    assert!(
        names.iter().all(|name| present.contains(name)),
        "only an existing incompatibility can be accepted"
    );
    Ok(names)
}

/// Returns the incompatibilities that are not accepted, except those whose topics are all promoted.
pub fn open<'a>(image: &Image, mirror: &str, present: &'a Incompatibilities) -> Vec<&'a Incompatibility> {
    let is_open = |incompatibility: &&Incompatibility| {
        !image.mirror_accepts(mirror, &incompatibility.name) && !incompatibility.is_past(image, mirror)
    };
    present.iter().filter(is_open).collect()
}

/// Whether the incompatibilities allow the planned promotion of these topics, or of all. `accepted` adds to the stored
/// acceptance.
pub fn check_promotion(
    image: &Image,
    mirror: &str,
    present: &Incompatibilities,
    accepted: &BTreeSet<String>,
    topics: &[String],
) -> Result<(), AcceptError> {
    let mut blocking = open(image, mirror, present);
    blocking.retain(|incompatibility| {
        incompatibility.concerns(topics) && !accepted.contains(&incompatibility.name)
    });
    Unaccepted::of(&blocking).map_or(Ok(()), |open| Err(AcceptError::Promotion { open }))
}

/// Whether the incompatibilities allow the deletion of the mirror, after which nothing reports them.
pub fn check_deletion(image: &Image, mirror: &str, present: &Incompatibilities) -> Result<(), AcceptError> {
    Unaccepted::of(&open(image, mirror, present)).map_or(Ok(()), |open| Err(AcceptError::Deletion { open }))
}

/// Whether all topics of the mirror were promoted by force. The operator has then chosen to go on without the source.
pub fn is_abandoned(image: &Image, mirror: &str) -> bool {
    let topics = image.topics_of_mirror(mirror);
    !topics.is_empty()
        && topics
            .iter()
            .all(|(_, origin)| matches!(origin.stage, MirrorStage::Promoted { is_forced: true, .. }))
}

/// Returns a line for the health report and the log, if an incompatibility is not accepted.
pub fn problem(image: &Image, mirror: &str, present: &Incompatibilities) -> Option<String> {
    let unaccepted = Unaccepted::of(&open(image, mirror, present))?;
    Some(format!(
        "mirror {mirror} differs from its source, and {unaccepted}. See `norn mirror status {mirror}`, and remove each cause or \
         run `norn mirror accept {mirror} NAME`"
    ))
}
