//! What a move would leave behind, change or make less safe. The operator accepts each such difference by its name.

use serde::{Deserialize, Serialize};

use super::definition::one_line;

/// The first part of a difference's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum DifferenceKind {
    /// Another topic has the name here, or one that collides with it.
    Taken,
    /// This cluster would reject the topic.
    Rejected,
    /// The source stores the topic's records in a way that a mirror cannot read.
    Format,
    /// A setting has another effect here.
    Setting,
    /// The copy survives fewer failures than the original.
    Replicas,
    /// The copy may lack records or tombstones that the source had.
    Records,
    /// A group would not go on where it was at the source.
    Group,
    /// The copies are not protected as the originals are.
    Acls,
}

impl DifferenceKind {
    pub fn word(self) -> &'static str {
        match self {
            DifferenceKind::Taken => "taken",
            DifferenceKind::Rejected => "rejected",
            DifferenceKind::Format => "format",
            DifferenceKind::Setting => "setting",
            DifferenceKind::Replicas => "replicas",
            DifferenceKind::Records => "records",
            DifferenceKind::Group => "group",
            DifferenceKind::Acls => "acls",
        }
    }
}

/// One entry of the comparison between a source and this cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Difference {
    /// `KIND:SUBJECT`, such as `replicas:orders`. It is the same in each round.
    pub name: String,
    /// The topics whose planned promotion it prevents. Without any, it prevents that of each topic.
    pub topics: Vec<String>,
    /// What differs, and how to remove the difference.
    pub text: String,
}

impl Difference {
    pub fn new(kind: DifferenceKind, subject: &str, topics: Vec<String>, text: &str) -> Difference {
        Difference { name: one_line(&format!("{}:{subject}", kind.word())), topics, text: one_line(text) }
    }

    pub fn of_topic(kind: DifferenceKind, topic: &str, text: &str) -> Difference {
        Difference::new(kind, topic, vec![topic.to_owned()], text)
    }
}
