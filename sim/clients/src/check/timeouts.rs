//! `quiet-timeouts`: a request gets its response in time, unless the cluster is still recovering from a fault. A fault on one
//! client's links explains only that client's timeouts. `liveness` checks the connections that were opened after all faults.

use super::context::CheckContext;
use super::event::Event;
use super::log::Log;

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    for event in log.events {
        let Event::TimedOut { client, what, opened, span, route } = event else { continue };
        let healed = log.healed.is_some_and(|healed| *opened >= healed);
        let limit = ctx.latency_max(span.sent).saturating_add(ctx.tolerated_delay(*client, route, *span));
        if !healed && span.done - span.sent > limit {
            let sent = span.sent.as_secs_f64();
            let done = span.done.as_secs_f64();
            found.push(format!(
                "client {client}: {what}, sent at {sent:.3} s, still had no response at {done:.3} s, although no fault was active"
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::super::{FaultSpan, Route};
    use super::*;

    fn verdict(fault_spans: &[(Option<u32>, u64, u64)], events: &[Event]) -> usize {
        let fault =
            |(client, from, to): &(_, _, _)| FaultSpan { client: *client, span: secs(*from)..=secs(*to) };
        let ctx = CheckContext { fault_spans: fault_spans.iter().map(fault).collect(), ..ctx() };
        check(&Log::new(events), &ctx).len()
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
    fn a_fault_explains_nothing_after_the_cluster_has_recovered() {
        let found = |recovered| {
            let fault = |to| vec![FaultSpan { client: None, span: secs(10)..=secs(to) }];
            let causes = super::super::Causes {
                spans: fault(recovered),
                first_fault: None,
                lasting_since: None,
                idle_max: secs(600),
            };
            check(
                &Log::new(&[timed_out()]),
                &CheckContext { fault_spans: fault(18), causes: Some(causes), ..ctx() },
            )
            .len()
        };
        assert_eq!([19, 20].map(found), [1, 0]);
    }

    #[test]
    fn a_fault_of_one_client_explains_no_other() {
        assert_eq!(verdict(&[(Some(1), 25, 26)], &[timed_out()]), 0);
        assert_eq!(verdict(&[(Some(2), 25, 26)], &[timed_out()]), 1);
    }

    #[test]
    fn requests_after_all_faults_are_not_checked_here() {
        assert_eq!(verdict(&[], &[Event::Healed { at: secs(9) }, timed_out()]), 0);
        assert_eq!(verdict(&[], &[Event::Healed { at: secs(15) }, timed_out()]), 1);
    }
}
