//! `share-progress`: after the faults, the stored start offset of each share-partition reaches the end of the log. Every record
//! that it passes, and that the final read finds, was accepted or rejected, or has reached the delivery limit. After a reset, the
//! records must be processed again.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::acked::STATE_TOPIC;
use super::event::{AckType, ShareEvent};
use super::history::{self, Lock, NOT_LOCKED, Reset, ShareHistory};
use crate::check::group_owners::OFFSETS_TOPIC;
use crate::check::keys::Keys;
use crate::check::log::{FINAL_READER, Log};
use crate::check::{CheckContext, Event, TopicPartition, Trim, TxnEvent};

/// The records of a partition by offset, with their leader epochs where those are known.
type Records = BTreeMap<i64, Option<i32>>;

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let keys = LazyCell::new(|| Keys::new(log, ctx));
    let mut found = vec![];
    for (partition, history) in history::collect(log) {
        let tp = &partition.tp;
        let problem = |event: &&ShareEvent| match **event {
            ShareEvent::Unreadable { client, ref detail, has_bad_bytes, at }
                if has_bad_bytes || !ctx.has_flip(tp, at) =>
            {
                Some(format!("client {client} got {detail} at {:.3} s", at.as_secs_f64()))
            }
            // No consumer can read past corrupt records.
            ShareEvent::Drained { start, end, at, .. } if start < end && ctx.has_flip(tp, at) => None,
            ShareEvent::Drained { start, end, at, .. } if start < end => {
                let at = at.as_secs_f64();
                Some(format!("the start offset stays at {start} until {at:.3} s, but the log ends at {end}"))
            }
            ShareEvent::Drained { end, from_latest, .. } => {
                let (first, since) = beginning(log, ctx, &history, from_latest)?;
                // A later reset replaces whatever a loss has left of the state.
                if ctx.has_given_up(STATE_TOPIC, since) {
                    return None;
                }
                let mut records = retained(log, ctx, &keys, tp);
                records.retain(|offset, _| (first..end).contains(offset));
                skipped(&history, &records, since)
            }
            _ => None,
        };
        if let Some(problem) = history.events.iter().find_map(problem) {
            found.push(format!("{partition}: {problem}"));
        }
    }
    found
}

/// The offset and the time from which the group must have consumed all records. `None` if they are unknown.
fn beginning(
    log: &Log<'_>,
    ctx: &CheckContext,
    history: &ShareHistory<'_>,
    from_latest: bool,
) -> Option<(i64, Duration)> {
    if from_latest {
        let loaded = |event: &&ShareEvent| match event {
            ShareEvent::Loaded { start, .. } => Some(*start),
            _ => None,
        };
        let first = history.events.iter().find_map(loaded).or(history.locks.keys().next().copied());
        return first.map(|first| (first, Duration::ZERO));
    }

    // A group that has lost the list of its partitions does not delete their state.
    let is_certain = |reset: &&Reset| reset.acked.is_some() && !may_have_lost(log, ctx, OFFSETS_TOPIC);
    let last = history.resets.values().rfind(is_certain);
    let uncertain = history.resets.values().filter(|reset| !is_certain(reset));
    let first = uncertain.chain(last).map(|reset| reset.to).max();
    Some((first.unwrap_or(0), last.map_or(Duration::ZERO, |reset| reset.sent)))
}

fn may_have_lost(log: &Log<'_>, ctx: &CheckContext, topic: &str) -> bool {
    log.topic_may_lose(ctx, topic, Duration::ZERO, Duration::MAX)
}

/// Returns the records of the final read that every leader certainly had.
fn retained(log: &Log<'_>, ctx: &CheckContext, keys: &Keys<'_>, tp: &TopicPartition) -> Records {
    // Each replica loses its own records, and expires them by its own clock.
    let has_lost = log.may_lose(ctx, tp, Duration::ZERO);
    if log.was_deleted(tp)
        || (!ctx.single_broker && (has_lost || log.facts(&tp.topic).trim == Trim::Retention))
    {
        return Records::new();
    }

    // Each replica also compacts its log independently.
    let is_kept = |offset: i64| {
        let committed = keys.0.get(tp).and_then(|records| records.get(&offset));
        !log.is_compacted(&tp.topic) || committed.is_some_and(|record| !record.may_be_removed(Duration::MAX))
    };
    let mut found = Records::new();
    for event in log.events {
        match event {
            Event::Read { reader, tp: of, records, .. } if reader.client == FINAL_READER && of == tp => {
                for record in records.iter().filter(|record| is_kept(record.offset)) {
                    let is_flipped = ctx.flipped(tp, record.offset, Duration::MAX);
                    let epoch = if is_flipped { None } else { Some(record.epoch) };
                    found.insert(record.offset, epoch);
                }
            }
            Event::Txn(TxnEvent::Read { client: FINAL_READER, tp: of, records, .. })
                if of == tp && !has_lost =>
            {
                found.extend(records.iter().map(|record| (record.offset, None)));
            }
            _ => {}
        }
    }
    found.split_off(&log.trimmed_below(tp))
}

