//! `offset-for-time`: the results of ListOffsets (by timestamp, or for the largest timestamp) and of OffsetForLeaderEpoch agree
//! with the records of the final read. Records that were removed since, or appended after the request, are ignored. So are
//! records that an earlier DeleteRecords request covered. The leader at that time may have removed them, while its successor
//! still has them if the request was not acknowledged.
//!
//! Retention in a cluster behaves in the same way, as in Kafka. A leader deletes by its own clock and its own segments, and its
//! successor may still have those records. It is possible that no client has seen that log start offset, so only the records from
//! the returned offset on are compared. Each replica compacts its own log, so in a compacted topic only the last value of each
//! key is compared.

use std::collections::BTreeMap;
use std::time::Duration;

use super::keys::Keys;
use super::{CheckContext, Event, FINAL_READER, Log, RequestedTime, Seen, Span, TopicPartition, Trim};

/// The records and high watermarks of one partition.
#[derive(Default)]
struct Known<'a> {
    /// The records of the final read, by offset.
    records: Vec<&'a Seen>,
    /// High watermarks with the times at which they were known, made monotonic.
    high_watermarks: Vec<(Duration, i64)>,
    /// Before this time a leader may have had a later log start than the final read, because of retention.
    later_start_until: Duration,
}

impl Known<'_> {
    /// Returns the offset from which the leader certainly had all records. `response` is the offset that the leader returned, if
    /// any. DeleteRecords may have removed the records below `deleted`.
    fn start(&self, deleted: i64, response: Option<i64>, span: Span) -> i64 {
        if span.sent < self.later_start_until { deleted.max(response.unwrap_or(i64::MAX)) } else { deleted }
    }

    /// The records from offset `start` on and below the high watermark known at `requested`.
    fn by(&self, requested: Duration, start: i64) -> &[&Seen] {
        let known = self.high_watermarks.partition_point(|(done, _)| *done <= requested);
        let end = known.checked_sub(1).map_or(0, |last| self.high_watermarks[last].1);
        self.between(start, end)
    }

    /// Returns the known records that a leader in epoch `current` had. During faults, the leader may be deposed without knowing
    /// it, and then lacks the records of later epochs.
    fn held_by_leader(&self, ctx: &CheckContext, span: Span, start: i64, current: i32) -> &[&Seen] {
        let here = self.by(span.sent, start);
        let newest = if ctx.known_by(span.sent).is_some() { i32::MAX } else { current };
        &here[..here.partition_point(|seen| seen.epoch <= newest)]
    }

    fn at(&self, offset: i64) -> Option<&Seen> {
        let index = self.records.binary_search_by_key(&offset, |seen| seen.offset).ok()?;
        Some(self.records[index])
    }

    fn between(&self, start: i64, end: i64) -> &[&Seen] {
        let below = |offset| self.records.partition_point(|seen| seen.offset < offset);
        &self.records[below(start).min(below(end))..below(end)]
    }
}

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let known = known(log, ctx);
    let mut found = vec![];
    // The offset below which DeleteRecords may have removed records by now.
    let mut starts: BTreeMap<&TopicPartition, i64> = BTreeMap::new();
    let start_of = |starts: &BTreeMap<_, i64>, tp| starts.get(tp).copied().unwrap_or(0);
    for event in log.events {
        let (tp, span, requested, problem) = match event {
            Event::TimeFound { tp, requested, found, span } => {
                let Some(known) = known.get(tp) else { continue };
                let what = match requested {
                    RequestedTime::Since(time) => format!("the first record since {time}"),
                    RequestedTime::Largest => "the record with the largest timestamp".to_owned(),
                };
                let checked = found.is_some()
                    || *requested != RequestedTime::Largest
                    || finds_largest(log, ctx, tp, *span);
                let start = known.start(start_of(&starts, tp), found.map(|(offset, _)| offset), *span);
                // The response does not contain the leader's epoch, which is at least the epoch of the returned record.
                let current = found.and_then(|(offset, _)| known.at(offset)).map_or(-1, |seen| seen.epoch);
                let here = known.held_by_leader(ctx, *span, start, current);
                let problem =
                    if checked { time_problem(known, here, *requested, *found, start) } else { None };
                (tp, span, what, problem)
            }
            Event::EpochEnd { tp, current, requested, found, span } => {
                let Some(known) = known.get(tp) else { continue };
                let start = known.start(start_of(&starts, tp), found.map(|(_, end)| end), *span);
                let here = known.held_by_leader(ctx, *span, start, *current);
                (tp, span, format!("the end of epoch {requested}"), epoch_problem(here, *requested, *found))
            }
            Event::DeleteRecordsRequested { tp, before } => {
                let start = starts.entry(tp).or_default();
                *start = before.max(start).to_owned();
                continue;
            }
            Event::TimeCorrupt { tp, span } if !log.was_deleted(tp) => {
                let problem = "the broker reported corruption, but no bit flip was injected into the log";
                (tp, span, "a record by timestamp".to_owned(), Some(problem.to_owned()))
            }
            _ => continue,
        };
        let Some(problem) = problem else { continue };
        if tolerated(log, ctx, tp, *span) {
            continue;
        }

        let sent = span.sent.as_secs_f64();
        found.push(format!("{tp}: lookup at {sent:.3} s of {requested}: {problem}"));
    }
    found
}

