//! The part of `txn-atomic` that checks offsets (KIP-447). OffsetFetch returns only committed offsets, and with `require_stable`
//! the newest one. The committed transactions of a group therefore consume each record exactly once.

use std::collections::BTreeMap;
use std::ops::Range;

use super::outcomes::{Txn, events};
use crate::check::{CheckContext, Log, Lookup, Span, TopicPartition, TxnEvent};

/// An offset that a coordinator has accepted into a transaction.
struct Written<'a> {
    number: u64,
    /// The transaction. `None` if the offset may legitimately have another outcome than the transaction.
    txn: Option<&'a Txn<'a>>,
    consumed: Range<i64>,
    lookup: Lookup,
    span: Span,
}

pub fn check(log: &Log<'_>, ctx: &CheckContext, txns: &BTreeMap<u64, Txn<'_>>) -> Vec<String> {
    let checked = |number: &u64| txns.get(number).filter(|txn| txn.has_durable_offsets);
    let mut all: BTreeMap<(&str, &TopicPartition), Vec<Written<'_>>> = BTreeMap::new();
    for event in events(log) {
        if let TxnEvent::OffsetWritten { txn, group, tp, consumed, lookup, span } = event {
            let number = *txn;
            let consumed = consumed.clone();
            let written = Written { number, txn: checked(txn), consumed, lookup: *lookup, span: *span };
            all.entry((group, tp)).or_default().push(written);
        }
    }

    let mut problems = vec![];
    for event in events(log) {
        let TxnEvent::OffsetFetched { group, tp, found, is_stable, lookup } = event else { continue };
        let written = all.get(&(&**group, tp)).map_or(&[][..], Vec::as_slice);
        let mut wrong = found.and_then(|(offset, txn)| uncommitted(offset, checked(&txn)?, written, *lookup));
        if wrong.is_none() && *is_stable {
            wrong = outdated(ctx, *found, written, *lookup);
        }
        let at = lookup.span.done.as_secs_f64();
        if let Some(wrong) = wrong {
            problems.push(format!("group {group}, {tp}: OffsetFetch at {at:.3} s {wrong}"));
        }
    }
    for ((group, tp), written) in &all {
        for wrong in breaks(ctx, written) {
            problems.push(format!("group {group}, {tp}: {wrong}"));
        }
    }
    problems
}

fn uncommitted(offset: i64, txn: &Txn<'_>, written: &[Written<'_>], lookup: Lookup) -> Option<String> {
    if let Some(why) = txn.why_invisible(lookup.span.done) {
        return Some(format!("found offset {offset} of {txn}, which {why}"));
    }
    let is_own = written.iter().any(|write| write.number == txn.number && write.consumed.end == offset);
    if is_own {
        return None;
    }
    Some(format!("found offset {offset}, which {txn} has not written"))
}

fn outdated(
    ctx: &CheckContext,
    found: Option<(i64, u64)>,
    written: &[Written<'_>],
    lookup: Lookup,
) -> Option<String> {
    let written_by = match found {
        Some((_, number)) => Some(written.iter().find(|write| write.number == number)?.span.done),
        None => None,
    };
    let informed_until = ctx.informed_until(lookup.broker, lookup.span);
    let mut later = written.iter().filter(|write| written_by.is_none_or(|by| by < write.span.sent));
    later.find_map(|write| {
        let txn = write.txn.filter(|txn| txn.committed_at().is_some_and(|at| at < informed_until))?;
        let found = found.map_or(-1, |(offset, _)| offset);
        Some(format!(
            "found offset {found}, but {txn} had committed {} (torn transaction)",
            write.consumed.end
        ))
    })
}

/// Reports committed transactions that do not resume at the offset where the previous one ended. This is tolerated if a deposed
/// coordinator may have returned a stale position.
fn breaks(ctx: &CheckContext, written: &[Written<'_>]) -> Vec<String> {
    let mut problems = vec![];
    let mut previous = None;
    for Written { txn, consumed, lookup, .. } in written {
        let Some(txn) = txn else {
            previous = None;
            continue;
        };
        if txn.committed_at().is_none() {
            continue;
        }
        let was_informed = ctx.informed_until(lookup.broker, lookup.span) == lookup.span.sent;
        match previous.replace((consumed.end, txn)) {
            Some((end, before)) if end != consumed.start && was_informed => {
                problems.push(format!(
                    "{txn} consumed offsets {consumed:?}, but the previous {before} had consumed up to {end}"
                ));
            }
            _ => {}
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::super::atomic;
    use super::super::testing::*;
    use super::*;
    use crate::check::testing::{ctx, secs, span, tp};

    fn lookup(at: u64) -> Lookup {
        Lookup { broker: 0, span: span(at, at + 1) }
    }

    /// A transaction that writes its offset at second `txn`, and commits or aborts.
    fn copy(txn: u64, consumed: Range<i64>, commits: bool) -> Vec<TxnEvent> {
        let group = "g".into();
        let lookup = lookup(1);
        let span = span(txn, txn);
        let written = TxnEvent::OffsetWritten { txn, group, tp: tp(), consumed, lookup, span };
        let mut events = vec![began(txn, false), written];
        if commits {
            events.extend([commit_sent(txn), commit_done(txn, true)]);
        }
        events
    }

    fn fetched(found: Option<(i64, u64)>, is_stable: bool, at: u64) -> Vec<TxnEvent> {
        vec![TxnEvent::OffsetFetched { group: "g".into(), tp: tp(), found, is_stable, lookup: lookup(at) }]
    }

    #[test]
    fn a_stable_offset_is_that_of_the_last_committed_transaction() {
        let problems = |found, is_stable, at| {
            let copies = [copy(2, 0..4, true), copy(3, 4..6, true), copy(4, 6..9, false)];
            verdict(atomic::check, true, &ctx(), &[copies.concat(), fetched(found, is_stable, at)].concat())
        };
        let responses = [None, Some((4, 2)), Some((6, 3)), Some((7, 3)), Some((9, 4))];
        assert_eq!(responses.map(|found| problems(found, true, 20)), [1, 1, 0, 1, 1]);
        assert_eq!(responses.map(|found| problems(found, false, 20)), [0, 0, 0, 1, 1]);
        assert_eq!(responses.map(|found| problems(found, true, 5)), [0, 1, 1, 1, 1]);
    }

    #[test]
    fn each_record_is_consumed_once_unless_the_coordinator_was_isolated() {
        let problems = |start, ctx: &CheckContext| {
            let copies = [copy(2, 0..4, true), copy(3, 4..5, false), copy(4, start..9, true)];
            verdict(atomic::check, true, ctx, &copies.concat())
        };
        assert_eq!([3, 4, 5].map(|start| problems(start, &ctx())), [1, 0, 1]);
        let isolated = CheckContext { isolations: vec![(0, secs(0)..=secs(3))], ..CheckContext::default() };
        assert_eq!(problems(3, &isolated), 0);
    }
}