fn skipped(history: &ShareHistory<'_>, records: &Records, since: Duration) -> Option<String> {
    let mut exhausted = BTreeSet::new();
    for event in &history.events {
        match event {
            ShareEvent::LastDelivery { offsets, at } if *at >= since => exhausted.extend(offsets.clone()),
            _ => {}
        }
    }

    let may_finish = |lock: &Lock| {
        let is_final = lock.ack.is_some_and(|ack| matches!(ack.kind, AckType::Accept | AckType::Reject));
        // Without the leaders' events, lost responses may have used up the remaining deliveries unnoticed.
        (is_final && history.answered(lock.ack, NOT_LOCKED).is_none()) || !history.knows_leaders()
    };
    let is_finished = |offset: &i64, epoch: Option<i32>| {
        let is_of_record =
            |lock: &&Lock| lock.call.span.done >= since && (epoch.is_none() || epoch == lock.delivery.epoch);
        exhausted.contains(offset)
            || history.locks.get(offset).into_iter().flatten().filter(is_of_record).any(may_finish)
    };
    let mut missed = records.iter().filter(|(offset, epoch)| !is_finished(offset, **epoch));
    let (offset, _) = missed.next()?;
    let last = history.locks.get(offset).and_then(|locks| locks.last());
    let last =
        last.map_or("it was never delivered".to_owned(), |lock| format!("it was last acquired in {lock}"));
    let others = missed.count();
    let since = since.as_secs_f64();
    Some(format!("offset {offset} and {others} more were skipped since {since:.3} s: {last}"))
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::check::testing::{ctx, final_read, flipped, secs, topic, tp};

    fn drained(start: i64, from_latest: bool) -> ShareEvent {
        ShareEvent::Drained { start, end: 3, from_latest, at: secs(90) }
    }

    /// The log has the offsets 0 to 2, and the group reaches its end.
    fn problems(events: &[ShareEvent]) -> usize {
        let events = [&[loaded(0, 0)][..], events, &[drained(3, false)]].concat();
        verdict(check, &[topic(true, Trim::Never), final_read(0, &[0, 1, 2])], &ctx(), &events)
    }

    /// All offsets are acquired and acknowledged at second 5.
    fn consumed(kind: AckType, error: i16) -> Vec<ShareEvent> {
        let acquired = fetched(1, &[(0, 1), (1, 1), (2, 1)], 5);
        vec![acquired, ack_sent(1, &[0, 1, 2], kind, 5), ack_done(1, error, 5)]
    }

    #[test]
    fn a_flip_explains_a_start_offset_before_the_end_and_an_error_but_no_invalid_bytes() {
        let unreadable = |has_bad_bytes| ShareEvent::Unreadable {
            client: 1,
            detail: "x".to_owned(),
            has_bad_bytes,
            at: secs(9),
        };
        for (event, expected) in
            [(drained(2, false), [1, 0]), (unreadable(false), [1, 0]), (unreadable(true), [1, 1])]
        {
            let events = [event];
            assert_eq!([ctx(), flipped(2..=2)].map(|ctx| verdict(check, &[], &ctx, &events)), expected);
        }
    }

    #[test]
    fn each_record_is_accepted_or_rejected() {
        let kinds = [AckType::Accept, AckType::Reject, AckType::Release, AckType::Gap];
        assert_eq!(kinds.map(|kind| problems(&consumed(kind, 0))), [0, 0, 1, 1]);
        assert_eq!([7, NOT_LOCKED].map(|error| problems(&consumed(AckType::Accept, error))), [0, 1]);
        assert_eq!(problems(&[]), 1);
    }

    #[test]
    fn the_delivery_limit_explains_its_offsets() {
        let exhausted = |offsets| problems(&[ShareEvent::LastDelivery { offsets, at: secs(5) }]);
        assert_eq!([0..=2, 0..=1].map(exhausted), [0, 1]);
    }

    #[test]
    fn records_are_consumed_again_from_the_last_reset_on() {
        let after = |to, acked| problems(&[consumed(AckType::Accept, 0), reset(to, acked, 10)].concat());
        assert_eq!([after(2, Some(true)), after(3, Some(true))], [1, 0]);
        assert_eq!([after(2, Some(false)), after(2, None)], [0, 0]);
    }

    #[test]
    fn a_group_that_begins_at_the_end_keeps_its_first_choice() {
        let found = |start| {
            let first = ShareEvent::Loaded { broker: 0, leader_epoch: 0, start, at: secs(1) };
            let log = [topic(true, Trim::Never), final_read(0, &[0, 1, 2])];
            verdict(check, &log, &ctx(), &[first, drained(3, true)])
        };
        assert_eq!([2, 3].map(found), [1, 0]);
    }

    #[test]
    fn deleted_records_may_be_skipped() {
        let found = |before| {
            let deleted = Event::DeleteRecordsRequested { tp: tp(), before };
            let log = [topic(true, Trim::Records), deleted, final_read(0, &[0, 1, 2])];
            verdict(check, &log, &ctx(), &[drained(3, false)])
        };
        assert_eq!([2, 3].map(found), [1, 0]);
    }
}
