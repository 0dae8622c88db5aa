//! Writes the notes of mirrors: the incompatibilities that the operator has accepted, and facts that a mirror keeps about its
//! topics.

use norn_protocol::ErrorCode;
use norn_protocol::types::TopicId;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::bounds;
use super::draft::Draft;
use super::message::Failure;
use crate::metadata::{Image, MirrorRecord, NOTE_BYTES, NoteKind, Record, Topic};
use crate::mirror::definition::one_line;
use crate::mirror::losses;

/// A change of one mirror's notes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum NoteChange {
    /// The operator accepts the incompatibilities with these names.
    Accept(Vec<String>),
    /// The leaders of these topics have skipped offsets.
    Skipped(Vec<TopicId>),
    /// These topics were promoted below feature level 7, and may have been deleted since. Only version 0.6 sends this.
    Promoted(Vec<String>),
    /// The operator wants these promoted and deleted topics copied again.
    Recopy(Vec<String>),
}

#[derive(Debug, thiserror::Error)]
enum NoteError {
    #[error("the mirror has been deleted")]
    Deleted,
    #[error("topic {topic} exists here: delete it first, which loses the records that only this cluster has")]
    Exists { topic: String },
    #[error(
        "mirror {mirror} has no promoted and deleted topic {topic}: `norn mirror status {mirror}` lists \
         such topics"
    )]
    NotDeleted { mirror: String, topic: String },
}

impl From<NoteError> for Failure {
    fn from(error: NoteError) -> Failure {
        let code = match error {
            NoteError::Deleted => ErrorCode::ResourceNotFound,
            NoteError::Exists { .. } => ErrorCode::TopicAlreadyExists,
            NoteError::NotDeleted { .. } => ErrorCode::UnknownTopicOrPartition,
        };
        Failure { code, message: error.to_string() }
    }
}

pub(super) fn decide(draft: &mut Draft<'_>, mirror: Uuid, change: NoteChange) -> Result<(), Failure> {
    let image = draft.image();
    let mirror = image.mirrors().find(|known| known.id == mirror).ok_or(NoteError::Deleted)?.name.clone();
    let is_own = |topic: &Topic| topic.origin().is_some_and(|origin| origin.mirror == mirror);
    let (kind, mut subjects) = match change {
        NoteChange::Accept(names) => (NoteKind::Accepted, names),
        NoteChange::Skipped(ids) => {
            let topics = ids.iter().filter_map(|id| image.topic(*id)).filter(|topic| is_own(topic));
            (NoteKind::Skipped, topics.map(|topic| topic.name.to_string()).collect())
        }
        NoteChange::Promoted(mut names) => {
            names.retain(|name| image.topic_by_name(name).is_none_or(|topic| !is_own(topic)));
            (NoteKind::Deleted, names)
        }
        NoteChange::Recopy(topics) => return recopy(draft, &mirror, topics),
    };

    subjects.retain(|subject| !image.mirror_has_note(&mirror, kind, subject));
    bounds::check_image(image, subjects.iter().map(|subject| NOTE_BYTES + subject.len()).sum())?;
    for subject in subjects {
        draft.write_splitting(&added(&mirror, kind, subject));
    }
    Ok(())
}

fn recopy(draft: &mut Draft<'_>, mirror: &str, topics: Vec<String>) -> Result<(), Failure> {
    let image = draft.image();
    let mut records = vec![];
    for topic in topics {
        if !image.mirror_has_promoted(mirror, &topic) {
            return Err(NoteError::NotDeleted { mirror: mirror.to_owned(), topic: one_line(&topic) }.into());
        }
        if image.topic_by_name(&topic).is_some() {
            return Err(NoteError::Exists { topic }.into());
        }
        records.extend(removed(image, mirror, NoteKind::Deleted, &topic));
    }
    Ok(draft.write(&records)?)
}

/// The records that go with the deletion of a topic. They take less space in the image than the topic did.
pub(super) fn deletion(image: &Image, topic: &Topic) -> Vec<Record> {
    let Some(origin) = topic.origin() else { return vec![] };
    let mirror = origin.mirror.as_str();
    if image.mirror(mirror).is_none() {
        return vec![];
    }

    // A topic that is mirrored again has not lost records yet, and any new losses must be accepted again.
    let mut records = vec![];
    records.extend(removed(image, mirror, NoteKind::Skipped, &topic.name));
    for name in losses::names(&topic.name) {
        records.extend(removed(image, mirror, NoteKind::Accepted, &name));
    }
    if topic.mirrored().is_none() {
        records.push(added(mirror, NoteKind::Deleted, topic.name.to_string()));
    }
    records
}

fn added(mirror: &str, kind: NoteKind, subject: String) -> Record {
    Record::Mirror(MirrorRecord::Note { mirror: mirror.to_owned(), kind, subject, is_removed: false })
}

/// The record that removes a note, if the note exists.
fn removed(image: &Image, mirror: &str, kind: NoteKind, subject: &str) -> Option<Record> {
    if !image.mirror_has_note(mirror, kind, subject) {
        return None;
    }
    let subject = subject.to_owned();
    Some(Record::Mirror(MirrorRecord::Note { mirror: mirror.to_owned(), kind, subject, is_removed: true }))
}
