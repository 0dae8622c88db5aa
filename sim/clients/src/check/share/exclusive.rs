//! `share-exclusive`: while a leader keeps its state, no offset has two live locks, and each acquisition has a new delivery
//! count. The leader honours a lock until it is acknowledged, it times out, or its session ends. A renewal extends the timeout.
//!
//! Acquisitions are not persisted, so nothing is guaranteed across a reload of the state or a leader change.

use std::collections::BTreeMap;

use super::history::{self, Lock, NOT_LOCKED, ShareHistory};
use crate::check::{CheckContext, Log, Span, Trim};

pub fn check(log: &Log<'_>, _: &CheckContext) -> Vec<String> {
    let mut found = vec![];
    for (partition, history) in history::collect(log) {
        if log.was_deleted(&partition.tp) {
            continue;
        }

        // An advance of the log start offset releases the locks below it.
        let keeps_records =
            log.facts(&partition.tp.topic).trim == Trim::Never && log.trimmed_below(&partition.tp) == 0;
        let mut problem = two_locks(&history);
        if problem.is_none() && keeps_records {
            problem = refused_lock(&history);
        }
        if let Some(problem) = problem {
            found.push(format!("{partition}: {problem}"));
        }
    }
    found
}

fn two_locks(history: &ShareHistory<'_>) -> Option<String> {
    history.locks.iter().find_map(|(offset, locks)| {
        let mut pairs = (0..locks.len()).flat_map(|i| locks[..i].iter().map(move |one| (one, &locks[i])));
        pairs.find_map(|(one, other)| {
            Some(format!("offset {offset}: {one} and {other} {}", conflict(history, one, other)?))
        })
    })
}

fn conflict(history: &ShareHistory<'_>, one: &Lock, other: &Lock) -> Option<&'static str> {
    let a = one.call;
    let b = other.call;
    let both = Span { sent: a.span.sent.min(b.span.sent), done: a.span.done.max(b.span.done) };
    if a.broker != b.broker || !history.is_kept(a.broker, both) {
        return None;
    }
    if b.span.done < history.live_until(one) && a.span.done < history.live_until(other) {
        return Some("were locked at the same time");
    }
    (one.delivery.count == other.delivery.count).then_some("have the same delivery count")
}

/// Describes an acknowledgement that was rejected although all its locks were live.
fn refused_lock(history: &ShareHistory<'_>) -> Option<String> {
    // The first lock of each acknowledgement, or `None` if any of its locks may have ended.
    let mut refused: BTreeMap<u64, Option<&Lock>> = BTreeMap::new();
    for (lock, ack) in
        history.locks.values().flatten().flat_map(|lock| [(lock, lock.renewal), (lock, lock.ack)])
    {
        let Some((ack, response)) = ack.zip(history.answered(ack, NOT_LOCKED)) else { continue };
        let held = Span { sent: lock.call.span.sent, done: response.span.done };
        let first = refused.entry(ack.number).or_insert(Some(lock));
        let was_live = held.done < history.expires(lock) && history.is_kept(response.broker, held);
        if !was_live {
            *first = None;
        }
    }
    let lock = refused.into_values().flatten().next()?;
    Some(format!(
        "offset {}: {lock} was acknowledged in time, but the broker had already released its lock",
        lock.delivery.offset
    ))
}

#[cfg(test)]
mod tests {
    use super::super::event::{AckType, ShareEvent};
    use super::super::testing::*;
    use super::*;
    use crate::check::testing::{ctx, topic};

    fn problems(events: &[ShareEvent]) -> usize {
        verdict(check, &[topic(true, Trim::Never)], &ctx(), &[&[loaded(0, 0)][..], events].concat())
    }

    /// Session 1 has offset 5 from second 1 on, and lasts until `alive`. Session 2 gets the offset at second `again`.
    fn twice(again: u64, alive: u64) -> Vec<ShareEvent> {
        vec![fetched(1, &[(5, 1)], 1), fetched(2, &[(5, 2)], again), fetched(1, &[], alive)]
    }

    #[test]
    fn a_lock_lasts_until_its_timeout_or_the_end_of_its_session() {
        assert_eq!(problems(&twice(10, 20)), 1);
        assert_eq!(problems(&twice(11, 20)), 0);
        assert_eq!(problems(&twice(10, 9)), 0);
    }

    #[test]
    fn a_lock_ends_with_its_acknowledgement() {
        let released = |at| [twice(5, 20), vec![ack_sent(1, &[5], AckType::Release, at)]].concat();
        assert_eq!([4, 6].map(|at| problems(&released(at))), [0, 1]);
    }

    #[test]
    fn only_a_timely_renewal_extends_a_lock() {
        let renewal = |at| vec![ack_sent(1, &[5], AckType::Renew, at), ack_done(1, 0, at)];
        let found = |at| problems(&[twice(15, 1), renewal(at), vec![fetched(1, &[], 20)]].concat());
        assert_eq!([4, 9, 12].map(found), [0, 1, 0]);
    }

    #[test]
    fn only_a_load_of_the_same_broker_explains() {
        let with_load = |broker, at| [twice(5, 20), vec![loaded(broker, at)]].concat();
        assert_eq!([(0, 3), (1, 3), (0, 7)].map(|(broker, at)| problems(&with_load(broker, at))), [0, 1, 1]);
    }

    #[test]
    fn a_delivery_count_is_not_repeated() {
        assert_eq!(problems(&[fetched(1, &[(5, 1)], 1), fetched(2, &[(5, 1)], 30)]), 1);
        assert_eq!(problems(&[fetched(1, &[(5, 1), (5, 1)], 1)]), 1);
    }

    #[test]
    fn an_acknowledgement_is_refused_only_if_one_of_its_locks_may_have_ended() {
        let refused = |at| {
            let acquired = [fetched(1, &[(5, 1)], 1), fetched(1, &[(6, 1)], 8)];
            [acquired, [ack_sent(1, &[5, 6], AckType::Accept, at), ack_done(1, NOT_LOCKED, at)]].concat()
        };
        assert_eq!([9, 12].map(|at| problems(&refused(at))), [1, 0]);
    }
}
