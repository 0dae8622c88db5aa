//! `offsets-unique`: an offset identifies the same record for every reader at any time, and its bytes are those that
//! were written. If unsynced bytes were lost and their offsets reused, the leader epoch distinguishes the records.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::keys::Keys;
use super::{CheckContext, Content, Event, Log, Reader, TopicPartition};

/// The client that observed a record at an offset, and the time of the observation.
#[derive(Clone, Copy)]
enum Observer {
    Reader(Reader, Duration),
    Producer(Duration),
}

impl fmt::Display for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reader(Reader { client, pass }, at) => {
                write!(f, "reader {client}/{pass} at {:.3} s", at.as_secs_f64())
            }
            Self::Producer(at) => write!(f, "its producer, acked at {:.3} s", at.as_secs_f64()),
        }
    }
}

/// The records of a partition by offset and epoch, with the first observer of each.
type Known = BTreeMap<(i64, i32), (Content, Observer)>;

/// Records an observation. Returns an error if another record was observed at the same offset.
fn see(
    known: &mut Known,
    tp: &TopicPartition,
    offset: i64,
    epoch: i32,
    content: Content,
    who: Observer,
) -> Option<String> {
    let (other, who_other) = known.entry((offset, epoch)).or_insert((content, who));
    (*other != content).then(|| {
        format!(
            "{tp}: offset {offset} is {other} for {who_other}, and {content} for {who} (inconsistent-offsets)"
        )
    })
}

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    let mut known: BTreeMap<&TopicPartition, Known> = BTreeMap::new();
    let keys = LazyCell::new(|| Keys::new(log, ctx));
    let is_gap = |tp: &TopicPartition, offset, by| {
        log.is_compacted(&tp.topic) && is_gap_before_a_flip(&keys, ctx, tp, offset, by)
    };
    for event in log.events {
        match event {
            Event::Read { reader, tp, records, span, .. } => {
                let lost = log.lost_from(ctx, tp, span.sent, Duration::MAX);
                if lost.is_some() && !log.has_epochs(reader.client) {
                    continue;
                }
                let known = known.entry(tp).or_default();
                let who = Observer::Reader(*reader, span.done);
                found.extend(records.iter().find_map(|seen| {
                    let epoch = if lost.is_some_and(|lost| seen.offset >= lost) { seen.epoch } else { -1 };
                    see(known, tp, seen.offset, epoch, seen.content, who)
                }));
            }
            Event::Acked { tp, first, count, base: Some(base), span, .. } => {
                if log.may_lose(ctx, tp, span.sent) {
                    continue;
                }
                let known = known.entry(tp).or_default();
                let who = Observer::Producer(span.done);
                found.extend((0..u64::from(*count)).find_map(|i| {
                    let content = Content { counter: first.counter + i, ..*first };
                    see(known, tp, base + i as i64, -1, content, who)
                }));
            }
            Event::BadBytes { reader, tp, offset, detail, .. } => {
                let who = format!("reader {}/{}", reader.client, reader.pass);
                found
                    .push(format!("{tp}: {who} got bytes at offset {offset} that no client wrote: {detail}"));
            }
            Event::Corrupt { tp, offset, span, .. }
                if !ctx.flipped(tp, *offset, span.done)
                    && !beside_a_flip(log, ctx, tp, span.done)
                    && !is_gap(tp, *offset, span.done) =>
            {
                let at = span.done.as_secs_f64();
                found.push(format!(
                    "{tp}: offset {offset} was reported as corrupt at {at:.3} s, but no bit flip was injected into its batch"
                ));
            }
            _ => {}
        }
    }
    found
}

/// Whether a torn write may follow a flipped batch, so that the broker cannot distinguish them. With
/// `flush.mode=sync`, all batches after a flipped one are complete.
fn beside_a_flip(log: &Log<'_>, ctx: &CheckContext, tp: &TopicPartition, by: Duration) -> bool {
    let mut flips = ctx.flips.iter().filter(|flip| flip.covers(tp) && flip.at <= by);
    flips.any(|flip| !log.facts(&tp.topic).sync && ctx.lost_between(flip.at, by))
}

