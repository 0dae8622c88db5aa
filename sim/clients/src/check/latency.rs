//! `latency`: a response takes no longer than the request's own wait time plus the delays of disks, network and faults. A Fetch
//! that finds no records waits for its full `max_wait_ms`, since idle consumers would otherwise poll in a busy loop.

use super::context::CheckContext;
use super::event::Event;
use super::log::Log;

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    for event in log.events {
        if let Event::Early { client, wait, span } = event
            && !ctx.may_be_late(*client, *span)
        {
            let sent = span.sent.as_secs_f64();
            let took = span.done - span.sent;
            found.push(format!("client {client}: a Fetch, sent at {sent:.3} s, returned empty after {took:?}, but should have waited {wait:?}"));
        }
        let Event::Late { client, what, allowed, span, bytes, route } = event else { continue };
        let took = span.done - span.sent;
        let limit = *allowed + ctx.latency_max(span.sent) + ctx.transfer_of_mib_max * *bytes / (1 << 20);
        if took > limit && took > limit.saturating_add(ctx.tolerated_delay(*client, route, *span)) {
            let [sent, middle] = [span.sent, span.sent + took / 2].map(|at| at.as_secs_f64());
            found.push(format!(
                "client {client}: {what}, first in its connection's queue at {sent:.3} s, took {took:?}, but may take {allowed:?}\n\
                 `replay --until {middle:.3}` shows who waits for whom"
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::super::{Degradations, DelayHistory, FaultSpan, OUTAGE, Route, Subject};
    use super::*;

    /// Checks a response that took `took` seconds. The request allows 1 s. The world adds 2 s, and 1 s after all faults, from
    /// second 50 on.
    fn verdict(faults: &[(Option<u32>, u64, u64)], sent: u64, took: u64) -> usize {
        let fault =
            |(client, from, to): &(_, _, _)| FaultSpan { client: *client, span: secs(*from)..=secs(*to) };
        let ctx = CheckContext {
            fault_spans: faults.iter().map(fault).collect(),
            latencies_max: [secs(2), secs(1)],
            healed: secs(50),
            ..ctx()
        };
        let what = "Fetch v13".to_owned();
        let span = span(sent, sent + took);
        check(
            &Log::new(&[Event::Late {
                client: 1,
                what,
                allowed: secs(1),
                span,
                bytes: 0,
                route: Default::default(),
            }]),
            &ctx,
        )
        .len()
    }

    #[test]
    fn a_large_response_may_take_the_time_of_its_transfer() {
        let ctx = CheckContext { transfer_of_mib_max: secs(1), ..ctx() };
        let late = |bytes| Event::Late {
            client: 1,
            what: "Fetch".to_owned(),
            allowed: secs(1),
            span: span(10, 13),
            bytes,
            route: Default::default(),
        };
        assert_eq!([1 << 20, 2 << 20].map(|bytes| check(&Log::new(&[late(bytes)]), &ctx).len()), [1, 0]);
    }

    #[test]
    fn a_response_may_take_what_its_request_and_the_world_allow() {
        assert_eq!((verdict(&[], 20, 3), verdict(&[], 20, 4)), (0, 1));
    }

    #[test]
    fn a_fetch_may_bring_nothing_early_only_during_a_fault() {
        let early = Event::Early { client: 1, wait: secs(5), span: span(20, 21) };
        let fault = FaultSpan { client: None, span: secs(19)..=secs(20) };
        let faults = |fault_spans| CheckContext { fault_spans, ..ctx() };
        assert_eq!(check(&Log::new(std::slice::from_ref(&early)), &faults(vec![])).len(), 1);
        assert_eq!(check(&Log::new(&[early]), &faults(vec![fault])).len(), 0);
    }

    #[test]
    fn a_fault_explains_only_its_own_subject_and_size() {
        let found = |(broker, delay)| {
            let delay_history = DelayHistory { delays: vec![(secs(20)..=secs(21), delay)], leaders: vec![] };
            let ctx = CheckContext {
                fault_spans: vec![FaultSpan { client: None, span: secs(20)..=secs(21) }],
                degradations: Some(Degradations {
                    delay_histories: vec![(Subject::Node(broker), delay_history)],
                    offsets_partitions: 1,
                }),
                ..ctx()
            };
            let what = "Fetch".to_owned();
            let route = Route { broker: Some(1), needs: vec![] };
            check(
                &Log::new(&[Event::Late {
                    client: 1,
                    what,
                    allowed: secs(1),
                    span: span(20, 25),
                    bytes: 0,
                    route,
                }]),
                &ctx,
            )
            .len()
        };
        assert_eq!([(1, secs(4)), (1, secs(3)), (1, OUTAGE), (2, OUTAGE)].map(found), [0, 1, 0, 1]);
    }

    #[test]
    fn after_all_faults_less_is_allowed() {
        assert_eq!((verdict(&[], 49, 3), verdict(&[], 50, 3), verdict(&[], 50, 2)), (0, 1, 0));
    }

    #[test]
    fn a_fault_explains_only_the_clients_that_it_affects() {
        assert_eq!(verdict(&[(None, 22, 23)], 20, 9), 0);
        assert_eq!(verdict(&[(Some(1), 22, 23)], 20, 9), 0);
        assert_eq!(verdict(&[(Some(2), 22, 23)], 20, 9), 1);
        assert_eq!(verdict(&[(None, 10, 13)], 20, 9), 1);
    }
}
