//! Chooses which topic folders in the object store to restore. Deleted topics, forks and interrupted restores can leave several
//! folders with the same topic name.

use norn_core::tier::api::{Entry, TopicState};

/// How well a folder fits a name, from the best to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    /// The topic was not deleted, and belongs to another cluster.
    Current,
    Deleted,
    /// A topic of this cluster has already taken over the folder, so the restore is being repeated.
    Restored,
    /// The topic still exists in this cluster. The broker explains why it cannot be restored, or only under another name.
    Own,
    Purged,
}

/// The folders to restore, and an explanation for each skipped folder that the operator may have expected.
#[derive(Default)]
pub(super) struct Choice<'a> {
    pub chosen: Vec<&'a Entry>,
    pub skipped: Vec<String>,
}

/// Chooses the topics that existed when the cluster was lost.
pub(super) fn all(entries: &[Entry], takes_over: bool) -> Choice<'_> {
    let mut choice = Choice::default();
    // A new cluster may have the id of the old one.
    for entry in entries.iter().filter(|entry| !entry.is_own) {
        let is_refused = takes_over && entry.state == TopicState::Taken && !entry.is_taken_here;
        match fit(entry, entries, false) {
            Some(Fit::Current | Fit::Restored) if !is_refused => choice.chosen.push(entry),
            None if entry.state == TopicState::Taken => {}
            _ => choice.skipped.push(explain(entry)),
        }
    }
    choice
}

/// Chooses the folder for each id in `words`, and the best-matching folders for each name.
pub(super) fn named<'a>(
    entries: &'a [Entry],
    words: &[String],
    new_name: Option<&str>,
    with_deleted: bool,
) -> Choice<'a> {
    // With a new name, the command is not a repeat of an earlier restore. It selects the topic's current folder instead.
    let rank = |entry: &Entry| {
        let name = &entry.topic.name;
        let is_return =
            |other: &Entry| entry.successor.as_ref() == Some(&other.source) && other.topic.name == *name;
        match fit(entry, entries, with_deleted) {
            Some(Fit::Restored)
                if new_name.is_some_and(|new| new != name.as_str()) && entries.iter().any(is_return) =>
            {
                None
            }
            other => other,
        }
    };
    let mut choice = Choice::default();
    for entry in entries {
        if words.contains(&entry.source.topic_id.to_string()) {
            choice.chosen.push(entry);
        } else if words.contains(&entry.topic.name) {
            let namesakes = entries.iter().filter(|other| other.topic.name == entry.topic.name);
            let best = namesakes.filter_map(rank).min();
            if best.is_none() {
                choice.skipped.push(explain(entry));
            } else if rank(entry) == best {
                choice.chosen.push(entry);
            }
        }
    }
    choice
}

/// Ranks a folder as a match for its topic name. Returns `None` if the folder can only be selected by id.
fn fit(entry: &Entry, entries: &[Entry], with_deleted: bool) -> Option<Fit> {
    let successor = entry.successor.as_ref().and_then(|source| {
        entries.iter().find(|other| other.source == *source && other.state != TopicState::Unfinished)
    });
    if let Some(successor) = successor {
        return (successor.is_own && successor.state == TopicState::Tiered).then_some(Fit::Restored);
    }
    match entry.state {
        TopicState::Tiered | TopicState::Taken if !entry.is_own => Some(Fit::Current),
        TopicState::Tiered if !with_deleted => Some(Fit::Own),
        TopicState::Tiered | TopicState::Taken | TopicState::Deleted | TopicState::SwitchedOff => {
            Some(Fit::Deleted)
        }
        TopicState::Purged => Some(Fit::Purged),
        _ => None,
    }
}

/// Explains why a folder is skipped.
pub(super) fn explain(entry: &Entry) -> String {
    let name = &entry.topic.name;
    let id = entry.source.topic_id;
    if let Some(successor) = &entry.successor {
        return format!(
            "topic {name} was taken over by topic {} of cluster {}",
            successor.topic_id, successor.cluster
        );
    }
    match entry.state {
        TopicState::Fork => format!("a fork of topic {name} is included only if you give its id {id}"),
        TopicState::Unfinished => {
            format!("an interrupted restore of topic {name} is included only if you give its id {id}")
        }
        _ => {
            format!("topic {name} ({id}) is deleted or no longer tiered, and is included only if you name it")
        }
    }
}
