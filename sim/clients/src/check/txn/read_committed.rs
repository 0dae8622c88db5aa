//! `read-committed`: a reader with that isolation level gets no record of an aborted or open transaction, and skips no committed one. The
//! last stable offset stays below every open transaction, and no response has records beyond it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::outcomes::{self, Txn, events};
use crate::check::{CheckContext, Log, Span, TopicPartition, TxnEvent, TxnRecord};

/// A committed record.
struct Committed<'a> {
    record: TxnRecord,
    txn: &'a Txn<'a>,
    /// The transaction that stayed open longest, among those with records up to this one.
    longest: &'a Txn<'a>,
}

/// The committed records of a partition, by offset.
type Partition<'a> = BTreeMap<i64, Committed<'a>>;

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let txns = outcomes::collect(log, ctx);
    let partitions = committed(&txns);
    // After a loss, other records may have reused the offsets.
    let at = |tp: &TopicPartition, span: &Span| {
        let partition = partitions.get(tp)?;
        if log.may_lose(ctx, tp, span.sent) {
            return None;
        }
        Some(partition)
    };
    let problem = |event: &TxnEvent| {
        let (client, tp, done, wrong) = match event {
            TxnEvent::Read { client, tp, offsets, records, last_base, last_stable, hw, span } => {
                let skipped = || {
                    let mut passed = at(tp, span)?.range(offsets.clone()).map(|(_, committed)| committed);
                    let Committed { record, txn, .. } =
                        passed.find(|committed| !records.contains(&committed.record))?;
                    Some(format!("skipped offset {} of the committed {txn}", record.offset))
                };
                let wrong = uncommitted(&txns, records, span.done)
                    .or_else(|| unstable(*last_base, *last_stable, *hw))
                    .or_else(|| passes_open(at(tp, span)?, log.trimmed_below(tp)..*last_stable, span.done))
                    .or_else(skipped);
                (client, tp, span.done, wrong?)
            }
            TxnEvent::Acquired { client, tp, records, at } => {
                (client, tp, *at, uncommitted(&txns, records, *at)?)
            }
            TxnEvent::LastStable { client, tp, offset, span } => {
                let stable = log.trimmed_below(tp)..*offset;
                (client, tp, span.done, passes_open(at(tp, span)?, stable, span.done)?)
            }
            TxnEvent::Unreadable { client, tp, offset, detail, has_bad_bytes, at }
                if *has_bad_bytes || !ctx.has_flip(tp, *at) =>
            {
                (client, tp, *at, format!("got {detail} at offset {offset}"))
            }
            _ => return None,
        };
        Some(format!("{tp}: client {client} at {:.3} s {wrong}", done.as_secs_f64()))
    };
    events(log).filter_map(problem).collect()
}

fn committed<'a>(txns: &'a BTreeMap<u64, Txn<'a>>) -> BTreeMap<TopicPartition, Partition<'a>> {
    let mut partitions: BTreeMap<TopicPartition, Partition<'a>> = BTreeMap::new();
    for txn in txns.values().filter(|txn| txn.committed_at().is_some()) {
        for (tp, record) in &txn.records {
            let committed = Committed { record: *record, txn, longest: txn };
            partitions.entry((*tp).clone()).or_default().insert(record.offset, committed);
        }
    }
    for partition in partitions.values_mut() {
        let mut longest: Option<&Txn<'_>> = None;
        for committed in partition.values_mut() {
            let earlier = longest.filter(|txn| txn.commit_sent > committed.txn.commit_sent);
            committed.longest = earlier.unwrap_or(committed.txn);
            longest = Some(committed.longest);
        }
    }
    partitions
}

fn uncommitted(txns: &BTreeMap<u64, Txn<'_>>, records: &[TxnRecord], at: Duration) -> Option<String> {
    records.iter().find_map(|record| {
        let txn = txns.get(&record.txn)?;
        let why = txn.why_invisible(at)?;
        Some(format!("read offset {} of {txn}, which {why} (aborted read)", record.offset))
    })
}

