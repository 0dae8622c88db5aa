//! The exclusions and notes that a mirror stores besides its options, from feature level 7 on. They are deleted with the mirror.

use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use super::image::Image;
use super::mirrors::MirrorRecord;
use super::size::Resize;

/// The size of a note without its subject, for the bound on the image. It is less than that of any topic.
pub(crate) const NOTE_BYTES: usize = 80;

/// Patterns for the whole names that a mirror leaves out. An empty pattern excludes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Exclusions {
    pub topics: String,
    pub groups: String,
}

impl Exclusions {
    pub fn is_empty(&self) -> bool {
        self.bytes() == 0
    }

    pub(crate) fn bytes(&self) -> usize {
        self.topics.len() + self.groups.len()
    }
}

/// The kind of fact that a note records about its subject.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum NoteKind {
    /// The operator has accepted the incompatibility with this name.
    Accepted,
    /// The topic of this name was promoted, and then deleted here.
    Deleted,
    /// The source has deleted records of the topic of this name before they were copied.
    Skipped,
}

/// The exclusions and notes of one mirror.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct MirrorNotes {
    exclusions: Exclusions,
    notes: OrdSet<(NoteKind, String)>,
}

impl MirrorNotes {
    pub fn records(self, mirror: String) -> impl Iterator<Item = MirrorRecord> + Send {
        let MirrorNotes { exclusions, notes } = self;
        // Omit the record for a mirror without exclusions, since the feature level may not support it.
        let first =
            (!exclusions.is_empty()).then(|| MirrorRecord::Exclusions { mirror: mirror.clone(), exclusions });
        let notes = notes.into_iter().map(move |(kind, subject)| MirrorRecord::Note {
            mirror: mirror.clone(),
            kind,
            subject,
            is_removed: false,
        });
        first.into_iter().chain(notes)
    }

    pub fn bytes(&self) -> usize {
        let notes: usize = self.notes.iter().map(|(_, subject)| NOTE_BYTES + subject.len()).sum();
        self.exclusions.bytes() + notes
    }

    pub fn exclude(&mut self, exclusions: &Exclusions) -> Resize {
        let former = std::mem::replace(&mut self.exclusions, exclusions.clone());
        Resize { before: former.bytes(), after: exclusions.bytes() }
    }

    pub fn set(&mut self, kind: NoteKind, subject: &str, is_removed: bool) -> Resize {
        let note = (kind, subject.to_owned());
        let former = if is_removed { self.notes.remove(&note) } else { self.notes.insert(note) };
        let bytes = NOTE_BYTES + subject.len();
        Resize { before: former.map_or(0, |_| bytes), after: if is_removed { 0 } else { bytes } }
    }
}

impl Image {
    /// Returns the patterns of the topics and groups that the mirror excludes from its selection.
    pub fn mirror_exclusions(&self, mirror: &str) -> Exclusions {
        self.mirrors.notes.get(mirror).map(|stored| stored.exclusions.clone()).unwrap_or_default()
    }

    pub fn mirror_has_note(&self, mirror: &str, kind: NoteKind, subject: &str) -> bool {
        let stored = self.mirrors.notes.get(mirror);
        stored.is_some_and(|stored| stored.notes.contains(&(kind, subject.to_owned())))
    }

    /// The subjects of the mirror's notes of one kind, sorted.
    pub(crate) fn mirror_notes(&self, mirror: &str, kind: NoteKind) -> Vec<&str> {
        let Some(stored) = self.mirrors.notes.get(mirror) else { return vec![] };
        let of_kind = stored.notes.range((kind, String::new())..).take_while(|(other, _)| *other == kind);
        of_kind.map(|(_, subject)| subject.as_str()).collect()
    }

    /// Whether the operator has accepted the incompatibility with this name.
    pub fn mirror_accepts(&self, mirror: &str, name: &str) -> bool {
        self.mirror_has_note(mirror, NoteKind::Accepted, name)
    }

    /// Whether the mirror has promoted a topic of this name, which may have been deleted here since.
    pub fn mirror_has_promoted(&self, mirror: &str, topic: &str) -> bool {
        match self.topic_by_name(topic) {
            Some(present) if present.origin().is_some_and(|origin| origin.mirror == mirror) => {
                present.mirrored().is_none()
            }
            _ => self.mirror_has_note(mirror, NoteKind::Deleted, topic),
        }
    }

    /// The names for which [`Image::mirror_has_promoted`] holds. This reads all topics.
    pub fn promoted_by_mirror(&self, mirror: &str) -> Vec<&str> {
        let mut names = self.mirror_notes(mirror, NoteKind::Deleted);
        for (topic, _) in self.topics_of_mirror(mirror) {
            if topic.mirrored().is_none() {
                names.push(&topic.name);
            }
        }
        names
    }

    /// Whether the mirror has promoted topics, and has no others. Its source may then be decommissioned.
    pub fn mirror_is_promoted(&self, mirror: &str) -> bool {
        let has_promoted = self.mirror(mirror).is_some_and(|found| found.was_promoted)
            || !self.promoted_by_mirror(mirror).is_empty();
        has_promoted && self.topics_of_mirror(mirror).iter().all(|(topic, _)| topic.mirrored().is_none())
    }
}
