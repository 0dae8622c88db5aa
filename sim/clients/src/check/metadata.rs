//! `metadata`: a topic is listed after its creation was acknowledged, with its id and at least its acknowledged
//! partitions. It is gone, with its files, after its deletion was acknowledged. Restarts do not change this.

use std::collections::BTreeMap;
use std::time::Duration;

use uuid::Uuid;

use super::{CheckContext, Event, ListedTopic, Log, Span, printed_id};

/// The acknowledged state of a topic.
#[derive(Default)]
struct Topic {
    /// When its creation was acknowledged.
    created: Option<Duration>,
    /// Acknowledged partition counts, with their times.
    counts: Vec<(Duration, i32)>,
    /// The largest requested partition count.
    requested: i32,
    deletion_requested: bool,
    deleted: Option<Duration>,
}

/// The tolerance for the removal of a deleted topic's files.
pub const DELETED_FILES_LINGER: Duration = Duration::from_secs(10);

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    let mut topics: BTreeMap<(&str, Uuid), Topic> = BTreeMap::new();
    // A request precedes its effect: the event that explains a listing comes before it in the history.
    for event in log.events {
        match event {
            Event::PartitionsRequested { topic, id, count } => {
                let of = topics.entry((topic, *id)).or_default();
                of.requested = of.requested.max(*count);
            }
            Event::PartitionsAcked { topic, id, count, at } => {
                let of = topics.entry((topic, *id)).or_default();
                of.created.get_or_insert(*at);
                of.requested = of.requested.max(*count);
                of.counts.push((*at, *count));
            }
            Event::DeleteTopicRequested { topic, id } => {
                topics.entry((topic, *id)).or_default().deletion_requested = true;
            }
            Event::DeleteTopicAcked { topic, id, at } => {
                topics.entry((topic, *id)).or_default().deleted = Some(*at);
            }
            Event::Listed { topics: listed, span } => {
                let Some(known_by) = ctx.known_by(span.sent) else { continue };
                let checked = Span { sent: known_by, ..*span };
                let problems =
                    topics.iter().filter_map(|((name, id), of)| problem(name, *id, of, listed, checked));
                let sent = span.sent.as_secs_f64();
                found.extend(
                    problems.map(|problem| format!("in the listing requested at {sent:.3} s: {problem}")),
                );
            }
            Event::OnDisk { logs, removed_after, at } => {
                for ((name, id), of) in &topics {
                    // A new process scans its directories first, and removes files only then.
                    let last = of.deleted.into_iter().chain(ctx.restarts.iter().map(|(_, at)| *at)).max();
                    let Some((since, last)) = of.deleted.zip(last) else { continue };
                    let left = logs.iter().find(|(_, of)| *of == printed_id(*id));
                    let due = last + *removed_after + DELETED_FILES_LINGER < *at;
                    if !due || id.is_nil() {
                        continue;
                    }
                    if let Some((path, _)) = left {
                        let since = since.as_secs_f64();
                        let at = at.as_secs_f64();
                        found.push(format!(
                            "{name}[{id}] was deleted at {since:.3} s, but {path} still exists at {at:.3} s"
                        ));
                    }
                }
            }
            _ => {}
        }
    }
    found
}

