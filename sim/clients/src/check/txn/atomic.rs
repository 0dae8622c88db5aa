//! `txn-atomic`: all records and offsets of a transaction have the outcome that was reported to its client. If none was reported,
//! they still all have the same outcome. A fenced producer commits nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::outcomes::{self, Txn, events};
use crate::check::{CheckContext, FINAL_READER, Log, Span, TopicPartition, TxnEvent, TxnRecord};

/// What the final read found in a partition.
#[derive(Default)]
struct FinalRead {
    records: BTreeSet<TxnRecord>,
    /// Nothing is known from this offset on. Corruption may stop the reader.
    reached: i64,
}

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let txns = outcomes::collect(log, ctx);
    let mut partitions: BTreeMap<&TopicPartition, FinalRead> = BTreeMap::new();
    let mut fences: BTreeMap<&str, Vec<Span>> = BTreeMap::new();
    for event in events(log) {
        match event {
            TxnEvent::Read { client: FINAL_READER, tp, offsets, records, .. } => {
                let found = partitions.entry(tp).or_default();
                // The final read covers the leader first. Later reads, from followers, are ignored here.
                if found.reached < i64::MAX {
                    found.records.extend(records);
                    found.reached = offsets.end;
                }
            }
            TxnEvent::ReadBack { tp } => partitions.entry(tp).or_default().reached = i64::MAX,
            TxnEvent::Initialized { id, span } => fences.entry(id).or_default().push(*span),
            _ => {}
        }
    }

    let mut problems = vec![];
    for (tp, found) in &partitions {
        problems.extend(found.records.iter().filter_map(|record| {
            let txn = txns.get(&record.txn)?;
            surplus(txn, tp, record, log.may_lose(ctx, tp, txn.began))
        }));
    }
    for txn in txns.values().filter(|txn| txn.committed_at().is_some()) {
        problems.extend(missing(log, txn, &partitions));
        problems.extend(zombie(txn, fences.get(&**txn.id).map_or(&[][..], Vec::as_slice)));
    }
    problems.extend(super::offsets::check(log, ctx, &txns));
    problems
}

/// Describes the violation if the final read should not have found this record.
fn surplus(txn: &Txn<'_>, tp: &TopicPartition, record: &TxnRecord, may_lose: bool) -> Option<String> {
    let TxnRecord { offset, index, .. } = record;
    if let Some(why) = txn.why_invisible(Duration::MAX) {
        return Some(format!("{tp}: offset {offset} is committed, but its {txn} {why} (aborted read)"));
    }
    let is_acknowledged = may_lose || txn.records.contains(&(tp, *record));
    if is_acknowledged {
        return None;
    }
    Some(format!(
        "{tp}: offset {offset} has record {index} of {txn}, which was acknowledged at another offset (duplicate)"
    ))
}

fn missing(
    log: &Log<'_>,
    txn: &Txn<'_>,
    partitions: &BTreeMap<&TopicPartition, FinalRead>,
) -> Option<String> {
    let (tp, record) = txn.records.iter().find(|(tp, record)| {
        partitions.get(tp).is_some_and(|found| {
            (log.trimmed_below(tp)..found.reached).contains(&record.offset) && !found.records.contains(record)
        })
    })?;
    Some(format!(
        "{tp}: offset {} is not committed, but its {txn} is committed (torn transaction)",
        record.offset
    ))
}

fn zombie(txn: &Txn<'_>, fences: &[Span]) -> Option<String> {
    let commit_sent = txn.commit_sent?;
    let fence = fences.iter().find(|fence| txn.began < fence.sent && fence.done < commit_sent)?;
    Some(format!(
        "{txn} is committed, but another producer had fenced its transactional id at {:.3} s",
        fence.done.as_secs_f64()
    ))
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::check::testing::{ctx, secs, span, tp};

    /// Transaction 1 has offsets 0 and 1. The final read finds these offsets and indexes.
    fn problems(ending: &[TxnEvent], found: &[(i64, u32)]) -> usize {
        let records = found.iter().map(|(offset, index)| (*offset, 1, *index));
        let last = [
            read(FINAL_READER, 0..9, &records.into_iter().collect::<Vec<_>>(), 90),
            TxnEvent::ReadBack { tp: tp() },
        ];
        verdict(check, true, &ctx(), &[&[began(1, false), written(1, 0, 2)][..], ending, &last].concat())
    }

    const WHOLE: &[(i64, u32)] = &[(0, 0), (1, 1)];

    #[test]
    fn all_records_have_the_outcome_that_the_client_got() {
        let sent = commit_sent(1);
        let done = |is_committed| commit_done(1, is_committed);
        let verdicts = |ending: &[TxnEvent]| [WHOLE, &WHOLE[..1], &[]].map(|found| problems(ending, found));
        assert_eq!(verdicts(&[sent.clone(), done(true)]), [0, 1, 1]);
        assert_eq!(verdicts(&[sent.clone(), done(false)]), [2, 1, 0]);
        assert_eq!(verdicts(&[]), [2, 1, 0]);
        assert_eq!(verdicts(&[sent]), [0, 1, 0]);
    }

    #[test]
    fn a_transaction_that_any_reader_saw_stays_committed() {
        assert_eq!(problems(&[commit_sent(1), read(2, 0..1, &[(0, 1, 0)], 20)], &[]), 1);
    }

    #[test]
    fn a_record_is_committed_once() {
        assert_eq!(problems(&[commit_sent(1)], &[(0, 0), (1, 1), (2, 1)]), 1);
    }

    #[test]
    fn a_fenced_producer_commits_nothing() {
        let fenced =
            |span| problems(&[TxnEvent::Initialized { id: "id".into(), span }, commit_sent(1)], WHOLE);
        assert_eq!([span(0, 3), span(2, 3), span(2, 11)].map(fenced), [0, 1, 0]);
    }

    #[test]
    fn a_loss_may_take_a_committed_record_and_only_a_delayed_request_may_show_an_aborted_one() {
        let problems = |sync, is_exposed, rest: &[TxnEvent]| {
            let ctx = CheckContext { losses: vec![secs(5)..=secs(5)], ..ctx() };
            verdict(check, sync, &ctx, &[&[began(1, is_exposed), written(1, 0, 1)], rest].concat())
        };
        let shown = [read(FINAL_READER, 0..2, &[(0, 1, 0)], 90)];
        assert_eq!([problems(false, false, &shown), problems(true, true, &shown)], [1, 0]);
        let missing = [commit_sent(1), commit_done(1, true), read(FINAL_READER, 0..2, &[], 90)];
        assert_eq!([false, true].map(|sync| problems(sync, false, &missing)), [0, 1]);
    }

    #[test]
    fn records_beyond_a_reader_that_is_stuck_are_not_missing() {
        let committed = [began(1, false), written(1, 4, 1), commit_sent(1), commit_done(1, true)];
        let problems = |end| {
            verdict(check, true, &ctx(), &[&committed[..], &[read(FINAL_READER, 0..end, &[], 90)]].concat())
        };
        assert_eq!([4, 5].map(problems), [0, 1]);
    }
}
