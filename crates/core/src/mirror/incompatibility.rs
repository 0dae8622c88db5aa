//! Incompatibilities between a source and this cluster: anything that a migration would lose, change or make less
//! safe. The operator accepts each by its name.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::definition::one_line;
use crate::metadata::Image;

/// The size limit of the incompatibilities that a supervisor keeps and reports, enough for about 50,000. A promotion also checks
/// those beyond the limit.
const LISTED_BYTES_MAX: usize = 16 << 20;
/// The size of an incompatibility in JSON without its texts, and that of a topic without its name.
const FIXED_BYTES: usize = 48;
const TOPIC_BYTES: usize = 3;

/// The kind of an incompatibility, which is the first part of its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::EnumString, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum IncompatibilityKind {
    /// Another topic has the name here, or one that collides with it.
    Taken,
    /// This cluster would reject the topic.
    Rejected,
    /// The source stores the topic's records in a way that a mirror cannot read.
    Format,
    /// A setting has another effect here.
    Setting,
    /// The mirrored topic has fewer replicas than the source's, and so tolerates fewer failures.
    Replicas,
    /// The copy may lack records or tombstones that the source had.
    Records,
    /// A group would not resume at the position that it had at the source.
    Group,
    /// The copies are not protected as the originals are.
    Acls,
}

impl IncompatibilityKind {
    /// Returns whether `word` is the name of a kind.
    pub(super) fn exists(word: &str) -> bool {
        word.parse::<IncompatibilityKind>().is_ok()
    }

    pub fn word(self) -> &'static str {
        self.into()
    }
}

/// One incompatibility between a source and this cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Incompatibility {
    /// `KIND:SUBJECT`, such as `replicas:orders`. It is the same in each round.
    pub name: String,
    /// The topics whose planned promotion this incompatibility blocks. If empty, it blocks the promotion of all topics.
    pub topics: Vec<String>,
    /// A description of the incompatibility, and of how to fix it.
    pub text: String,
}

impl Incompatibility {
    pub fn new(kind: IncompatibilityKind, subject: &str, topics: Vec<String>, text: &str) -> Incompatibility {
        Incompatibility {
            name: one_line(&format!("{}:{subject}", kind.word())),
            topics,
            text: one_line(text),
        }
    }

    pub fn of_topic(kind: IncompatibilityKind, topic: &str, text: &str) -> Incompatibility {
        Incompatibility::new(kind, topic, vec![topic.to_owned()], text)
    }

    /// Returns the name of the incompatibility's kind.
    pub fn kind(&self) -> &str {
        self.name.split(':').next().unwrap_or_default()
    }

    /// Returns whether the incompatibility affects the promotion of these topics. An empty list stands for all topics.
    pub fn concerns(&self, topics: &[String]) -> bool {
        topics.is_empty() || self.topics.is_empty() || self.topics.iter().any(|topic| topics.contains(topic))
    }

    /// Whether the incompatibility concerns only topics that the mirror has promoted.
    pub(super) fn is_past(&self, image: &Image, mirror: &str) -> bool {
        !self.topics.is_empty() && self.topics.iter().all(|topic| image.mirror_has_promoted(mirror, topic))
    }

    fn bytes(&self) -> usize {
        let topics: usize = self.topics.iter().map(|topic| TOPIC_BYTES + topic.len()).sum();
        // The name is also its key.
        FIXED_BYTES + 2 * self.name.len() + self.text.len() + topics
    }
}

/// A set of incompatibilities, by name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Incompatibilities(BTreeMap<String, Incompatibility>);

impl Incompatibilities {
    /// Adds an incompatibility. Two with the same name are merged into one, which blocks the promotions that either blocks.
    pub fn add(&mut self, incompatibility: Incompatibility) {
        let Some(known) = self.0.get_mut(&incompatibility.name) else {
            self.0.insert(incompatibility.name.clone(), incompatibility);
            return;
        };
        if !known.text.contains(&incompatibility.text) {
            known.text = one_line(&format!("{}; {}", known.text, incompatibility.text));
        }
        if known.topics.is_empty() || incompatibility.topics.is_empty() {
            known.topics.clear();
        } else {
            known.topics.extend(incompatibility.topics);
            known.topics.sort();
            known.topics.dedup();
        }
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Incompatibility> {
        self.0.values()
    }

    /// Keeps the previous incompatibilities that this round could not check. `has_compared` is called with the topics of each.
    pub fn carry_over(&mut self, former: &Incompatibilities, has_compared: impl Fn(&[String]) -> bool) {
        for incompatibility in former.iter() {
            if !self.contains(&incompatibility.name) && !has_compared(&incompatibility.topics) {
                self.add(incompatibility.clone());
            }
        }
    }

    /// Returns the incompatibilities that fit into a report. Accepted ones are dropped first, so each of the others is eventually
    /// listed.
    pub fn bounded(self, image: &Image, mirror: &str) -> Incompatibilities {
        let mut present: Vec<_> =
            self.0.into_values().filter(|incompatibility| !incompatibility.is_past(image, mirror)).collect();
        present.sort_by_cached_key(|incompatibility| image.mirror_accepts(mirror, &incompatibility.name));

        let mut kept = Incompatibilities::default();
        let mut bytes = 0;
        for incompatibility in present {
            if bytes > LISTED_BYTES_MAX {
                break;
            }
            bytes += incompatibility.bytes();
            kept.add(incompatibility);
        }
        kept
    }
}

impl FromIterator<Incompatibility> for Incompatibilities {
    fn from_iter<I: IntoIterator<Item = Incompatibility>>(incompatibilities: I) -> Incompatibilities {
        let mut all = Incompatibilities::default();
        for incompatibility in incompatibilities {
            all.add(incompatibility);
        }
        all
    }
}
