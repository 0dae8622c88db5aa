//! `hw-monotonic`: no client sees a partition's high watermark decrease. This also holds across clients, if the second request
//! follows the first response: always with a single broker, and in a cluster some time after the faults. The high watermark
//! covers every record acknowledged earlier, and no record above it is served. The last stable offset from ListOffsets never
//! decreases either.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CheckContext, Event, Log, Span, TopicPartition, TxnEvent};

/// An observation of the high watermark.
struct Observation {
    client: Option<u32>,
    hw: i64,
    span: Span,
}

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut observations: BTreeMap<&TopicPartition, Vec<Observation>> = BTreeMap::new();
    let mut stable: BTreeMap<&TopicPartition, Vec<Observation>> = BTreeMap::new();
    let mut found = vec![];
    for event in log.events {
        match event {
            Event::Bounds { client, tp, start, hw, span } => {
                if start.is_some_and(|start| start > *hw) {
                    found
                        .push(format!("{tp}: client {client} saw a log start above the high watermark {hw}"));
                }
                if start.is_some() && !ctx.single_broker {
                    // A new leader serves up to the high watermark that it knows, as in Kafka. Only ListOffsets waits for the
                    // real one (KIP-207).
                    continue;
                }
                let observation = Observation { client: Some(*client), hw: *hw, span: *span };
                observations.entry(tp).or_default().push(observation);
            }
            Event::Read { reader, tp, hw, records, span, .. } if !ctx.has_early_high_watermark => {
                if let Some(above) = records.last().map(|seen| seen.offset).filter(|offset| offset >= hw) {
                    let at = span.done.as_secs_f64();
                    let who = reader.client;
                    found.push(format!(
                        "{tp}: client {who} got offset {above} with high watermark {hw} at {at:.3} s (precommitted-read)"
                    ));
                }
            }
            Event::Acked { tp, count, base: Some(base), span, .. } => {
                let hw = base + i64::from(*count);
                observations.entry(tp).or_default().push(Observation { client: None, hw, span: *span });
            }
            // A lost marker reopens its transaction, so the last stable offset may fall back by any amount.
            Event::Txn(TxnEvent::LastStable { client, tp, offset, span })
                if !log.may_lose(ctx, tp, span.sent) =>
            {
                stable.entry(tp).or_default().push(Observation {
                    client: Some(*client),
                    hw: *offset,
                    span: *span,
                });
            }
            _ => {}
        }
    }
    for (tp, observations) in stable {
        found.extend(
            decreases(tp, observations, ctx, log)
                .iter()
                .map(|problem| format!("{problem} (last stable offset)")),
        );
    }
    for (tp, observations) in observations {
        found.extend(decreases(tp, observations, ctx, log));
    }
    found
}

/// Reports each observation that is lower than one which completed before its request was sent.
fn decreases(
    tp: &TopicPartition,
    mut observations: Vec<Observation>,
    ctx: &CheckContext,
    log: &Log<'_>,
) -> Vec<String> {
    // Observations are processed in the order of their requests, after all responses that arrived before.
    let mut answered: Vec<(Duration, Option<u32>, i64, Duration)> =
        observations.iter().map(|s| (s.span.done, s.client, s.hw, s.span.sent)).collect();
    answered.sort();
    observations.sort_by_key(|observation| observation.span.sent);
    let mut answered = answered.into_iter().peekable();
    let mut best: BTreeMap<Option<u32>, (i64, Duration, Duration)> = BTreeMap::new();
    let mut found = vec![];
    for observation in &observations {
        while let Some((done, client, hw, sent)) =
            answered.next_if(|(done, ..)| *done <= observation.span.sent)
        {
            let of_client = if ctx.single_broker { None } else { client };
            for to in of_client.map(Some).into_iter().chain([None]) {
                let most = best.entry(to).or_insert((hw, sent, done));
                let reset = log.lost_from(ctx, tp, most.1, done).is_some();
                if hw >= most.0 || reset {
                    *most = (hw, sent, done);
                }
            }
        }

        // An acknowledgement is not an observation, only a lower bound for later ones.
        let Some(client) = observation.client else { continue };
        let among_all = ctx.known_by(observation.span.sent).is_some();
        let from = if among_all { None } else { Some(client) };
        let Some((hw, sent, done)) = best.get(&from) else { continue };
        let lost =
            log.lost_from(ctx, tp, *sent, observation.span.done).is_some_and(|lost| observation.hw >= lost);
        if observation.hw < *hw && !lost {
            let requested = observation.span.sent.as_secs_f64();
            let known = done.as_secs_f64();
            found.push(format!(
                "{tp}: client {client} sent a request at {requested:.3} s and got offset {}, but offset {hw} was already known at {known:.3} s",
                observation.hw
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    /// The findings for a synced topic.
    fn found(events: &[Event], ctx: &CheckContext) -> usize {
        verdict_in(check, &[&[topic(true, Trim::Never)], events].concat(), ctx)
    }

    #[test]
    fn a_falling_high_watermark_is_reported() {
        assert_eq!(found(&[bounds(1, 5, 1, 2), bounds(1, 5, 3, 4), bounds(2, 9, 5, 6)], &ctx()), 0);
        assert_eq!(found(&[bounds(1, 5, 1, 2), bounds(1, 4, 3, 4)], &ctx()), 1);
    }

    #[test]
    fn a_record_above_the_high_watermark_is_reported() {
        assert_eq!([98, 99].map(|base| found(&[read(2, base, &[0, 1])], &ctx())), [0, 1]);
    }

    #[test]
    fn only_with_several_brokers_may_clients_disagree() {
        let events = [bounds(1, 5, 1, 2), bounds(2, 4, 3, 4)];
        assert_eq!([ctx(), CheckContext::default()].map(|ctx| found(&events, &ctx)), [1, 0]);
    }

    #[test]
    fn some_time_after_all_faults_the_clients_of_a_cluster_agree() {
        let late = |hw| found(&[bounds(1, 5, 1, 2), bounds(2, hw, 30, 31)], &CheckContext::default());
        assert_eq!([4, 5].map(late), [1, 0]);
    }

    #[test]
    fn overlapping_requests_prove_nothing() {
        assert_eq!(found(&[bounds(1, 5, 1, 4), bounds(2, 4, 3, 5)], &ctx()), 0);
    }

    #[test]
    fn the_high_watermark_covers_acknowledged_records() {
        assert_eq!([7, 6].map(|hw| found(&[acked(0, 2, 5), bounds(1, hw, 3, 4)], &ctx())), [0, 1]);
    }

    #[test]
    fn a_power_loss_explains_only_async_topics() {
        let events =
            |sync| [topic(sync, Trim::Never), bounds(1, 5, 1, 2), bounds(1, 4, 4, 5), bounds(1, 4, 6, 7)];
        assert_eq!([false, true].map(|sync| verdict_in(check, &events(sync), &power_loss(3))), [0, 2]);
    }

    #[test]
    fn the_listed_last_stable_offset_does_not_fall() {
        let listed = |offset, at| {
            Event::Txn(TxnEvent::LastStable { client: 3, tp: tp(), offset, span: span(at, at + 1) })
        };
        assert_eq!([4, 5, 6].map(|offset| found(&[listed(5, 1), listed(offset, 3)], &ctx())), [1, 0, 0]);
    }
}
