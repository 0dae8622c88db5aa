//! `quota`: a client that ignores its throttle times gets no more than its rate and one burst. A throttled consumer still gets records.

use super::held::{Held, events, is_quiet};
use crate::broker_name;
use crate::check::{AccessEvent, CheckContext, Log, Quota, Rule};

/// The factor by which a client may exceed its quota, since pauses are whole milliseconds.
const TOLERANCE: f64 = 1.02;
/// The interval at which the controller refills its token buckets.
const CONTROLLER_TICK_S: f64 = 0.25;

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let held = Held::new(log);
    let problem = |event: &AccessEvent| {
        match event {
            // A new controller begins with full buckets.
            AccessEvent::Used { quota: Quota::Mutations, span, .. } if !is_quiet(ctx, *span) => None,
            AccessEvent::Used { client, broker, quota, amount, burst, span } => {
                let rule = Rule::Quota(*quota);
                let mut rates = held.during(*broker, *span).iter().map(|version| version.rules.get(&rule));
                let first = rates.next().flatten()?;
                // A change of the rate resets the token bucket, including its debt.
                if rates.any(|rate| rate != Some(first)) {
                    return None;
                }

                let rate = first as f64 / 1_000.0;
                let took = span.done - span.sent;
                let since = span.sent.as_secs_f64();
                // As in Kafka, a strict-quota request causes no pause, and a request of an old version runs even if the quota is
                // exceeded.
                let excess = if *quota == Quota::Mutations { 1.0 + rate * CONTROLLER_TICK_S } else { 0.0 };
                (*amount as f64 > rate * (took + *burst).as_secs_f64() * TOLERANCE + excess).then(|| {
                let broker = broker_name(*broker);
                let key = quota.key();
                format!("client {client}: {broker} accepted {amount} within {took:?} from {since:.3} s, but the quota {key} is {rate}")
            })
            }
            // No consumer can read past corrupt records.
            AccessEvent::Starved { topic, .. } if ctx.flips.iter().any(|flip| flip.topic == *topic) => None,
            AccessEvent::Starved { client, broker, topic, fetches, at } => Some(format!(
                "client {client}: {} returned no records for {fetches} consecutive throttled fetches of {topic} until {:.3} s",
                broker_name(*broker),
                at.as_secs_f64()
            )),
            _ => None,
        }
    };
    events(log).filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::check::testing::{ctx, flipped, secs, span};

    #[test]
    fn a_client_gets_its_rate_and_one_burst_while_the_rate_stays() {
        let found = |amount, changed_at| {
            let quota = Quota::Produce;
            let burst = secs(2);
            let span = span(10, 18);
            let used = AccessEvent::Used { client: 1, broker: 0, quota, amount, burst, span };
            let limited = holds(0, 1, Some((Rule::Quota(quota), 100_000)), 0);
            verdict(check, &ctx(), vec![limited, holds(0, 2, None, changed_at), used])
        };
        assert_eq!([found(1_000, 20), found(1_100, 20), found(1_100, 15), found(1_100, 5)], [0, 1, 0, 0]);
    }

    #[test]
    fn only_corrupt_records_explain_a_consumer_that_gets_nothing() {
        let starved =
            AccessEvent::Starved { client: 1, broker: 0, topic: "t".into(), fetches: 5, at: secs(9) };
        assert_eq!([ctx(), flipped(0..=1)].map(|ctx| verdict(check, &ctx, vec![starved.clone()])), [1, 0]);
    }
}
