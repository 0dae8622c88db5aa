//! `acked-durable`: the final read finds every acknowledged record, within its topic's durability guarantee.
//!
//! A record may be missing if DeleteRecords, retention or a topic deletion removed it, or if an operator accepted its loss. It
//! may be missing if unsynced bytes were lost and its topic only guarantees to survive process crashes. It may also be missing if
//! a bit flip hit its batch and the broker reports the batch as corrupt. In a compacted topic, `compaction` checks the gaps.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::log::ReadBack;
use super::{CheckContext, Content, Event, Log, TopicPartition, Trim};

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    // Computed only if a record is not at its acknowledged offset.
    let offsets = LazyCell::new(|| offsets(log));
    let mut found = vec![];
    for event in log.events {
        let Event::Acked { tp, first, count, base, span, .. } = event else { continue };
        let facts = log.facts(&tp.topic);
        let lost_from = log.lost_from(ctx, tp, span.sent, Duration::MAX);
        if log.was_deleted(tp)
            || lost_from.is_some_and(|lost| base.is_none_or(|base| base + i64::from(*count) > lost))
        {
            continue;
        }

        let Some(read) = log.read_back.get(tp).filter(|read| read.is_whole) else {
            if !log.read_back_ended {
                continue;
            }
            let span = span.done.as_secs_f64();
            found.push(format!(
                "{tp}: acked {first} at {span:.3} s, but the final read could not read the partition"
            ));
            continue;
        };

        // Whether DeleteRecords or retention may have removed the record at an offset.
        let let_go = |offset: i64| match facts.trim {
            Trim::Never => false,
            Trim::Records => offset < log.trimmed_below(tp).min(read.start),
            Trim::Retention => offset < read.start,
        };
        // Corruption is tolerated only without replication. In a cluster, another replica has the records.
        let is_corrupt = |offset: i64| {
            !ctx.is_replicated && read.corrupt.contains(&offset) && ctx.flipped(tp, offset, Duration::MAX)
        };
        for i in 0..i64::from(*count) {
            let content = Content { counter: first.counter + i as u64, ..*first };
            let at = |offset: i64| read.records.get(&offset);
            let problem = match base.map(|base| base + i) {
                Some(offset) if at(offset) == Some(&content) => continue,
                Some(offset) if let_go(offset) => continue,
                Some(offset) if is_corrupt(offset) || is_in_gap(log, tp, read, offset) => continue,
                Some(offset) => format!(
                    "acked at offset {offset}, {}",
                    misplaced(read, offset, offsets.get(&(tp, content)))
                ),
                // The broker acknowledged a duplicate without its offset.
                None if log.is_compacted(&tp.topic) || offsets.contains_key(&(tp, content)) => continue,
                None if facts.trim != Trim::Never || read.corrupt.iter().any(|at| is_corrupt(*at)) => {
                    continue;
                }
                None => "acked as a duplicate, but missing from the log (unseen)".to_owned(),
            };
            found.push(format!("{tp}: {content}, acked at {:.3} s: {problem}", span.done.as_secs_f64()));
            break;
        }
    }
    found
}

fn is_in_gap(log: &Log<'_>, tp: &TopicPartition, read: &ReadBack, offset: i64) -> bool {
    log.is_compacted(&tp.topic)
        && (read.start..read.end).contains(&offset)
        && !read.records.contains_key(&offset)
}

/// Describes a record that is not at its acknowledged offset. `elsewhere` has the offsets at which it was found instead.
fn misplaced(read: &ReadBack, offset: i64, elsewhere: Option<&BTreeSet<i64>>) -> String {
    match (read.records.get(&offset), elsewhere) {
        (_, Some(other)) => format!("but found at {other:?} (inconsistent-offsets)"),
        (Some(other), None) => format!("but that offset contains {other} (lost-write)"),
        (None, None) => {
            let anomaly = if offset < read.end { "lost-write" } else { "unseen" };
            format!("but missing from the log {}..{} ({anomaly})", read.start, read.end)
        }
    }
}

