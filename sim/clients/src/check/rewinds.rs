//! Tolerates the errors with which a leader makes an idempotent producer retry from its oldest batch, because an earlier batch
//! may be missing. These errors can come long after their cause, so `undisturbed` would find no fault to explain them.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::ResponseError;

use super::degradations::Subject;
use super::{CheckContext, Event, Log, Span, TopicPartition, Trim};

/// What each idempotent producer has sent and received so far, by client.
#[derive(Default)]
pub(super) struct Rewinds<'a>(BTreeMap<u32, Producer<'a>>);

#[derive(Default)]
struct Producer<'a> {
    streams: BTreeMap<&'a TopicPartition, Stream>,
    last_rejections: BTreeMap<&'a Subject, Rejection>,
    /// When each partition demanded a retry without a fault, since the producer last made progress.
    retries: BTreeMap<&'a Subject, Duration>,
}

/// A producer's newest stream in a partition.
struct Stream {
    number: u32,
    since: Duration,
    has_ack: bool,
}

struct Rejection {
    error: i16,
    at: Duration,
}

impl<'a> Rewinds<'a> {
    /// Updates the state with an event. Call it for each event of the history, after checking that event.
    pub(super) fn note(&mut self, event: &'a Event) {
        match event {
            Event::Produced { tp, first, idempotent: true, at, .. } => {
                let producer = self.0.entry(first.client).or_default();
                if producer.streams.get(tp).is_none_or(|stream| stream.number != first.stream) {
                    producer.streams.insert(tp, Stream { number: first.stream, since: *at, has_ack: false });
                    producer.retries.clear();
                }
            }
            Event::Acked { tp, first, .. } => {
                let Some(producer) = self.0.get_mut(&first.client) else { return };
                producer.retries.clear();
                if let Some(stream) = producer.streams.get_mut(tp) {
                    stream.has_ack = true;
                }
            }
            Event::Errored { client, error, span, route, .. } => {
                let Some(producer) = self.0.get_mut(client) else { return };
                if let Some(subject) = route.needs.last() {
                    producer.last_rejections.insert(subject, Rejection { error: *error, at: span.done });
                }
            }
            _ => {}
        }
    }

    /// Whether the event is such an error: its batch was in flight behind a rejected one, or a new leader asks for one retry.
    pub(super) fn tolerate(&mut self, log: &Log<'_>, ctx: &CheckContext, event: &'a Event) -> bool {
        let Event::Errored { client, error, span, route, .. } = event else { return false };
        let Some(producer) = self.0.get_mut(client) else { return false };
        let Some(subject) = route.needs.last() else { return false };
        let is_not_leader = *error == ResponseError::NotLeaderOrFollower.code();
        let last = producer.last_rejections.get(subject);
        if last.is_some_and(|last| span.sent <= last.at && (is_not_leader || last.error == *error)) {
            return true;
        }

        let mut unchecked: Vec<&TopicPartition> = vec![];
        for (&tp, stream) in &producer.streams {
            if may_name(log, subject, tp) && stream.may_be_unknown(log, ctx, tp, span.done) {
                unchecked.push(tp);
            }
        }
        if unchecked.is_empty() {
            return false;
        }

        if !is_not_leader || ctx.single_broker || !ctx.had_fault(span.done) {
            return false;
        }

        let Some(sent) = producer.retries.insert(subject, span.sent) else { return true };
        unchecked.iter().any(|tp| ctx.has_new_epoch(tp, Span { sent, done: span.done }))
    }
}

impl Stream {
    /// Whether a leader may lack the stream's last sequence number at this time.
    fn may_be_unknown(&self, log: &Log<'_>, ctx: &CheckContext, tp: &TopicPartition, at: Duration) -> bool {
        !self.has_ack
            || log.facts(&tp.topic).trim != Trim::Never
            || log.was_deleted(tp)
            || log.lost_from(ctx, tp, self.since, at).is_some()
            || ctx.flips.iter().any(|flip| flip.covers(tp) && flip.at <= at)
    }
}

/// Whether the subject may be this partition. The history lacks the ids of the plan's topics, so an id may refer to any of them.
fn may_name(log: &Log<'_>, subject: &Subject, tp: &TopicPartition) -> bool {
    let Subject::Partition(topic, index) = subject else { return false };
    *index == tp.partition && (**topic == *tp.topic || !log.knows(topic))
}

#[cfg(test)]
mod tests {
    use super::super::degradations::Route;
    use super::super::testing::{acked, ctx, produced, span, topic};
    use super::*;

    fn rejected(sent: u64) -> Event {
        Event::Errored {
            client: 1,
            what: "Produce v9".to_owned(),
            error: ResponseError::NotLeaderOrFollower.code(),
            span: span(sent, sent + 2),
            route: Route::new(Some(0), Subject::Partition("t".to_owned(), 0)),
        }
    }

    /// Whether each error is tolerated.
    fn tolerated(single_broker: bool, events: &[Event]) -> Vec<bool> {
        let log = Log::new(events);
        let ctx = CheckContext { single_broker, ..ctx() };
        let mut rewinds = Rewinds::default();
        let mut verdicts = vec![];
        for event in events {
            if matches!(event, Event::Errored { .. }) {
                verdicts.push(rewinds.tolerate(&log, &ctx, event));
            }
            rewinds.note(event);
        }
        verdicts
    }

    #[test]
    fn a_new_leader_may_reject_the_batches_in_flight_but_not_their_retry() {
        let events = [topic(true, Trim::Never), produced(0, 3), rejected(5), rejected(6), rejected(9)];
        assert_eq!(tolerated(false, &events), [true, true, false]);
        assert_eq!(tolerated(true, &events), [false, true, false]);
    }

    #[test]
    fn a_leader_that_must_know_the_sequence_has_no_explain() {
        let events = |trim| [topic(true, trim), produced(0, 3), acked(0, 3, 0), rejected(5)];
        assert_eq!(tolerated(false, &events(Trim::Never)), [false]);
        assert_eq!(tolerated(false, &events(Trim::Retention)), [true]);
    }

    #[test]
    fn a_known_producer_gets_an_error_again_only_for_its_batches_in_flight() {
        let known = [topic(true, Trim::Never), produced(0, 3), acked(0, 3, 0)];
        let events: Vec<_> = known.into_iter().chain([5, 6, 9].map(rejected)).collect();
        assert_eq!(tolerated(false, &events), [false, true, false]);
    }
}
