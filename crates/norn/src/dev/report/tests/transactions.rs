//! The findings about transactions. All are those of transactional id `x`, with producer id 1.

use kafka_protocol::messages::{EndTxnRequest, EndTxnResponse, TransactionalId};
use norn_protocol::batch::EndMarker;
use norn_protocol::{ProducerEpoch, ProducerId};

use super::writes::idempotent;
use super::*;
use crate::client::str_bytes;

const TOO_LARGE: i16 = 10;
const FENCED: i16 = 90;

/// Sends an EndTxn, which gets this error code or no response.
pub(super) fn end(run: &mut Run, is_commit: bool, code: Option<i16>) {
    let request = EndTxnRequest::default()
        .with_transactional_id(TransactionalId(str_bytes("x")))
        .with_producer_id(kafka_protocol::messages::ProducerId(1))
        .with_committed(is_commit);
    run.call(3, "p", &request, code.map(|code| EndTxnResponse::default().with_error_code(code)));
}

fn mark(run: &mut Run, is_commit: bool) {
    let marker = EndMarker {
        producer_id: ProducerId(1),
        producer_epoch: ProducerEpoch(0),
        is_commit,
        coordinator_epoch: LeaderEpoch(0),
    };
    run.store(&marker.batch(1).bytes);
}

/// A batch that continues the transaction, which the requests of these tests do not name.
fn next_batch(run: &mut Run, values: &[u8]) -> Bytes {
    run.recording.transactions.continued("x", Moment(run.moment + 1));
    batch_with(values, 1, idempotent(true))
}

#[test]
fn a_rejected_record_is_a_finding_only_if_its_transaction_commits() {
    let cases = [
        (true, Some(0), vec!["partial-transaction 1"]),
        (true, None, vec!["partial-transaction? 1"]),
        (true, Some(FENCED), vec![]),
        (false, Some(0), vec![]),
    ];
    for (is_commit, code, expected) in cases {
        let mut run = Run::default();
        let debit = next_batch(&mut run, b"d");
        run.write(&debit);
        let credit = next_batch(&mut run, b"c");
        run.send(&credit, -1, Told::Error(TOO_LARGE));
        end(&mut run, is_commit, code);
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn a_retry_completes_a_transaction_before_its_marker_is_written() {
    let mut run = Run::default();
    let records = next_batch(&mut run, b"ab");
    run.send(&records, -1, Told::Error(6));
    run.write(&records);
    end(&mut run, true, Some(0));
    assert_eq!(run.findings(), NOTHING);
}

#[test]
fn a_failure_belongs_to_the_aborted_transaction_and_not_to_the_next() {
    let mut run = Run::default();
    let failed = next_batch(&mut run, b"a");
    run.send(&failed, -1, Told::Error(TOO_LARGE));
    end(&mut run, false, Some(0));

    // A straggler of the aborted transaction arrives before the next one begins.
    run.send(&failed, -1, Told::Error(48));
    run.recording.transactions.partitions_added("x", Moment(run.moment + 1));
    let next = next_batch(&mut run, b"b");
    run.write(&next);
    end(&mut run, true, Some(0));
    assert_eq!(run.recording.transactions.ended_count(WHOLE_RUN), 2);
    assert_eq!(run.findings(), NOTHING);
}

#[test]
fn a_repeated_transaction_duplicates_only_if_the_first_committed_unconfirmed() {
    let cases = [
        (false, vec![Some(0)], vec![]),
        (true, vec![None], vec!["duplicated 2"]),
        (true, vec![None, Some(0)], vec![]),
    ];
    for (is_commit, codes, expected) in cases {
        let mut run = Run::default();
        let first = next_batch(&mut run, b"ab");
        run.write(&first);
        for code in codes {
            end(&mut run, is_commit, code);
        }
        mark(&mut run, is_commit);

        let second = next_batch(&mut run, b"ab");
        run.write(&second);
        end(&mut run, true, Some(0));
        mark(&mut run, true);
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn a_repetition_across_a_crash_is_a_doubt() {
    for (kind, expected) in [(Kind::LoseResponse, "duplicated 1"), (Kind::CrashAfterRequest, "duplicated? 1")]
    {
        let mut run = Run::default();
        let first = next_batch(&mut run, b"a");
        run.write(&first);
        run.inject(kind);
        end(&mut run, true, None);
        mark(&mut run, true);

        let second = next_batch(&mut run, b"a");
        run.write(&second);
        end(&mut run, true, Some(0));
        mark(&mut run, true);

        // A later crash explains nothing.
        run.inject(Kind::Crash);
        assert_eq!(run.findings(), [expected]);
    }
}

#[test]
fn an_open_transaction_is_a_doubt_only_if_a_crash_follows_its_last_request() {
    let cases =
        [(Kind::Crash, 1, "doubts"), (Kind::Crash, 300_000, "findings"), (Kind::KillNode, 1, "findings")];
    for (kind, used_at, list) in cases {
        let mut run = Run::default();
        run.inject(kind);
        let crash = run.incidents.crash_in(Window { since: Moment(used_at), until: Moment::END });
        let mut report = Report::default();
        report.add_open_transaction("x", crash);
        assert_eq!(json!(report)[list][0]["kind"], "open-transaction");
    }
}

#[test]
fn only_the_work_that_a_running_application_may_finish_becomes_a_doubt() {
    let mut run = Run::default();
    run.send(&batch(b"a", 1), -1, Told::Error(TOO_LARGE));
    run.send(&batch(b"bc", 1), -1, Told::Error(6));
    let mut report = run.report();
    assert_eq!(summary(&report), ["unwritten 3"]);
    report.doubt_pending_work();
    assert_eq!(summary(&report), ["unwritten 1", "unwritten? 2"]);

    let mut report = Report::default();
    report.add_open_transaction("x", None);
    report.doubt_pending_work();
    assert!(!report.has_findings());
    assert_eq!(json!(report)["doubts"][0]["kind"], "open-transaction");
}

#[test]
fn a_delayed_request_leaves_no_unfinished_transaction() {
    let mut transactions = Recording::default().transactions;
    transactions.closed("x", Moment(2));
    transactions.continued("x", Moment(1));
    assert!(transactions.unfinished(WHOLE_RUN).is_empty());
    transactions.continued("x", Moment(3));
    assert!(transactions.unfinished(WHOLE_RUN).contains_key("x"));
    assert!(transactions.unfinished(Window { since: Moment(4), until: Moment::END }).is_empty());
}
