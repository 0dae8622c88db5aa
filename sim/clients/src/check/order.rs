//! `order`: within a partition, a producer's records appear in the order of sending and without duplicates. An idempotent
//! producer's records also have no gaps, and the broker does not reject its next sequence number without a cause. A reader's
//! offsets increase without gaps, and the broker does not reject a valid position, which would make a consumer reset its offset.
//! In a compacted topic, `compaction` checks the gaps.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::{CheckContext, Content, Event, Log, Reader, Span, TopicPartition, Trim};

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut found = streams(log, ctx);
    found.extend(readers(log));
    found.extend(refusals(log, ctx));
    found
}

/// Checks the final read, by producer and stream.
fn streams(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    let idempotent = idempotent_streams(log);
    for (tp, read) in &log.read_back {
        let mut last: BTreeMap<(u32, u32), (i64, Content)> = BTreeMap::new();
        let facts = log.facts(&tp.topic);
        // A loss of unsynced bytes may include the producer's sequence state.
        let forgets = |since: Duration| log.may_lose(ctx, tp, since);
        // Retention may have removed records during the read, so that the first ones are missing.
        let kept = read.records.iter().filter(|record| *record.0 >= read.start);
        for (offset, content) in kept {
            let stream = (content.client, content.stream);
            let previous = last.insert(stream, (*offset, *content));
            let of_stream = idempotent.get(&(*tp, content.client, content.stream));
            let is_whole = |stream: &&Stream| !forgets(stream.since) && !log.is_compacted(&tp.topic);
            let first = of_stream.filter(is_whole).map(|stream| stream.first);
            // Records in corrupt batches are missing.
            let unread = |from: i64| ctx.count_flipped(tp, from..*offset);
            let problem = match (previous, first) {
                (Some((_, before)), _) if before.counter == content.counter => "appears twice (duplicate)",
                (Some((_, before)), _) if before.counter > content.counter => {
                    "appears after a record that was sent later (nonmonotonic-send)"
                }
                (Some((at, before)), Some(_)) if content.counter - before.counter > unread(at + 1) + 1 => {
                    "follows a gap in an idempotent stream (send-skip)"
                }
                (None, Some(first))
                    if facts.trim == Trim::Never && content.counter.abs_diff(first) > unread(read.start) =>
                {
                    "is the first in the log, but earlier records of its idempotent stream are missing (send-skip)"
                }
                _ => continue,
            };
            let before =
                previous.map(|(at, before)| format!(" ({before} is at offset {at})")).unwrap_or_default();
            found.push(format!("{tp}: {content} at offset {offset} {problem}{before}"));
        }
    }
    found
}

/// An idempotent stream.
struct Stream {
    /// The first counter.
    first: u64,
    since: Duration,
}

/// The idempotent streams, by partition, client and number.
fn idempotent_streams<'a>(log: &Log<'a>) -> BTreeMap<(&'a TopicPartition, u32, u32), Stream> {
    let mut streams = BTreeMap::new();
    for event in log.events {
        if let Event::Produced { tp, first, idempotent: true, at, .. } = event {
            let new = || Stream { first: first.counter, since: *at };
            let stream = streams.entry((tp, first.client, first.stream)).or_insert_with(new);
            stream.first = stream.first.min(first.counter);
        }
    }
    streams
}

/// Checks each reader's passes. A reader continues after its last record, so a gap appears between position and
/// record.
fn readers(log: &Log<'_>) -> Vec<String> {
    let mut found = vec![];
    let mut last: BTreeMap<(Reader, &TopicPartition), i64> = BTreeMap::new();
    for event in log.events {
        let Event::Read { reader, tp, position, records, span, .. } = event else { continue };
        let mut next = *position;
        let who = format!("reader {}/{}", reader.client, reader.pass);
        let at = span.done.as_secs_f64();
        if let Some(before) = last.get(&(*reader, tp)).filter(|before| *before > position) {
            found.push(format!(
                "{tp}: {who} went back from {before} to {position} at {at:.3} s (nonmonotonic-poll)"
            ));
        }
        for offset in records.iter().map(|seen| seen.offset) {
            if offset < next || (offset > next && !log.is_compacted(&tp.topic)) {
                let anomaly = if offset > next { "poll-skip" } else { "nonmonotonic-poll" };
                found.push(format!(
                    "{tp}: {who} was at position {next} and got offset {offset} at {at:.3} s ({anomaly})"
                ));
                break;
            }
            next = offset + 1;
        }
        last.insert((*reader, tp), next);
    }
    found
}

/// The observed log start offsets, by partition and time of the request.
struct Starts<'a>(BTreeMap<&'a TopicPartition, Vec<(Span, i64)>>);

