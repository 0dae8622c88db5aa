//! `log-start`: the log start offset never decreases, even across a restart. Once a client has seen it, or DeleteRecords has
//! advanced it, no later request returns a lower one or a record below it. In a cluster, only a DeleteRecords response sets such
//! a bound, since a new leader may not know of other advances yet.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CheckContext, Event, Log, Span, TopicPartition};

/// An observation about the log start offset.
struct Observation {
    span: Span,
    /// The broker knew of all advances of the log start offset up to this time.
    informed: Duration,
    offset: i64,
    what: &'static str,
}

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let mut starts: BTreeMap<&TopicPartition, Vec<(Span, i64)>> = BTreeMap::new();
    let mut observations: BTreeMap<_, Vec<Observation>> = BTreeMap::new();
    for event in log.events {
        let (tp, span, offset, what) = match event {
            Event::Start { tp, start, deleted, span } => {
                if *deleted || ctx.single_broker {
                    starts.entry(tp).or_default().push((*span, *start));
                }
                (tp, span, *start, "the log start")
            }
            Event::Bounds { tp, start: Some(start), span, .. } => {
                if ctx.single_broker {
                    starts.entry(tp).or_default().push((*span, *start));
                }
                (tp, span, *start, "the log start")
            }
            Event::Read { tp, records, span, .. } => {
                let Some(first) = records.first() else { continue };
                (tp, span, first.offset, "a record at")
            }
            _ => continue,
        };
        // Only deletions count in a cluster, so most partitions have nothing to compare with.
        if starts.contains_key(tp) {
            let informed = ctx.deletions_known_by(*span);
            let lost_until = lost_until(ctx, tp, span.done);
            observations.entry((tp, lost_until)).or_default().push(Observation {
                span: *span,
                informed,
                offset,
                what,
            });
        }
    }

    let mut found = vec![];
    for ((tp, lost_until), observations) in observations {
        // An unclean leader may not have heard of an earlier deletion.
        let binding = starts[tp].iter().filter(|(span, _)| lost_until.is_none_or(|until| until < span.sent));
        let binding = binding.map(|(span, start)| (span.done, *start)).collect();
        found.extend(decreases(tp, binding, observations));
    }
    found
}

/// Returns when the last of the partition's expected losses ends, among those that began by `by`.
fn lost_until(ctx: &CheckContext, tp: &TopicPartition, by: Duration) -> Option<Duration> {
    let own =
        ctx.declared_losses.iter().filter(|loss| *loss.topic == *tp.topic && loss.partition == tp.partition);
    own.filter(|loss| *loss.span.start() <= by).map(|loss| *loss.span.end()).max()
}

/// Reports each observation below a log start offset that was known before its request.
fn decreases(
    tp: &TopicPartition,
    mut starts: Vec<(Duration, i64)>,
    mut observations: Vec<Observation>,
) -> Vec<String> {
    starts.sort_unstable();
    observations.sort_by_key(|observation| observation.informed);
    let mut starts = starts.into_iter().peekable();
    let mut most: Option<(Duration, i64)> = None;
    let mut found = vec![];
    for Observation { span, informed, offset, what } in observations {
        while let Some((done, start)) = starts.next_if(|(done, _)| *done <= informed) {
            if most.is_none_or(|(_, before)| start > before) {
                most = Some((done, start));
            }
        }
        if let Some((done, start)) = most.filter(|(_, start)| offset < *start) {
            let sent = span.sent.as_secs_f64();
            let done = done.as_secs_f64();
            found.push(format!(
                "{tp}: a request at {sent:.3} s returned {what} {offset}, but the log start {start} was known at {done:.3} s"
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    fn start(start: i64, sent: u64, done: u64) -> Event {
        Event::Start { tp: tp(), start, deleted: false, span: span(sent, done) }
    }

    fn with_a_fetch(start: i64, sent: u64, done: u64) -> Event {
        Event::Bounds { client: 1, tp: tp(), start: Some(start), hw: 100, span: span(sent, done) }
    }

    fn read_from(offset: i64, sent: u64, done: u64) -> Event {
        read_of(2, offset, 100, vec![seen(offset, 0)], span(sent, done))
    }

    #[test]
    fn a_falling_log_start_is_reported() {
        assert_eq!(verdict(check, &[start(3, 1, 2), start(3, 3, 4), with_a_fetch(9, 5, 6)]), 0);
        assert_eq!(verdict(check, &[start(3, 1, 2), start(2, 3, 4)]), 1);
        assert_eq!(verdict(check, &[with_a_fetch(3, 1, 2), with_a_fetch(2, 3, 4)]), 1);
    }

    #[test]
    fn a_record_below_the_log_start_is_reported() {
        assert_eq!(verdict(check, &[start(3, 1, 2), read_from(3, 3, 4)]), 0);
        assert_eq!(verdict(check, &[start(3, 1, 2), read_from(2, 3, 4)]), 1);
    }

    #[test]
    fn overlapping_requests_prove_nothing() {
        assert_eq!(verdict(check, &[start(3, 1, 4), start(2, 3, 5), read_from(0, 2, 6)]), 0);
    }

    #[test]
    fn in_a_cluster_only_deleted_records_stay_deleted() {
        let found = |deleted| {
            let first = Event::Start { tp: tp(), start: 3, deleted, span: span(1, 2) };
            check(&Log::new(&[first, start(2, 80, 81)]), &CheckContext::default()).len()
        };
        assert_eq!((found(false), found(true)), (0, 1));
    }

    #[test]
    fn only_a_fault_since_the_deletion_explains_a_former_leader() {
        let found = |faults: &[(u64, u64)]| {
            let deleted = Event::Start { tp: tp(), start: 3, deleted: true, span: span(10, 11) };
            verdict_in(check, &[deleted, start(2, 20, 21)], &with_faults(faults, CheckContext::default()))
        };
        assert_eq!([found(&[]), found(&[(9, 15)]), found(&[(14, 22)])], [1, 1, 1]);
        assert_eq!([found(&[(9, 22)]), found(&[(9, 15), (14, 22)])], [0, 0]);
    }

    #[test]
    fn only_a_declared_loss_of_the_partition_in_between_explains_a_fall() {
        let found = |partition, at| {
            let loss = crate::check::DeclaredLoss {
                topic: "t".into(),
                partition,
                first: 0,
                span: secs(at)..=secs(at),
            };
            let context = CheckContext { declared_losses: vec![loss], ..ctx() };
            verdict_in(check, &[start(3, 10, 12), start(2, 20, 22)], &context)
        };
        assert_eq!([found(0, 11), found(0, 15), found(0, 21)], [0; 3]);
        assert_eq!([found(0, 9), found(0, 23), found(1, 15)], [1; 3]);
    }

    #[test]
    fn a_recreated_topic_has_its_own_log_start() {
        let successor = TopicPartition { id: uuid::Uuid::from_u128(1), ..tp() };
        let other = Event::Start { tp: successor, start: 0, deleted: false, span: span(5, 6) };
        assert_eq!(verdict(check, &[start(3, 1, 2), other]), 0);
    }
}
