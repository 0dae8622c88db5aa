//! Helpers to write histories of transactions in tests. Each begins at second 1, and may commit between seconds 10 and 11.

use std::ops::Range;

use crate::check::testing::{Check, secs, span, topic, tp};
use crate::check::{CheckContext, Event, Log, Trim, TxnEvent, TxnRecord};

/// Returns the number of the checker's findings. `sync` says whether the topic has `flush.mode=sync`.
pub fn verdict(check: Check, sync: bool, ctx: &CheckContext, events: &[TxnEvent]) -> usize {
    let events = [topic(sync, Trim::Never)].into_iter().chain(events.iter().cloned().map(Event::Txn));
    check(&Log::new(&events.into_iter().collect::<Vec<_>>()), ctx).len()
}

pub fn began(txn: u64, is_exposed: bool) -> TxnEvent {
    TxnEvent::Began { txn, client: 1, id: "id".into(), is_exposed, at: secs(1) }
}

pub fn written(txn: u64, offset: i64, count: u32) -> TxnEvent {
    TxnEvent::Written { tp: tp(), first: TxnRecord { offset, txn, index: 0 }, count }
}

pub fn commit_sent(txn: u64) -> TxnEvent {
    TxnEvent::CommitSent { txn, at: secs(10) }
}

pub fn commit_done(txn: u64, is_committed: bool) -> TxnEvent {
    TxnEvent::CommitDone { txn, is_committed, at: secs(11) }
}

/// A read up to the last stable offset. Each record is an offset, a transaction and an index.
pub fn read(client: u32, offsets: Range<i64>, records: &[(i64, u64, u32)], at: u64) -> TxnEvent {
    let records = records.iter().map(|&(offset, txn, index)| TxnRecord { offset, txn, index }).collect();
    let last_base = Some(offsets.end - 1);
    let last_stable = offsets.end;
    TxnEvent::Read { client, tp: tp(), offsets, records, last_base, last_stable, hw: 100, span: span(at, at) }
}