impl<'a> Starts<'a> {
    fn new(log: &Log<'a>) -> Self {
        let mut starts: BTreeMap<&TopicPartition, Vec<(Span, i64)>> = BTreeMap::new();
        for event in log.events {
            if let Event::Start { tp, start, span, .. } | Event::Bounds { tp, start: Some(start), span, .. } =
                event
            {
                starts.entry(tp).or_default().push((*span, *start));
            }
        }
        for starts in starts.values_mut() {
            starts.sort_by_key(|(span, start)| (span.sent, *start));
        }
        Self(starts)
    }

    /// Returns the highest log start offset that a request in this span can have seen, or `None` if that is unknown. The offset
    /// only increases, so a later request gives an upper bound. This fails across a leader change: retention does not wait for
    /// followers, so a new leader may lack the last deletions.
    fn at_most(&self, tp: &TopicPartition, span: Span, ctx: &CheckContext) -> Option<i64> {
        let starts = self.0.get(tp)?;
        let (later, start) = starts.get(starts.partition_point(|(other, _)| other.sent < span.done))?;
        let mut isolations = ctx.isolations.iter().map(|(_, isolation)| isolation);
        let was_isolated =
            isolations.any(|isolation| *isolation.start() <= later.sent && span.sent <= *isolation.end());
        let both = Span { sent: span.sent, done: later.done };
        let has_new_epoch = ctx.has_new_epoch(tp, both);
        let has_same_leader = ctx.single_broker || !(was_isolated || has_new_epoch);
        has_same_leader.then_some(*start)
    }
}

/// Checks rejected positions and sequences.
fn refusals(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    let starts = Starts::new(log);
    let streams = idempotent_streams(log);
    // The last time that each reader received records: its position was valid then.
    let mut got: BTreeMap<(Reader, &TopicPartition), Duration> = BTreeMap::new();
    for event in log.events {
        match event {
            Event::Read { reader, tp, span, .. } => drop(got.insert((*reader, tp), span.sent)),
            Event::OutOfRange { reader, tp, position, without_epoch_at, span } => {
                let facts = log.facts(&tp.topic);
                let let_go = match facts.trim {
                    Trim::Never => false,
                    Trim::Records => *position < log.trimmed_below(tp),
                    Trim::Retention => starts.at_most(tp, *span, ctx).is_none_or(|start| *position < start),
                };
                let since = got.get(&(*reader, tp)).copied().unwrap_or_default();
                let lost = log.lost_from(ctx, tp, since, span.done).is_some();

                // Without a leader epoch in the Fetch, a deposed leader cannot tell that the reader has its successor's records
                // (KIP-320).
                let deposed =
                    without_epoch_at.is_some_and(|broker| ctx.informed_until(broker, *span) < span.sent);
                if !let_go && !lost && !deposed && !log.was_deleted(tp) {
                    let who = format!("reader {}/{}", reader.client, reader.pass);
                    let at = span.done.as_secs_f64();
                    found.push(format!(
                        "{tp}: {who} got an error at {at:.3} s: its position {position} is out of range"
                    ));
                }
            }
            Event::SequenceRejected { tp, first, error, at, by } => {
                let facts = log.facts(&tp.topic);
                let stream = streams.get(&(tp, first.client, first.stream));
                let since = stream.map_or(Duration::ZERO, |stream| stream.since);
                let lost = log.lost_from(ctx, tp, since, *at).is_some();
                let tolerated =
                    facts.trim != Trim::Never || forgotten(log, ctx, tp, *first, *at) || log.was_deleted(tp);
                let deposed =
                    by.is_some_and(|(broker, span)| lacks_acked_batch(log, ctx, tp, *first, broker, span));
                if !lost && !tolerated && !deposed {
                    let at = at.as_secs_f64();
                    found.push(format!(
                        "{tp}: {first}, next in its sequence, was rejected at {at:.3} s with {error}"
                    ));
                }
            }
            _ => {}
        }
    }
    found
}

/// Whether the broker may have lost a stream's sequence state. It may if it restarted after a bit flip in a batch of that
/// producer, or of an unknown producer.
fn forgotten(
    log: &Log<'_>,
    ctx: &CheckContext,
    tp: &TopicPartition,
    rejected: Content,
    at: Duration,
) -> bool {
    let mut since =
        ctx.flips.iter().filter(|flip| flip.covers(tp) && ctx.restarted_between(flip.broker, flip.at, at));
    since.any(|flip| writer(log, tp, &flip.offsets).is_none_or(|client| client == rejected.client))
}