fn unstable(last_base: Option<i64>, last_stable: i64, hw: i64) -> Option<String> {
    if !(0..=hw).contains(&last_stable) {
        return Some(format!("got the last stable offset {last_stable} with the high watermark {hw}"));
    }
    let base = last_base.filter(|base| *base >= last_stable)?;
    Some(format!("got the batch at offset {base} with the last stable offset {last_stable}"))
}

/// Reports a last stable offset that lies beyond an open transaction.
///
/// Only committed transactions are certain to have been open: the coordinator may abort one at any time. DeleteRecords may move the
/// last stable offset to the start of `stable`.
fn passes_open(partition: &Partition<'_>, stable: Range<i64>, at: Duration) -> Option<String> {
    if stable.is_empty() {
        return None;
    }

    let last_stable = stable.end;
    let txn = partition.range(..last_stable).next_back()?.1.longest;
    Some(format!("got the last stable offset {last_stable}, beyond {txn}, which {}", txn.why_invisible(at)?))
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::check::testing::{ctx, flipped, secs, span, tp};

    /// Transaction 1 has offset 0 and aborts. Transaction 2 has offset 1, and commits at second 10.
    fn problems(event: TxnEvent) -> usize {
        let aborted = [began(1, false), written(1, 0, 1)];
        let committed = [began(2, false), written(2, 1, 1), commit_sent(2), commit_done(2, true)];
        verdict(check, true, &ctx(), &[&aborted[..], &committed, &[event]].concat())
    }

    #[test]
    fn a_reader_gets_the_committed_records_and_no_others() {
        assert_eq!(problems(read(3, 0..2, &[(1, 2, 0)], 20)), 0);
        assert_eq!(problems(read(3, 0..1, &[], 20)), 0);
        assert_eq!(problems(read(3, 0..2, &[(0, 1, 0), (1, 2, 0)], 20)), 1);
        assert_eq!(problems(read(3, 0..2, &[(1, 2, 0)], 5)), 1);
        assert_eq!(problems(read(3, 0..2, &[], 20)), 1);
    }

    #[test]
    fn a_share_consumer_acquires_only_committed_records() {
        let acquired = |(offset, txn, at)| {
            let records = vec![TxnRecord { offset, txn, index: 0 }];
            problems(TxnEvent::Acquired { client: 3, tp: tp(), records, at: secs(at) })
        };
        assert_eq!([(1, 2, 20), (1, 2, 5), (0, 1, 20)].map(acquired), [0, 1, 1]);
    }

    #[test]
    fn the_last_stable_offset_stays_before_an_open_transaction() {
        let listed =
            |(offset, at)| problems(TxnEvent::LastStable { client: 3, tp: tp(), offset, span: span(at, at) });
        assert_eq!([(1, 5), (2, 5), (9, 5), (2, 10)].map(listed), [0, 1, 1, 0]);
    }

    #[test]
    fn a_response_ends_before_its_last_stable_offset() {
        let verdicts = [(Some(4), 5), (Some(5), 5), (None, 9), (None, 10), (None, -1)];
        let is_wrong = |(last_base, last_stable)| unstable(last_base, last_stable, 9).is_some();
        assert_eq!(verdicts.map(is_wrong), [false, true, false, true, true]);
    }

    #[test]
    fn an_earlier_flip_explains_an_error_but_no_invalid_bytes() {
        let problems = |ctx: &CheckContext, at, has_bad_bytes| {
            let event = TxnEvent::Unreadable {
                client: 3,
                tp: tp(),
                offset: 0,
                detail: "x".into(),
                has_bad_bytes,
                at: secs(at),
            };
            verdict(check, true, ctx, &[event])
        };
        assert_eq!(problems(&ctx(), 9, false), 1);
        assert_eq!([4, 9].map(|at| problems(&flipped(2..=3), at, false)), [1, 0]);
        assert_eq!(problems(&flipped(2..=3), 9, true), 1);
    }
}
