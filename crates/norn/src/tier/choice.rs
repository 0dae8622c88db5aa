//! Which folders a restore means. Deleted topics, forks and interrupted restores leave several with one name.

use norn_core::tier::api::{Entry, TopicState};

/// How well a folder fits a name, from the best to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    /// Its cluster had it to the end.
    Current,
    Deleted,
    /// A topic of this cluster has taken it over, so the command is a repetition.
    Restored,
    /// The broker says why it cannot be restored, or only under another name.
    Own,
    Purged,
}

/// The folders to restore, and a line for each that the operator may miss.
#[derive(Default)]
pub(super) struct Choice<'a> {
    pub chosen: Vec<&'a Entry>,
    pub skipped: Vec<String>,
}

/// The topics that the cluster had when it was lost.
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

/// The folder with each id, and the ones that fit each name best.
pub(super) fn named<'a>(
    entries: &'a [Entry],
    words: &[String],
    new_name: Option<&str>,
    with_deleted: bool,
) -> Choice<'a> {
    // With another name, the command repeats no earlier return of the topic, and means the topic as it is now.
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

/// `None` if only its id names the folder.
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

/// Why a folder is left out.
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
        TopicState::Fork => format!("a fork of topic {name} counts only if you give its id {id}"),
        TopicState::Unfinished => {
            format!("an interrupted restore of topic {name} counts only if you give its id {id}")
        }
        _ => format!("topic {name} ({id}) is deleted or no longer tiered, and counts only if you name it"),
    }
}