/// The writer of the batch with these offsets, if a client has read a record of it.
fn writer(log: &Log<'_>, tp: &TopicPartition, offsets: &RangeInclusive<i64>) -> Option<u32> {
    log.events.iter().find_map(|event| match event {
        Event::Acked { tp: of, first, base: Some(base), .. } if of == tp && base == offsets.start() => {
            Some(first.client)
        }
        Event::Read { tp: of, records, .. } if of == tp => {
            records.iter().find(|seen| offsets.contains(&seen.offset)).map(|seen| seen.content.client)
        }
        _ => None,
    })
}

/// Whether a batch of the stream was acknowledged while this broker's view of the leaders was stale. A deposed leader lacks that
/// batch.
fn lacks_acked_batch(
    log: &Log<'_>,
    ctx: &CheckContext,
    tp: &TopicPartition,
    rejected: Content,
    broker: usize,
    span: Span,
) -> bool {
    let missed = ctx.informed_until(broker, span)..span.sent;
    log.events.iter().any(|event| {
        let Event::Acked { tp: of, first, span: acked, .. } = event else { return false };
        (of, first.client, first.stream) == (tp, rejected.client, rejected.stream)
            && missed.contains(&acked.done)
    })
}

#[cfg(test)]
mod tests {
    use super::super::degradations::{Degradations, DelayHistory, Subject};
    use super::super::testing::*;
    use super::*;

    fn out(position: i64, without_epoch_at: Option<usize>, sent: u64) -> Event {
        let reader = Reader { client: 2, pass: 0 };
        Event::OutOfRange { reader, tp: tp(), position, without_epoch_at, span: span(sent, sent + 1) }
    }

    /// The client's record 3 is rejected at second 9.
    fn rejected(client: u32, by: Option<(usize, Span)>) -> Event {
        let first = Content { client, ..content(3) };
        Event::SequenceRejected { tp: tp(), first, error: "45".to_owned(), at: secs(9), by }
    }

    /// Checks a read of these (offset, counter) pairs after a flip.
    fn left(records: &[(i64, u64)], ctx: &CheckContext) -> usize {
        let mut events = vec![topic(true, Trim::Never), produced(0, 9)];
        events.extend(records.iter().map(|(offset, counter)| final_read(*offset, &[*counter])));
        events.push(read_back(0, 9));
        verdict_in(check, &events, ctx)
    }

    #[test]
    fn a_flip_explains_gaps_at_its_batch() {
        let flipped = flipped(2..=3);
        assert_eq!(left(&[(0, 0), (1, 1), (4, 4)], &flipped), 0);
        assert_eq!(left(&[(0, 0), (1, 1), (4, 5)], &flipped), 1);
        assert_eq!(left(&[(0, 0), (2, 1), (3, 2), (4, 4)], &flipped), 1);
        assert_eq!(left(&[(4, 2)], &flipped), 0);
        assert_eq!(left(&[(4, 3)], &flipped), 1);
        assert_eq!(left(&[(1, 1)], &flipped), 1);
    }

    #[test]
    fn a_flip_explains_no_duplicate_or_reordered_record() {
        assert_eq!(left(&[(0, 0), (1, 1), (4, 1)], &flipped(2..=3)), 1);
        assert_eq!(left(&[(0, 0), (1, 1), (4, 0)], &flipped(2..=3)), 1);
    }

    #[test]
    fn a_flip_explains_a_rejected_sequence_of_its_writer_after_a_restart() {
        let events = |client| [topic(true, Trim::Never), acked(0, 2, 2), rejected(client, None)];
        let restarted = CheckContext { restarts: vec![(0, secs(7))], ..flipped(2..=3) };
        assert_eq!(verdict_in(check, &events(1), &restarted), 0);
        assert_eq!(verdict_in(check, &events(2), &restarted), 1);
        assert_eq!(verdict_in(check, &events(1), &flipped(2..=3)), 1);
        let of_nobody = CheckContext { restarts: vec![(0, secs(7))], ..flipped(5..=6) };
        assert_eq!(verdict_in(check, &events(2), &of_nobody), 0);
    }

    fn written(counters: &[u64]) -> usize {
        let ended = read_back(0, counters.len() as i64);
        verdict(check, &[topic(true, Trim::Never), produced(0, 9), final_read(0, counters), ended])
    }

    #[test]
    fn an_idempotent_stream_is_complete_and_without_duplicates() {
        assert_eq!(written(&[0, 1, 2, 3]), 0);
        assert_eq!(written(&[0, 1, 1, 2]), 1);
        assert_eq!(written(&[0, 2, 1, 3]), 3);
        assert_eq!(written(&[0, 2, 3]), 1);
        assert_eq!(written(&[1, 2, 3]), 1);
    }

    #[test]
    fn a_plain_stream_may_have_only_gaps() {
        let written = |counters: &[u64]| {
            verdict(check, &[topic(true, Trim::Never), final_read(0, counters), read_back(0, 3)])
        };
        assert_eq!(written(&[1, 3, 4]), 0);
        assert_eq!(written(&[1, 4, 3]), 1);
        assert_eq!(written(&[1, 1]), 1);
    }

