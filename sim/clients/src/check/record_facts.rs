//! `record-facts`: a record has its producer's key, headers and timestamp. With
//! `message.timestamp.type=LogAppendTime` it has the broker's timestamp, the same for each client. Values are not
//! checked here, since they identify the records.
//!
//! The broker assigns the timestamp of a record of message format v0, and the check accepts any value that is not negative. A
//! reader of that format sees no timestamp.

use std::collections::BTreeMap;

use super::{CheckContext, Event, Log, Seen, TopicPartition};

/// The broker's timestamps, by offset and epoch. The epoch is -1 if no bytes have been lost since.
type Given = BTreeMap<(i64, i32), i64>;

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    let mut given: BTreeMap<&TopicPartition, Given> = BTreeMap::new();
    for event in log.events {
        let Event::Read { reader, tp, records, span, .. } = event else { continue };
        if !log.knows(&tp.topic) {
            continue;
        }

        let facts = log.facts(&tp.topic);
        let at = || format!("client {} at {:.3} s", reader.client, span.done.as_secs_f64());
        let has_timestamps = log.has_timestamps(reader.client);
        let problem = records.iter().find_map(|seen| {
            if let Some(odd) = seen.odd.as_deref() {
                return Some((seen, odd.to_owned()));
            }
            if !has_timestamps {
                return None;
            }
            let was_sent = log.has_timestamps(seen.content.client);
            let problem = time_problem(seen, facts.append_time, was_sent)?;
            Some((seen, problem))
        });
        if let Some((seen, problem)) = problem {
            found.push(format!("{tp}: {} at offset {}, for {}: {problem}", seen.content, seen.offset, at()));
        }

        // After a loss of unsynced bytes, another epoch may reuse the offsets.
        let may_lose = || log.may_lose(ctx, tp, span.sent);
        if facts.append_time && has_timestamps && (log.has_epochs(reader.client) || !may_lose()) {
            let may_lose = may_lose();
            let known = given.entry(tp).or_default();
            found.extend(records.iter().find_map(|seen| {
                let offset = seen.offset;
                let time = seen.timestamp;
                let epoch = if may_lose { seen.epoch } else { -1 };
                let first = *known.entry((offset, epoch)).or_insert(time);
                if first == time {
                    return None;
                }
                Some(format!(
                    "{tp}: offset {offset} first had timestamp {first}, but has {time} for {}",
                    at()
                ))
            }));
        }
    }
    found.extend(log.events.iter().filter_map(|event| append_time_problem(log, ctx, &given, event)));
    found
}

/// Describes the error in a record's timestamp, if there is one. `was_sent` is set if the producer's format has timestamps.
fn time_problem(seen: &Seen, append_time: bool, was_sent: bool) -> Option<String> {
    let Seen { timestamp, appended, created, .. } = seen;
    let kind = |appended| if appended { "LogAppendTime" } else { "CreateTime" };
    if *appended != append_time {
        return Some(format!("its timestamp type is {}, not {}", kind(*appended), kind(append_time)));
    }
    if !was_sent {
        return (*timestamp < 0).then(|| "it has no timestamp".to_owned());
    }
    if append_time || timestamp == created {
        return None;
    }
    Some(format!("its timestamp is {timestamp}, not {created}"))
}

/// Checks the append time in an acknowledgement against the records.
fn append_time_problem(
    log: &Log<'_>,
    ctx: &CheckContext,
    given: &BTreeMap<&TopicPartition, Given>,
    event: &Event,
) -> Option<String> {
    let Event::Acked { tp, first, base: Some(base), append_time, span, .. } = event else { return None };
    let facts = log.facts(&tp.topic);
    let lost = log.may_lose(ctx, tp, span.sent);
    if lost || !log.knows(&tp.topic) || !log.has_timestamps(first.client) {
        return None;
    }

    let done = span.done.as_secs_f64();
    let Some(time) = append_time else {
        return facts
            .append_time
            .then(|| format!("{tp}: the ack at {done:.3} s has no append time for offset {base}"));
    };
    if !facts.append_time {
        return Some(format!(
            "{tp}: the ack at {done:.3} s has append time {time} for offset {base}, but the topic uses CreateTime"
        ));
    }

    // A lost record at this offset does not matter.
    let has = given.get(tp)?.get(&(*base, -1))?;
    if has == time {
        return None;
    }
    Some(format!(
        "{tp}: the ack at {done:.3} s has append time {time} for offset {base}, but the record has {has}"
    ))
}