/// The offsets at which the final read found each record.
fn offsets<'a>(log: &Log<'a>) -> BTreeMap<(&'a TopicPartition, Content), BTreeSet<i64>> {
    let mut offsets: BTreeMap<_, BTreeSet<i64>> = BTreeMap::new();
    for (tp, read) in &log.read_back {
        for (offset, content) in &read.records {
            offsets.entry((*tp, *content)).or_default().insert(*offset);
        }
    }
    offsets
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    /// The findings if a record of a synced topic is acknowledged at offset 10, and these events follow.
    fn after_ack(rest: &[Event], ctx: &CheckContext) -> usize {
        verdict_in(check, &[&[topic(true, Trim::Never), acked(0, 1, 10)], rest].concat(), ctx)
    }

    #[test]
    fn missing_and_misplaced_records_are_reported() {
        let two = |found, end| [topic(true, Trim::Never), acked(0, 2, 10), found, read_back(0, end)];
        assert_eq!(verdict(check, &two(final_read(10, &[0, 1]), 12)), 0);
        assert_eq!(verdict(check, &two(final_read(10, &[0]), 11)), 1);
        assert_eq!(after_ack(&[final_read(11, &[0]), read_back(0, 12)], &ctx()), 1);
        assert_eq!(after_ack(&[Event::ReadBackEnded], &ctx()), 1);
        // An incomplete final read proves nothing.
        assert_eq!(after_ack(&[final_read(0, &[])], &ctx()), 0);
    }

    #[test]
    fn a_declared_loss_explains_only_earlier_records_of_its_partition_from_its_offset() {
        let found = |(partition, first, at)| {
            let loss =
                crate::check::DeclaredLoss { topic: "t".into(), partition, first, span: secs(at)..=secs(at) };
            after_ack(&[read_back(0, 10)], &CheckContext { declared_losses: vec![loss], ..ctx() })
        };
        assert_eq!([(0, 10, 5), (0, 11, 5), (1, 10, 5), (0, 10, 0)].map(found), [0, 1, 1, 1]);
    }

    #[test]
    fn a_power_loss_explains_only_async_topics() {
        let lost = |sync, ctx| {
            verdict_in(check, &[topic(sync, Trim::Never), acked(0, 1, 10), read_back(0, 10)], &ctx)
        };
        assert_eq!([lost(true, power_loss(50)), lost(false, power_loss(50))], [1, 0]);
        assert_eq!([lost(false, ctx()), lost(false, power_loss(0))], [1, 1]);
    }

    #[test]
    fn records_may_be_deleted_up_to_the_requested_offset() {
        let found = |before| {
            let requested = Event::DeleteRecordsRequested { tp: tp(), before };
            verdict(check, &[topic(true, Trim::Records), acked(0, 1, 10), requested, read_back(11, 11)])
        };
        assert_eq!([11, 10].map(found), [0, 1]);
    }

    #[test]
    fn a_flip_explains_offsets_reported_as_corrupt() {
        let reported = |ctx| after_ack(&[corrupt(10), read_back(0, 11)], &ctx);
        let in_cluster = CheckContext { is_replicated: true, ..flipped(8..=10) };
        assert_eq!([ctx(), flipped(8..=10), in_cluster].map(reported), [1, 0, 1]);
        assert_eq!(after_ack(&[read_back(0, 11)], &flipped(8..=10)), 1);
    }

    #[test]
    fn a_flip_explains_only_its_batch() {
        let reported = |ctx| after_ack(&[corrupt(9), corrupt(10), read_back(0, 11)], &ctx);
        let mut several = flipped(8..=9);
        several.flips.extend(flipped(10..=10).flips);
        assert_eq!([flipped(8..=9), several].map(reported), [1, 0]);
    }

    #[test]
    fn a_flip_explains_no_other_topic_of_the_same_name() {
        let mut events = [topic(true, Trim::Never), acked(0, 1, 10), corrupt(10), read_back(0, 11)];
        for event in &mut events {
            if let Event::Acked { tp, .. } | Event::Corrupt { tp, .. } | Event::ReadBack { tp, .. } = event {
                tp.id = uuid::Uuid::from_u128(1);
            }
        }
        let mut ctx = flipped(10..=10);
        assert_eq!(verdict_in(check, &events, &ctx), 1);
        ctx.flips[0].topic_id = "AAAAAAAAAAAAAAAAAAAAAQ".to_owned();
        assert_eq!(verdict_in(check, &events, &ctx), 0);
    }

    #[test]
    fn a_deleted_topic_promises_nothing() {
        let deleted = Event::DeleteTopicRequested { topic: tp().topic, id: uuid::Uuid::nil() };
        assert_eq!(after_ack(&[deleted, Event::ReadBackEnded], &ctx()), 0);
    }
}
