//! Incompatibilities that arise from records lost during copying. A later comparison with the source would not find them, so the
//! metadata stores their causes.
//!
//! A lag of up to three times `mirror.sync.interval.ms` plus 1 s (16 s by default) is too short to measure. It causes
//! `records:T:tombstones` only if the copying has reported an error meanwhile. If a leader fails right after
//! skipping records, `records:T:skipped` can be missed.

use std::collections::BTreeSet;

use norn_protocol::types::TopicId;

use super::incompatibility::{Incompatibility, IncompatibilityKind};
use super::status::Copies;
use crate::metadata::{Image, NoteKind};

/// Returns the topics in which a current leader has skipped offsets.
pub fn skipped(copies: &Copies) -> BTreeSet<TopicId> {
    let lacking =
        copies.iter().filter(|(_, copied)| copied.iter().flatten().any(|partition| partition.skipped > 0));
    lacking.map(|(id, _)| *id).collect()
}

/// The losses of the topics that are not promoted. The metadata need not know of the topics in `skipped` yet.
pub fn incompatibilities(image: &Image, mirror: &str, skipped: &BTreeSet<TopicId>) -> Vec<Incompatibility> {
    let mut losses = vec![];
    for (topic, _) in image.topics_of_mirror(mirror) {
        let Some(origin) = topic.mirrored() else { continue };
        if skipped.contains(&topic.id) || image.mirror_has_note(mirror, NoteKind::Skipped, &topic.name) {
            losses.push(for_skipped(&topic.name));
        }
        if origin.may_lack_tombstones {
            losses.push(for_tombstones(&topic.name));
        }
    }
    losses
}

/// Returns the names of the incompatibilities that losses in this topic can cause.
pub(crate) fn names(topic: &str) -> [String; 2] {
    [for_skipped(topic).name, for_tombstones(topic).name]
}

fn for_skipped(topic: &str) -> Incompatibility {
    let text = format!(
        "the source has deleted records of topic {topic} before they were copied, so consumers here have missed them. \
         To prevent more, raise its retention or the mirror's --rate"
    );
    Incompatibility::new(
        IncompatibilityKind::Records,
        &format!("{topic}:skipped"),
        vec![topic.to_owned()],
        &text,
    )
}

fn for_tombstones(topic: &str) -> Incompatibility {
    let text = format!(
        "topic {topic} has lagged for longer than delete.retention.ms, so it may keep keys that the source has deleted. \
         Raise that setting at the source, and delete the topic here to have it copied again"
    );
    Incompatibility::new(
        IncompatibilityKind::Records,
        &format!("{topic}:tombstones"),
        vec![topic.to_owned()],
        &text,
    )
}