/// Whether a search for the largest timestamp must return a record. It need not if that record may have been lost before its
/// fsync, or compacted away.
fn finds_largest(log: &Log<'_>, ctx: &CheckContext, tp: &TopicPartition, span: Span) -> bool {
    !ctx.lost_between(span.sent, Duration::MAX) && !log.is_compacted(&tp.topic)
}

/// Whether a wrong result is tolerated, because a bit flip may have hidden a batch or records may have been lost since.
fn tolerated(log: &Log<'_>, ctx: &CheckContext, tp: &TopicPartition, span: Span) -> bool {
    ctx.has_flip(tp, span.done) || log.may_lose(ctx, tp, span.sent)
}

fn known<'a>(log: &Log<'a>, ctx: &CheckContext) -> BTreeMap<&'a TopicPartition, Known<'a>> {
    let keys = Keys::new(log, ctx);
    let read = log.read_back.iter().filter(|(_, read)| read.is_whole);
    let mut known: BTreeMap<&TopicPartition, Known<'a>> =
        read.map(|(tp, _)| (*tp, Known::default())).collect();
    for event in log.events {
        match event {
            Event::Read { reader, tp, records, span, .. } if reader.client == FINAL_READER => {
                let Some(of) = known.get_mut(tp) else { continue };
                if !ctx.single_broker && log.facts(&tp.topic).trim == Trim::Retention {
                    of.later_start_until = span.sent;
                }
                // Retention removed the records below the log start offset during the read.
                let start = log.read_back.get(tp).map_or(0, |read| read.start);
                let is_kept = |seen: &&Seen| !log.is_compacted(&tp.topic) || keys.is_kept(tp, seen.offset);
                of.records.extend(records.iter().filter(|seen| seen.offset >= start).filter(is_kept));
            }
            Event::Bounds { tp, hw, span, .. } => {
                if log.may_lose(ctx, tp, span.sent) {
                    continue;
                }
                if let Some(of) = known.get_mut(tp) {
                    of.high_watermarks.push((span.done, *hw));
                }
            }
            _ => {}
        }
    }
    for of in known.values_mut() {
        of.records.sort_by_key(|seen| seen.offset);
        of.high_watermarks.sort_unstable();
        let mut most = 0;
        for (_, hw) in &mut of.high_watermarks {
            most = most.max(*hw);
            *hw = most;
        }
    }
    known
}

/// The error in a search by timestamp, if any. `here` are the records that the broker had.
fn time_problem(
    known: &Known<'_>,
    here: &[&Seen],
    requested: RequestedTime,
    found: Option<(i64, i64)>,
    start: i64,
) -> Option<String> {
    let Some((offset, timestamp)) = found else {
        let missed = match requested {
            RequestedTime::Since(time) => here.iter().find(|seen| seen.timestamp >= time)?,
            // Kafka returns none while the record with the largest timestamp is above the high watermark.
            RequestedTime::Largest => here.iter().max_by_key(|seen| seen.timestamp).filter(|largest| {
                let later = known.between(largest.offset, i64::MAX);
                !later.iter().any(|seen| seen.timestamp > largest.timestamp)
            })?,
        };
        return Some(format!("none was found, but {}", shown(missed)));
    };
    if let Some(seen) = known.at(offset).filter(|seen| seen.timestamp != timestamp) {
        return Some(format!("offset {offset} with timestamp {timestamp} was found, but {}", shown(seen)));
    }
    let better = match requested {
        RequestedTime::Since(time) if timestamp < time => {
            return Some(format!("the returned timestamp {timestamp} is older than the requested one"));
        }
        RequestedTime::Since(time) => known.between(start, offset).iter().find(|seen| seen.timestamp >= time),
        RequestedTime::Largest => here.iter().find(|seen| seen.timestamp > timestamp),
    };
    let better = better?;
    Some(format!("offset {offset} with timestamp {timestamp} was found, but {}", shown(better)))
}

