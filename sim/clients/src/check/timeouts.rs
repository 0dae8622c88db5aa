//! `quiet-timeouts`: a request gets its response in time unless the cluster has not recovered from a fault. A fault of one
//! client's links excuses only that client. `liveness` checks connections opened after all faults.

use std::time::Duration;

use super::context::{CheckContext, FaultSpan};
use super::event::{Event, Span};
use super::log::Log;
use super::troubles::{Route, OUTAGE};

/// A fault has effects after its end: a process starts, a peer retransmits. A recovery that takes longer than this excuses no delay.
const RECOVERED_WITHIN: Duration = Duration::from_secs(6);

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    for event in log.events {
        let Event::TimedOut { client, what, opened, span, route } = event else { continue };
        let healed = log.healed.is_some_and(|healed| *opened >= healed);
        let limit = ctx.latency_max(span.sent).saturating_add(excused_delay(ctx, *client, route, *span));
        if !healed && span.done - span.sent > limit {
            let sent = span.sent.as_secs_f64();
            let done = span.done.as_secs_f64();
            found.push(format!(
                "client {client}: {what}, sent at {sent:.3} s, had no answer at {done:.3} s, and no fault was under way"
            ));
        }
    }
    found
}

/// The delay that faults and `buggify!` may have added to a request.
pub(super) fn excused_delay(ctx: &CheckContext, client: u32, route: &Route, span: Span) -> Duration {
    let of_cluster = match ctx.delay(Some(client), route, span) {
        // A planned election or a move may cost errors, but no time.
        OUTAGE if !is_excused(ctx, client, span) => ctx
            .troubles
            .as_ref()
            .map_or(Duration::ZERO, |troubles| troubles.longest(Some(client), route, span, false)),
        delay => delay,
    };
    of_cluster.saturating_add(ctx.store.as_ref().map_or(Duration::ZERO, |store| store.delay(route, span)))
}

/// Whether a fault may have delayed the response.
pub(super) fn is_excused(ctx: &CheckContext, client: u32, span: Span) -> bool {
    ctx.fault_spans.iter().any(|fault| meets(ctx, fault, client, span))
}

fn meets(ctx: &CheckContext, fault: &FaultSpan, client: u32, span: Span) -> bool {
    let start = *fault.span.start();
    let end = *fault.span.end();
    fault.client.is_none_or(|affected| affected == client)
        && start <= span.done
        && span.sent <= end + RECOVERED_WITHIN
        && ctx.causes.as_ref().is_none_or(|causes| causes.explain(Some(client), span))
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    fn verdict(fault_spans: &[(Option<u32>, u64, u64)], events: &[Event]) -> usize {
        let fault =
            |(client, from, to): &(_, _, _)| FaultSpan { client: *client, span: secs(*from)..=secs(*to) };
        let ctx = CheckContext { fault_spans: fault_spans.iter().map(fault).collect(), ..ctx() };
        check(&Log::of(events), &ctx).len()
    }

    fn timed_out() -> Event {
        Event::TimedOut {
            client: 1,
            what: "Fetch".to_owned(),
            opened: secs(10),
            span: span(20, 30),
            route: Route::default(),
        }
    }

    #[test]
    fn a_response_may_be_missing_during_a_fault() {
        assert_eq!(verdict(&[(None, 25, 26)], &[timed_out()]), 0);
        assert_eq!(verdict(&[(None, 10, 15)], &[timed_out()]), 0);
        assert_eq!(verdict(&[(None, 10, 13)], &[timed_out()]), 1);
        assert_eq!(verdict(&[(None, 31, 40)], &[timed_out()]), 1);
        assert_eq!(verdict(&[], &[timed_out()]), 1);
    }

    #[test]
    fn a_fault_excuses_nothing_after_the_cluster_has_recovered() {
        let found = |recovered| {
            let fault = |to| vec![FaultSpan { client: None, span: secs(10)..=secs(to) }];
            let causes = super::super::Causes {
                spans: fault(recovered),
                first_fault: None,
                lasting_since: None,
                idle_max: secs(600),
            };
            check(
                &Log::of(&[timed_out()]),
                &CheckContext { fault_spans: fault(18), causes: Some(causes), ..ctx() },
            )
            .len()
        };
        assert_eq!([19, 20].map(found), [1, 0]);
    }

    #[test]
    fn a_fault_of_one_client_excuses_no_other() {
        assert_eq!(verdict(&[(Some(1), 25, 26)], &[timed_out()]), 0);
        assert_eq!(verdict(&[(Some(2), 25, 26)], &[timed_out()]), 1);
    }

    #[test]
    fn requests_after_all_faults_are_not_checked_here() {
        assert_eq!(verdict(&[], &[Event::Healed { at: secs(9) }, timed_out()]), 0);
        assert_eq!(verdict(&[], &[Event::Healed { at: secs(15) }, timed_out()]), 1);
    }
}