#[cfg(test)]
mod tests {
    use super::super::TopicFacts;
    use super::super::testing::*;
    use super::*;

    fn topic_with(sync: bool, append_time: bool) -> Event {
        Event::Topic { topic: tp().topic, facts: TopicFacts { sync, trim: Trim::Never, append_time } }
    }

    /// The record at offset 5, after a change.
    fn read_with(change: impl Fn(&mut Seen)) -> Event {
        let mut seen = seen(5, 0);
        change(&mut seen);
        read_of(2, 5, 100, vec![seen], span(3, 4))
    }

    fn appended_at(time: i64) -> Event {
        read_with(|seen| {
            seen.timestamp = time;
            seen.appended = true;
            seen.created = 9;
        })
    }

    fn acked_with(append_time: Option<i64>, sent: u64) -> Event {
        let first = content(0);
        let base = Some(5);
        Event::Acked { tp: tp(), first, count: 1, base, append_time, span: span(sent, sent + 1) }
    }

    #[test]
    fn a_changed_record_is_reported() {
        let read = |change: fn(&mut Seen)| {
            verdict(check, &[topic_with(true, false), acked_with(None, 1), read_with(change)])
        };
        assert_eq!(read(|_| {}), 0);
        assert_eq!(read(|seen| seen.timestamp += 1), 1);
        assert_eq!(read(|seen| seen.appended = true), 1);
        assert_eq!(read(|seen| seen.odd = Some("the key is missing".into())), 1);
    }

    #[test]
    fn an_old_client_is_tolerated_only_for_what_its_format_lacks() {
        let read = |client, has_timestamps, change: fn(&mut Seen)| {
            let old = Event::OldClient { client, has_timestamps };
            verdict(check, &[topic_with(true, false), old, read_with(change)])
        };
        let writer = content(0).client;
        let reader = 2;
        assert_eq!([false, true].map(|v1| read(writer, v1, |seen| seen.timestamp += 1)), [0, 1]);
        assert_eq!([false, true].map(|v1| read(reader, v1, |seen| seen.timestamp = -1)), [0, 1]);
        assert_eq!(read(writer, false, |seen| seen.timestamp = -1), 1);
        assert_eq!(read(reader, false, |seen| seen.odd = Some("the key is missing".into())), 1);
    }

    #[test]
    fn all_clients_see_the_same_append_time() {
        let read = |append_time, reads: &[Event]| {
            verdict(check, &[&[topic_with(true, true), acked_with(append_time, 1)], reads].concat())
        };
        assert_eq!(read(Some(70), &[appended_at(70), appended_at(70)]), 0);
        assert_eq!(read(Some(70), &[appended_at(71)]), 1);
        assert_eq!(read(Some(70), &[appended_at(70), appended_at(71)]), 1);
        assert_eq!(read(None, &[appended_at(70)]), 1);
        assert_eq!(read(Some(70), &[read_with(|seen| seen.timestamp = 70)]), 1);
        assert_eq!(verdict(check, &[topic_with(true, false), acked_with(Some(70), 1)]), 1);
    }

    #[test]
    fn a_lost_record_does_not_affect_its_successor() {
        // Read from 3 to 4, acknowledged from 6 to 7.
        let events = [topic_with(false, true), appended_at(70), acked_with(Some(80), 6)];
        assert_eq!([5, 2].map(|lost| verdict_in(check, &events, &power_loss(lost))), [0, 1]);
    }
}