/// The error in an epoch's end offset, if any. `here` are the records that the broker had.
fn epoch_problem(here: &[&Seen], requested: i32, found: Option<(i32, i64)>) -> Option<String> {
    let Some((epoch, end)) = found else {
        let missed = here.iter().find(|seen| seen.epoch == requested)?;
        return Some(format!("the broker does not know the epoch, but {}", shown(missed)));
    };
    let said = format!("epoch {epoch} ends at {end}");
    if epoch > requested {
        return Some(said);
    }

    let between = here.iter().find(|seen| seen.epoch > epoch && seen.epoch <= requested);
    // The leader of this epoch may have continued to append after the response.
    let behind = here.iter().find(|seen| seen.offset >= end && seen.epoch <= epoch);
    // Records above the high watermark may have been lost since, and their offsets reused.
    let before = here.iter().find(|seen| seen.offset < end && seen.epoch > epoch);
    let against = between.or(behind).or(before)?;
    Some(format!("{said}, but {}", shown(against)))
}

fn shown(seen: &Seen) -> String {
    let Seen { offset, epoch, timestamp, .. } = seen;
    format!("offset {offset} has timestamp {timestamp} and epoch {epoch}")
}

#[cfg(test)]
mod tests {
    use super::super::context::FaultSpan;
    use super::super::testing::*;
    use super::*;

    /// Offsets 5 to 8, in two epochs; 7 has the largest timestamp. All are known at second 10.
    fn world() -> Vec<Event> {
        let record = |(offset, epoch, timestamp)| Seen { epoch, timestamp, ..seen(offset, offset as u64) };
        let records = [(5, 1, 100), (6, 1, 90), (7, 3, 300), (8, 3, 200)].map(record).to_vec();
        let read = read_of(FINAL_READER, 5, 9, records, span(90, 91));
        vec![topic(true, Trim::Never), bounds(1, 9, 9, 10), read, read_back(5, 9)]
    }

    fn verdict_in(events: Vec<Event>, event: Event, ctx: &CheckContext) -> usize {
        check(&Log::new(&[events, vec![event]].concat()), ctx).len()
    }

    fn answered(sent: u64, requested: RequestedTime, found: Option<(i64, i64)>) -> Event {
        Event::TimeFound { tp: tp(), requested, found, span: span(sent, sent + 1) }
    }

    fn at(sent: u64, requested: RequestedTime, found: Option<(i64, i64)>) -> usize {
        verdict_in(world(), answered(sent, requested, found), &ctx())
    }

    fn since(time: i64, found: Option<(i64, i64)>) -> usize {
        at(20, RequestedTime::Since(time), found)
    }

    #[test]
    fn the_first_record_with_a_sufficient_timestamp_is_expected() {
        assert_eq!((since(95, Some((5, 100))), since(101, Some((7, 300))), since(301, None)), (0, 0, 0));
        assert_eq!(since(95, Some((7, 300))), 1);
        assert_eq!(since(101, Some((5, 100))), 1);
        assert_eq!(since(101, Some((7, 299))), 1);
        assert_eq!(since(300, None), 1);
        // A record that was removed since may have been the first.
        assert_eq!(since(95, Some((4, 99))), 0);
    }

    #[test]
    fn records_after_the_request_are_ignored() {
        assert_eq!(at(8, RequestedTime::Since(300), None), 0);
        assert_eq!(at(8, RequestedTime::Largest, Some((5, 100))), 0);
        assert_eq!(at(20, RequestedTime::Largest, Some((5, 100))), 1);
    }

    #[test]
    fn the_largest_timestamp_is_expected() {
        assert_eq!(at(20, RequestedTime::Largest, Some((7, 300))), 0);
        assert_eq!(at(20, RequestedTime::Largest, Some((8, 200))), 1);
        assert_eq!(at(20, RequestedTime::Largest, None), 1);
        // Offset 7 may have been appended, but not yet below the high watermark.
        assert_eq!(at(8, RequestedTime::Largest, None), 0);
    }

