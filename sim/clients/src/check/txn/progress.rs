//! `txn-progress`: after the faults, every transaction ends, even if its producer is gone. Each last stable offset then reaches
//! the high watermark, and no group has pending offsets. A transaction that has not timed out and was not fenced fails only
//! because of a fault of its client, the metadata, the coordinators or the transactions' topics.

use super::outcomes::events;
use crate::check::{CheckContext, Log, Route, TxnEvent};
use crate::client::needs;

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let problem = |event: &TxnEvent| match event {
        // No consumer can read past corrupt records.
        TxnEvent::Stuck { tp: Some(tp), at, .. } if ctx.has_flip(tp, *at) => None,
        TxnEvent::Stuck { detail, at, .. } => Some(format!("{detail} at {:.3} s", at.as_secs_f64())),
        TxnEvent::Failed { txn, client, error, span } => {
            let route = Route { broker: None, needs: needs::for_transaction_ends() };
            if ctx.may_fail(Some(*client), &route, *span) {
                return None;
            }
            let at = span.done.as_secs_f64();
            Some(format!(
                "client {client}: transaction {txn} got error {error} at {at:.3} s, and no fault explains it"
            ))
        }
        _ => None,
    };
    events(log).filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::super::testing::verdict;
    use super::*;
    use crate::check::testing::{ctx, flipped, secs, span, tp, with_faults};

    #[test]
    fn only_a_flip_in_its_partition_explains_a_reader_that_is_stuck() {
        let problems = |tp, ctx: &CheckContext| {
            verdict(check, true, ctx, &[TxnEvent::Stuck { tp, detail: "open".to_owned(), at: secs(90) }])
        };
        assert_eq!([Some(tp()), None].map(|tp| problems(tp, &ctx())), [1, 1]);
        assert_eq!([Some(tp()), None].map(|tp| problems(tp, &flipped(0..=1))), [0, 1]);
    }

    #[test]
    fn a_transaction_fails_only_with_a_fault() {
        let problems = |end| {
            let failed = TxnEvent::Failed { txn: 1, client: 1, error: 90, span: span(5, 6) };
            verdict(check, true, &with_faults(&[(1, end)], ctx()), &[failed])
        };
        assert_eq!([4, 5].map(problems), [1, 0]);
    }
}
