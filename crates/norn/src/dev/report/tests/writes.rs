//! The findings about producers.

use kafka_protocol::messages::DeleteTopicsRequest;
use norn_protocol::compression::Compression;
use norn_protocol::{ProducerEpoch, ProducerId, Sequence};

use super::*;

pub(super) fn idempotent(transactional: bool) -> BatchOptions {
    BatchOptions {
        producer_id: ProducerId(1),
        producer_epoch: ProducerEpoch(0),
        base_sequence: Sequence(0),
        transactional,
        ..BatchOptions::default()
    }
}

#[test]
fn a_retry_is_found_in_another_batch_with_compression_and_log_append_time() {
    let mut run = Run { log_append_time: Some(99), ..Run::default() };
    run.write_unanswered(&batch(b"a", 1));
    run.write(&batch_with(
        b"ab",
        1,
        BatchOptions { compression: Compression::Gzip, ..BatchOptions::default() },
    ));
    assert!(run.report().to_string().contains("  duplicated: 1 record of t-0 (offset 1), client p\n"));
}

#[test]
fn a_retry_with_new_timestamps_needs_two_different_records() {
    for (values, expected) in [("a", vec![]), ("aa", vec![]), ("ab", vec!["duplicated 2"])] {
        let mut run = Run::default();
        run.write_unanswered(&batch(values.as_bytes(), 1));
        run.write(&batch(values.as_bytes(), 2));
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn records_that_are_also_repeated_without_a_failure_are_no_duplicates() {
    let mut run = Run::default();
    let same = batch(b"ab", 1);
    run.write(&same);
    run.write_unanswered(&same);
    run.write(&same);
    assert_eq!(run.findings(), NOTHING);
}

#[test]
fn equal_records_without_acks_count_separately() {
    let mut run = Run::default();
    let same = batch(b"a", 1);
    for _ in 0..5 {
        run.send(&same, 0, Outcome::Unanswered);
    }
    run.store(&batch(b"aa", 1));
    assert_eq!(run.findings(), ["unwritten 3"]);
}

#[test]
fn an_offset_that_is_acknowledged_twice_is_a_loss_only_without_idempotence() {
    for (options, expected) in [(BatchOptions::default(), vec!["lost 1"]), (idempotent(false), vec![])] {
        let mut run = Run::default();
        let same = batch_with(b"a", 1, options);
        run.send(&same, -1, Outcome::Acknowledged { base_offset: 0 });
        run.write(&same);
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn a_failed_write_is_a_finding_only_outside_a_transaction() {
    for (is_transactional, expected) in [(false, vec!["unwritten 1"]), (true, vec![])] {
        let mut run = Run::default();
        run.send(&batch_with(b"a", 1, idempotent(is_transactional)), -1, Outcome::Rejected { code: 19 });
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn removed_records_make_the_report_incomplete_and_are_no_finding() {
    let mut run = Run::default();
    run.write(&batch(b"a", 1));
    run.write_unanswered(&batch(b"b", 1));
    run.log.records.clear();
    let report = run.report();
    assert!(!report.has_findings());
    assert!(!report.is_complete());
}

#[test]
fn a_topic_that_is_deleted_after_its_use_is_not_checked() {
    let mut run = Run::default();
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![topic_name("t")]);
    run.call(4, "admin", &delete, None);
    run.write(&batch(b"a", 1));
    assert!(run.ledger.is_checked(&topic()));
    run.call(4, "admin", &delete, None);
    assert!(!run.ledger.is_checked(&topic()));
}

#[test]
fn a_used_topic_must_be_listed_unless_it_was_deleted() {
    let mut run = Run::default();
    run.write(&batch(b"a", 1));
    assert!(!run.ledger.has_unlisted_topic(&[topic()]));
    assert!(run.ledger.has_unlisted_topic(&[]));
    run.ledger.topic_deleted(Some("t"));
    assert!(!run.ledger.has_unlisted_topic(&[]));
}

proptest! {
    #![proptest_config(seeded())]

    /// Each step sends the head of a producer's queue in a new batch, which may be stored and may be acknowledged.
    #[test]
    fn the_findings_count_exactly_the_harm_to_distinct_records(steps in vec((1..5u8, any::<bool>(), any::<bool>()), 0..20)) {
        let mut run = Run::default();
        let mut head = 0;
        let mut sent = BTreeSet::new();
        let mut stored = Vec::new();
        let mut lost = 0;
        for (len, is_stored, is_acknowledged) in steps {
            let values: Vec<u8> = (head..head + len).collect();
            let mut outcome = Outcome::Unanswered;
            if is_acknowledged {
                outcome = Outcome::Acknowledged { base_offset: run.log.next };
                head += len;
            }
            run.send(&batch(&values, 1), 1, outcome);
            if is_stored {
                run.store(&batch(&values, 1));
                stored.extend_from_slice(&values);
            } else if is_acknowledged {
                lost += values.len();
            }
            sent.extend(values);
        }

        let distinct: BTreeSet<u8> = stored.iter().copied().collect();
        let unwritten = sent.difference(&distinct).filter(|value| **value >= head).count();
        let mut expected = Vec::new();
        for (kind, count) in [("duplicated", stored.len() - distinct.len()), ("lost", lost), ("unwritten", unwritten)] {
            if count > 0 {
                expected.push(format!("{kind} {count}"));
            }
        }
        prop_assert_eq!(run.findings(), expected);
    }

    #[test]
    fn equal_records_that_are_each_written_once_cause_no_finding(steps in vec((vec(0..3u8, 1..4), 0..2i64, 0..3u8), 0..12)) {
        let mut run = Run::default();
        for (values, timestamp, rejections) in steps {
            let records = batch(&values, timestamp);
            for _ in 0..rejections {
                run.send(&records, -1, Outcome::Rejected { code: 6 });
            }
            run.write(&records);
        }
        prop_assert_eq!(run.findings(), NOTHING);
    }
}