    #[test]
    fn records_that_were_to_be_deleted_need_not_be_found() {
        let found = |start| {
            let mut events = world();
            events.push(Event::DeleteRecordsRequested { tp: tp(), before: start });
            verdict_in(events, answered(20, RequestedTime::Largest, Some((8, 200))), &ctx())
        };
        assert_eq!((found(7), found(8)), (1, 0));
    }

    #[test]
    fn a_former_leader_may_have_deleted_more_by_retention() {
        let problems = |trim, single_broker, sent, found| {
            let events = [vec![topic(true, trim)], world().split_off(1)].concat();
            let event = answered(sent, RequestedTime::Since(95), found);
            verdict_in(events, event, &CheckContext { single_broker, ..ctx() })
        };
        for found in [None, Some((7, 300))] {
            assert_eq!(problems(Trim::Retention, false, 20, found), 0);
            assert_eq!(problems(Trim::Retention, true, 20, found), 1);
            assert_eq!(problems(Trim::Never, false, 20, found), 1);
            // The leader of the final read.
            assert_eq!(problems(Trim::Retention, false, 92, found), 1);
        }
        assert_eq!(problems(Trim::Retention, false, 20, Some((7, 299))), 1);
    }

    #[test]
    fn the_largest_may_have_been_lost_before_it_was_visible() {
        let none = answered(20, RequestedTime::Largest, None);
        let mut trimmed = world();
        trimmed[0] = topic(true, Trim::Records);
        assert_eq!(verdict_in(trimmed, none.clone(), &ctx()), 1);
        assert_eq!([power_loss(50), ctx()].map(|ctx| verdict_in(world(), none.clone(), &ctx)), [0, 1]);
    }

    fn end(requested: i32, found: Option<(i32, i64)>) -> usize {
        let end = Event::EpochEnd { tp: tp(), current: 3, requested, found, span: span(20, 21) };
        verdict_in(world(), end, &ctx())
    }

    #[test]
    fn a_deposed_leader_need_not_know_later_epochs_during_faults() {
        let faults = vec![FaultSpan { client: None, span: secs(15)..=secs(25) }];
        let cluster = CheckContext { single_broker: false, fault_spans: faults, ..ctx() };
        let unknown = |current, requested, sent| {
            let end =
                Event::EpochEnd { tp: tp(), current, requested, found: None, span: span(sent, sent + 1) };
            verdict_in(world(), end, &cluster)
        };
        assert_eq!((unknown(1, 3, 20), unknown(-1, 1, 20)), (0, 0));
        assert_eq!((unknown(1, 1, 20), unknown(3, 3, 20), unknown(1, 3, 80)), (1, 1, 1));
        let largest =
            |found, sent| verdict_in(world(), answered(sent, RequestedTime::Largest, Some(found)), &cluster);
        assert_eq!((largest((5, 100), 20), largest((6, 90), 20), largest((5, 100), 80)), (0, 1, 1));
    }

    #[test]
    fn an_epoch_ends_where_the_next_one_begins() {
        assert_eq!((end(1, Some((1, 7))), end(2, Some((1, 7))), end(3, Some((3, 9)))), (0, 0, 0));
        assert_eq!((end(0, Some((0, 5))), end(9, None), end(0, None)), (0, 0, 0));
        assert_eq!((end(1, Some((1, 6))), end(1, Some((1, 8))), end(3, Some((1, 7)))), (1, 1, 1));
        assert_eq!((end(1, None), end(1, Some((3, 9))), end(3, Some((3, 8)))), (1, 1, 1));
    }

    #[test]
    fn flips_and_losses_explain_only_affected_topics() {
        let wrong = || answered(20, RequestedTime::Largest, Some((8, 200)));
        assert_eq!(verdict_in(world(), wrong(), &flipped(7..=7)), 0);
        let mut elsewhere = flipped(7..=7);
        elsewhere.flips[0].partition = 1;
        assert_eq!(verdict_in(world(), wrong(), &elsewhere), 1);
        let corrupt = || Event::TimeCorrupt { tp: tp(), span: span(20, 21) };
        assert_eq!(verdict_in(world(), corrupt(), &ctx()), 1);
        assert_eq!(verdict_in(world(), corrupt(), &flipped(7..=7)), 0);
        assert_eq!(verdict_in(world(), wrong(), &power_loss(50)), 1);
        let mut unsynced = world();
        unsynced[0] = topic(false, Trim::Never);
        assert_eq!(verdict_in(unsynced, wrong(), &power_loss(50)), 0);
    }
}