/// Whether compaction may have removed all records from this offset up to a corrupt batch. A read for an old consumer continues
/// until it finds a record, and therefore reaches that batch.
fn is_gap_before_a_flip(
    keys: &Keys<'_>,
    ctx: &CheckContext,
    tp: &TopicPartition,
    offset: i64,
    by: Duration,
) -> bool {
    let flips = ctx.flips.iter().filter(|flip| flip.covers(tp) && flip.at <= by);
    let next = flips.map(|flip| *flip.offsets.start()).filter(|first| *first > offset).min();
    next.is_some_and(|first| !(offset..first).any(|between| keys.is_kept(tp, between)))
}

#[cfg(test)]
mod tests {
    use super::super::context::Flip;
    use super::super::testing::*;
    use super::*;

    #[test]
    fn only_two_records_at_one_offset_are_reported() {
        let found = |events: &[Event]| verdict(check, &[&[topic(true, Trim::Never)], events].concat());
        assert_eq!(found(&[acked(0, 2, 5), read(2, 5, &[0, 1]), read(3, 5, &[0, 1])]), 0);
        assert_eq!(found(&[read(2, 5, &[0]), read(3, 5, &[1])]), 1);
        assert_eq!(found(&[acked(0, 1, 5), read(3, 5, &[1])]), 1);
        assert_eq!(found(&[acked(0, 1, 5), acked(1, 1, 5)]), 1);
    }

    #[test]
    fn offsets_may_be_reused_only_after_a_loss() {
        let found =
            |sync, one, other| verdict_in(check, &[topic(sync, Trim::Never), one, other], &power_loss(50));
        assert_eq!([false, true].map(|sync| found(sync, acked(0, 1, 5), acked(1, 1, 5))), [0, 1]);
        // Within one epoch, an offset is never reused.
        assert_eq!(found(false, read(2, 5, &[0]), read(3, 5, &[1])), 1);
    }

    #[test]
    fn a_flip_explains_an_error_at_the_removed_records_before_it() {
        let values =
            || (0..).filter(|counter| content(*counter).key() == 0 && !content(*counter).is_tombstone());
        let compacted = [topic(true, Trim::Never), setting_sent(1, "cleanup.policy", Some("compact"), 0)];
        // Writes `count` values of one key, from offset 4 on.
        let events = |count| {
            let written = values()
                .zip(4..)
                .take(count)
                .flat_map(|(counter, at)| [produced(counter, 1), acked(counter, 1, at)]);
            compacted.iter().cloned().chain(written).chain([corrupt(4)]).collect::<Vec<_>>()
        };
        assert_eq!(verdict_in(check, &events(2), &flipped(5..=5)), 0);
        assert_eq!(verdict_in(check, &events(1), &flipped(5..=5)), 1);
        assert_eq!(verdict_in(check, &events(2), &flipped(6..=6)), 1);
    }

    #[test]
    fn unexplained_corruption_is_reported() {
        let reader = Reader { client: 1, pass: 0 };
        let bad = Event::BadBytes { reader, tp: tp(), offset: 3, detail: "crc".to_owned(), span: span(8, 9) };
        let found = |event: &Event, ctx| verdict_in(check, std::slice::from_ref(event), &ctx);
        assert_eq!([ctx(), flipped(2..=3), flipped(4..=5)].map(|ctx| found(&bad, ctx)), [1, 1, 1]);
        assert_eq!([ctx(), flipped(4..=5), flipped(5..=6)].map(|ctx| found(&corrupt(4), ctx)), [1, 0, 1]);
        let torn = CheckContext { losses: vec![secs(50)..=secs(50)], ..flipped(3..=3) };
        assert_eq!(verdict_in(check, &[topic(false, Trim::Never), corrupt(4)], &torn), 0);
        assert_eq!(verdict_in(check, &[topic(true, Trim::Never), corrupt(4)], &torn), 1);
        let later = Flip { at: secs(92), ..flipped(4..=5).flips.remove(0) };
        assert_eq!(verdict_in(check, &[corrupt(4)], &CheckContext { flips: vec![later], ..ctx() }), 1);
    }
}