    #[test]
    fn a_reader_sees_no_gaps() {
        assert_eq!(verdict(check, &[read(2, 5, &[0, 1]), read(2, 7, &[2])]), 0);
        assert_eq!(verdict(check, &[read_at(2, 5, 6, &[0, 1])]), 1);
        assert_eq!(verdict(check, &[read(2, 5, &[0, 1]), read(2, 5, &[0])]), 1);
    }

    #[test]
    fn a_position_within_bounds_is_in_range() {
        assert_eq!(verdict(check, &[topic(true, Trim::Never), out(3, None, 5)]), 1);
        let requested = || Event::DeleteRecordsRequested { tp: tp(), before: 4 };
        assert_eq!(verdict(check, &[topic(true, Trim::Records), requested(), out(3, None, 5)]), 0);
        assert_eq!(verdict(check, &[topic(true, Trim::Records), requested(), out(4, None, 5)]), 1);
    }

    #[test]
    fn only_a_fetch_without_an_epoch_may_be_out_of_range_at_a_broker_that_lags() {
        let at = |without_epoch_at| {
            let ctx =
                CheckContext { single_broker: false, metadata_lags: vec![(1, secs(4)..=secs(7))], ..ctx() };
            verdict_in(check, &[topic(true, Trim::Never), out(3, without_epoch_at, 5)], &ctx)
        };
        assert_eq!((at(Some(1)), at(Some(0)), at(None)), (0, 1, 1));
    }

    #[test]
    fn retention_removes_only_records_below_the_log_start() {
        let start = |start, sent| Event::Start { tp: tp(), start, deleted: true, span: span(sent, sent + 1) };
        let with = |position| {
            let out = out(position, None, 5);
            verdict(check, &[topic(true, Trim::Retention), start(3, 1), out, start(4, 7), start(9, 9)])
        };
        assert_eq!((with(3), with(4), with(8)), (0, 1, 1));
        assert_eq!(verdict(check, &[topic(true, Trim::Retention), out(8, None, 5)]), 0);
        let with_isolation = |from, to| {
            let ctx =
                CheckContext { single_broker: false, isolations: vec![(0, secs(from)..=secs(to))], ..ctx() };
            verdict_in(check, &[topic(true, Trim::Retention), out(8, None, 5), start(4, 7)], &ctx)
        };
        assert_eq!((with_isolation(1, 4), with_isolation(1, 5), with_isolation(8, 9)), (1, 0, 1));
    }

    #[test]
    fn a_new_leader_may_have_a_lower_log_start() {
        let with_election = |partition, at| {
            let delay_history =
                DelayHistory { delays: vec![], leaders: vec![(secs(0), Some(0)), (secs(at), Some(1))] };
            let delay_histories =
                vec![(Subject::Partition(tp().topic.to_string(), partition), delay_history)];
            let degradations = Some(Degradations { delay_histories, offsets_partitions: 1 });
            let ctx = CheckContext { single_broker: false, degradations, ..ctx() };
            let start = Event::Start { tp: tp(), start: 4, deleted: false, span: span(7, 8) };
            verdict_in(check, &[topic(true, Trim::Retention), out(8, None, 5), start], &ctx)
        };
        assert_eq!([3, 6, 9].map(|at| with_election(tp().partition, at)), [1, 0, 1]);
        assert_eq!(with_election(tp().partition + 1, 6), 1);
    }

    #[test]
    fn a_loss_explains_only_earlier_positions_and_sequences() {
        for event in [out(6, None, 8), rejected(1, None)] {
            let events = [topic(false, Trim::Never), produced(0, 3), read(2, 5, &[0]), event];
            assert_eq!([7, 0].map(|at| verdict_in(check, &events, &power_loss(at))), [0, 1]);
        }
    }

    #[test]
    fn only_a_broker_that_has_missed_an_acknowledgement_may_reject_the_next_sequence() {
        let found = |broker, lags_since| {
            let rejected = rejected(1, Some((broker, span(8, 9))));
            let metadata_lags = vec![(0, secs(lags_since)..=secs(10))];
            let ctx = CheckContext { metadata_lags, ..CheckContext::default() };
            verdict_in(check, &[topic(true, Trim::Never), acked(0, 3, 0), rejected], &ctx)
        };
        assert_eq!([found(0, 1), found(0, 3), found(1, 1)], [0, 1, 1]);
    }

    #[test]
    fn the_next_sequence_is_not_rejected() {
        assert_eq!(verdict(check, &[topic(true, Trim::Never), rejected(1, None)]), 1);
        assert_eq!(verdict(check, &[topic(true, Trim::Records), rejected(1, None)]), 0);
    }
}