/// Describes the error in a topic's listing, if there is one.
fn problem(name: &str, id: Uuid, of: &Topic, listed: &[ListedTopic], span: Span) -> Option<String> {
    // Old Metadata versions have no topic ids.
    let same =
        |other: &&ListedTopic| *other.name == *name && (id.is_nil() || other.id.is_nil() || other.id == id);
    let here = listed.iter().find(same);
    if let Some(at) = of.deleted.filter(|at| *at <= span.sent) {
        here.filter(|here| here.id == id && !id.is_nil())?;
        return Some(format!(
            "{name}[{id}], which was deleted at {:.3} s, is still listed",
            at.as_secs_f64()
        ));
    }

    let at = of.created.filter(|at| *at <= span.sent && !of.deletion_requested)?;
    let Some(here) = here else {
        return Some(format!("{name}[{id}], which was created at {:.3} s, is not listed", at.as_secs_f64()));
    };
    let least = of.counts.iter().filter(|(at, _)| *at <= span.sent).map(|(_, count)| *count).max()?;
    let mut partitions = here.partitions.clone();
    partitions.sort_unstable();

    let count = partitions.len() as i32;
    let whole = partitions.into_iter().eq(0..count);
    let fits = whole && (least..=of.requested).contains(&count);
    let listed = &here.partitions;
    let most = of.requested;
    if fits {
        return None;
    }
    Some(format!("{name}[{id}] has the partitions {listed:?}, but should have {least} to {most} partitions"))
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    const ID: Uuid = Uuid::from_u128(7);

    fn created(count: i32, at: u64) -> Event {
        Event::PartitionsAcked { topic: "t".into(), id: ID, count, at: secs(at) }
    }

    fn listed(id: Uuid, partitions: &[i32], at: u64) -> Event {
        let topic = ListedTopic { name: "t".into(), id, partitions: partitions.to_vec() };
        Event::Listed { topics: vec![topic], span: span(at, at + 1) }
    }

    fn nothing(at: u64) -> Event {
        Event::Listed { topics: vec![], span: span(at, at + 1) }
    }

    fn deleted(at: u64) -> [Event; 2] {
        let requested = Event::DeleteTopicRequested { topic: "t".into(), id: ID };
        [requested, Event::DeleteTopicAcked { topic: "t".into(), id: ID, at: secs(at) }]
    }

    #[test]
    fn a_topic_is_listed_with_its_partitions() {
        assert_eq!(verdict(check, &[created(2, 1), listed(ID, &[0, 1], 2)]), 0);
        assert_eq!(verdict(check, &[created(2, 1), listed(ID, &[1, 0], 2)]), 0);
        assert_eq!(verdict(check, &[created(2, 1), listed(ID, &[0], 2)]), 1);
        assert_eq!(verdict(check, &[created(2, 1), listed(ID, &[0, 1, 2], 2)]), 1);
        assert_eq!(verdict(check, &[created(2, 1), listed(ID, &[0, 2], 2)]), 1);
        assert_eq!(verdict(check, &[created(2, 1), listed(Uuid::nil(), &[0, 1], 2)]), 0);
        assert_eq!(verdict(check, &[created(2, 1), listed(Uuid::from_u128(8), &[0, 1], 2)]), 1);
        assert_eq!(verdict(check, &[created(2, 1), nothing(2)]), 1);
        assert_eq!(verdict(check, &[created(2, 3), nothing(2)]), 0);
    }

    #[test]
    fn requested_partitions_may_exist_and_acknowledged_ones_must() {
        let requested = Event::PartitionsRequested { topic: "t".into(), id: ID, count: 3 };
        let grown = |end: &[Event]| verdict(check, &[&[created(2, 1), requested.clone()], end].concat());
        assert_eq!((grown(&[listed(ID, &[0, 1], 4)]), grown(&[listed(ID, &[0, 1, 2], 4)])), (0, 0));
        assert_eq!(grown(&[created(3, 3), listed(ID, &[0, 1], 4)]), 1);
    }

    #[test]
    fn a_deleted_topic_is_gone_but_not_its_successor() {
        let then = |event: Event| verdict(check, &[&[created(2, 1)], &deleted(3)[..], &[event]].concat());
        assert_eq!((then(nothing(4)), then(listed(Uuid::from_u128(8), &[0], 4))), (0, 0));
        assert_eq!(then(listed(ID, &[0, 1], 4)), 1);
        // Not yet acknowledged.
        assert_eq!((then(nothing(2)), then(listed(ID, &[0, 1], 2))), (0, 0));
    }

    #[test]
    fn the_files_of_a_deleted_topic_are_removed_in_time() {
        let on_disk = |id, at| {
            let logs = vec![("/data/0/t-0".to_owned(), printed_id(id))];
            Event::OnDisk { logs, removed_after: secs(5), at: secs(at) }
        };
        let then = |event: Event| [&[created(2, 1)], &deleted(3)[..], &[event]].concat();
        assert_eq!(verdict(check, &then(on_disk(ID, 18))), 0);
        assert_eq!(verdict(check, &then(on_disk(ID, 19))), 1);
        assert_eq!(verdict(check, &then(on_disk(Uuid::from_u128(8), 99))), 0);
        let restarted = CheckContext { restarts: vec![(0, secs(10))], ..ctx() };
        assert_eq!(verdict_in(check, &then(on_disk(ID, 19)), &restarted), 0);
    }
}
