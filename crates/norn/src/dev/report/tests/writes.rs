//! The findings about producers.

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
fn a_retry_with_new_timestamps_is_a_finding_unless_its_content_repeats() {
    for (values, expected) in
        [("a", vec!["duplicated 1"]), ("aa", vec!["duplicated? 2"]), ("ab", vec!["duplicated 2"])]
    {
        let mut run = Run::default();
        run.write_unanswered(&batch(values.as_bytes(), 1));
        run.write(&batch(values.as_bytes(), 2));
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn records_that_are_also_repeated_without_a_failure_are_only_a_doubt() {
    let mut run = Run::default();
    let same = batch(b"ab", 1);
    run.write(&same);
    run.write_unanswered(&same);
    run.write(&same);
    assert_eq!(run.findings(), ["duplicated? 2"]);
}

#[test]
fn equal_records_without_acks_count_separately() {
    let mut run = Run::default();
    let same = batch(b"a", 1);
    for _ in 0..5 {
        run.send(&same, 0, Told::Nothing);
    }
    run.store(&batch(b"aa", 1));
    assert_eq!(run.findings(), ["unwritten 3"]);
}

#[test]
fn an_offset_that_is_acknowledged_twice_is_a_loss_only_without_idempotence() {
    for (options, expected) in [(BatchOptions::default(), vec!["lost 1"]), (idempotent(false), vec![])] {
        let mut run = Run::default();
        let same = batch_with(b"a", 1, options);
        run.send(&same, -1, Told::Offset(0));
        run.write(&same);
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn a_failed_write_is_a_finding_only_outside_a_transaction() {
    for (is_transactional, expected) in [(false, vec!["unwritten 1"]), (true, vec![])] {
        let mut run = Run::default();
        run.send(&batch_with(b"a", 1, idempotent(is_transactional)), -1, Told::Error(19));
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
fn acknowledged_records_that_are_repeated_only_after_a_failure_are_a_doubt() {
    for (has_failure, expected) in [(true, vec!["duplicated? 1"]), (false, vec![])] {
        let mut run = Run::default();
        run.write(&batch(b"a", 1));
        if has_failure {
            run.send(&batch(b"b", 1), -1, Told::Error(6));
        }
        run.write(&batch(b"ba", 2));
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn an_idempotent_producer_duplicates_only_with_a_new_sequence() {
    for (is_resent, expected) in [(false, vec![]), (true, vec!["duplicated 1"])] {
        let mut run = Run::default();
        let first = batch_with(b"a", 1, idempotent(false));
        run.write_unanswered(&first);
        if is_resent {
            run.write(&batch_with(b"a", 2, BatchOptions { base_sequence: Sequence(1), ..idempotent(false) }));
        } else {
            run.send(&first, -1, Told::Offset(0));
        }
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn an_idempotent_producer_may_retry_one_content_for_two_partitions_in_any_order() {
    let records = batch_with(b"a", 1, idempotent(false));
    let request_for = |indexes: &[i32]| {
        let mut request = produce_request(&records, -1);
        let partition = request.topic_data[0].partition_data.remove(0);
        request.topic_data[0].partition_data =
            indexes.iter().map(|index| partition.clone().with_index(*index)).collect();
        request
    };

    let mut run = Run::default();
    run.call(13, "p", &request_for(&[0, 1]), None);
    run.call(13, "p", &request_for(&[1]), None);
    run.send(&records, -1, Told::Offset(0));

    run.store(&records);
    let other_log = run.read().logs.remove(&0).unwrap();
    run.store(&records);
    let mut reading = run.read();
    reading.logs.insert(1, other_log);
    assert!(!run.report_on(&reading).has_findings());
}

#[test]
fn a_loss_is_blamed_on_acks_only_if_a_fault_replaced_the_leader() {
    for (kind, words) in
        [(Kind::KillLeader, "fault 1, kill-leader at 0.000 s on node 0"), (Kind::Throttle, "unknown")]
    {
        let mut run = Run::default();
        run.inject(kind);
        run.send(&batch(b"a", 1), 1, Told::Offset(0));
        let finding = first_finding(run);
        let cause = finding["cause"].as_str().unwrap();
        assert!(cause.contains(words), "{cause}");
        assert_eq!(cause.contains("acks=1"), kind == Kind::KillLeader);
        assert_eq!(finding["evidence"].is_null(), kind != Kind::KillLeader);
    }
}

#[test]
fn a_loss_is_blamed_on_a_reused_sequence_only_if_the_log_has_the_other_batch() {
    for is_stored in [true, false] {
        let mut run = Run::default();
        run.inject(Kind::KillLeader);
        let first = batch_with(b"ab", 1, idempotent(false));
        run.send(&first, -1, Told::Nothing);
        run.store(&if is_stored { first } else { batch(b"xy", 1) });
        run.inject(Kind::KillLeader);
        run.send(&batch_with(b"cd", 1, idempotent(false)), -1, Told::Offset(0));

        let finding = first_finding(run);
        assert_eq!(finding["kind"], "lost");
        assert_eq!(finding["records"], 2);
        assert_eq!(finding["evidence"]["fault"], "kill-leader");
        assert_eq!(finding["cause"].as_str().unwrap().contains("sequence number"), is_stored);
        assert_eq!(finding["cure"].as_str().unwrap().contains("replicas"), !is_stored);
    }
}

#[test]
fn a_fault_long_before_a_failure_is_no_evidence() {
    for (pause, expected) in [(0, json!("lose-response")), (5_000_000, Value::Null)] {
        let mut run = Run::default();
        run.inject(Kind::LoseResponse);
        run.moment += pause;
        run.write_unanswered(&batch(b"a", 1));
        run.write(&batch(b"a", 1));
        assert_eq!(first_finding(run)["evidence"]["fault"], expected);
    }
}

#[test]
fn a_crash_is_the_evidence_for_a_write_in_flight() {
    for (kind, name) in [(Kind::Crash, "crash"), (Kind::CrashAfterRequest, "crash-after-request")] {
        let mut run = Run::default();
        run.inject(kind);
        run.write_unanswered(&batch(b"a", 1));
        run.write(&batch(b"a", 2));
        assert_eq!(first_finding(run)["evidence"]["fault"], name);
    }
}

#[test]
fn a_record_that_is_missing_during_a_failover_is_a_doubt() {
    let mut run = Run::default();
    run.send(&batch(b"a", 1), -1, Told::Offset(0));
    let reading = Reading { is_unstable: true, ..run.read() };
    assert_eq!(summary(&run.report_on(&reading)), ["lost? 1"]);
}

#[test]
fn a_write_after_the_reading_is_not_lost() {
    let mut run = Run::default();
    let reading = run.read();
    run.write(&batch(b"a", 1));
    assert_eq!(summary(&run.report_on(&reading)), NOTHING);
}

#[test]
fn a_checkpoint_hides_earlier_findings_and_earlier_uses_of_a_content() {
    let mut run = Run::default();
    run.write(&batch(b"a", 1));
    run.send(&batch(b"b", 1), -1, Told::Error(19));
    run.send(&batch(b"c", 1), 1, Told::Offset(9));
    run.set_checkpoint();
    run.write_unanswered(&batch(b"a", 2));
    run.write(&batch(b"a", 3));
    let report = run.report();
    assert_eq!(summary(&report), ["duplicated 1"]);
    assert_eq!(report.coverage.records, 1);
}

proptest! {
    #![proptest_config(norn_test_size::config(200))]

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
            let mut told = Told::Nothing;
            if is_acknowledged {
                told = Told::Offset(run.log.next);
                head += len;
            }
            run.send(&batch(&values, 1), 1, told);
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
        let mut findings = run.findings();
        findings.retain(|line| !line.starts_with("reordered?"));
        prop_assert_eq!(findings, expected);
    }

    #[test]
    fn equal_records_that_are_each_written_once_cause_no_finding(steps in vec((vec(0..3u8, 1..4), 0..2i64, 0..3u8), 0..12)) {
        let mut run = Run::default();
        for (values, timestamp, rejections) in steps {
            let records = batch(&values, timestamp);
            for _ in 0..rejections {
                run.send(&records, -1, Told::Error(6));
            }
            run.write(&records);
        }
        prop_assert!(!run.report().has_findings());
    }
}
