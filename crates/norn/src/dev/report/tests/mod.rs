//! Drives the report with encoded frames and batches, against the log of one partition.

mod groups;
mod writes;

use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use kafka_protocol::protocol::Request;
use norn_protocol::batch::{build_batch, Batch, BatchOptions, Record};
use norn_protocol::client::{encode_request, topic_name};
use norn_protocol::{response, ApiKey, LeaderEpoch, Offset};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;
use uuid::Uuid;

use super::decode::{self, Exchange};
use super::findings::{Finding, Omission};
use super::ledger::{Ledger, Moment, Outcome};
use super::log::{Log, Logs, Topic};
use super::ranges::Ranges;
use super::{consumers, producers, Recorder, Report};
use crate::client::offsets::Offsets;

const TOPIC_ID: Uuid = Uuid::from_u128(7);
const NOTHING: [&str; 0] = [];

fn seeded() -> ProptestConfig {
    ProptestConfig { rng_seed: RngSeed::Fixed(1), ..norn_test_size::config(200) }
}

fn topic() -> Topic {
    Topic { name: "t".to_owned(), id: TOPIC_ID, partitions: vec![0] }
}

/// A batch with a record for each byte.
fn batch_with(values: &[u8], timestamp: i64, options: BatchOptions) -> Bytes {
    let record =
        |value: &u8| Record { timestamp, value: Some(Bytes::from(vec![*value])), ..Record::default() };
    build_batch(&values.iter().map(record).collect::<Vec<_>>(), options).unwrap()
}

fn batch(values: &[u8], timestamp: i64) -> Bytes {
    batch_with(values, timestamp, BatchOptions::default())
}

fn frame<R: Request>(version: i16, client: &str, request: &R) -> Bytes {
    encode_request(1, version, Some(client), request).unwrap().slice(4..)
}

/// A request of version 13, which names the topic by its id.
fn produce_request(batch: &Bytes, acks: i16) -> ProduceRequest {
    let partition = PartitionProduceData::default().with_records(Some(batch.clone()));
    let topic = TopicProduceData::default().with_topic_id(TOPIC_ID).with_partition_data(vec![partition]);
    ProduceRequest::default().with_acks(acks).with_topic_data(vec![topic])
}

#[derive(Default)]
struct Run {
    ledger: Ledger,
    log: Log,
    log_append_time: Option<i64>,
    /// The final offset of group `g`.
    committed: i64,
    moment: u64,
}

impl Run {
    fn exchange(&mut self, request: Bytes, response: Option<Bytes>) {
        self.moment += 2;
        let is_delivered = response.is_some();
        let sent_at = Moment(self.moment);
        let ended_at = Moment(self.moment + 1);
        decode::enter(Exchange { request, response, is_delivered, sent_at, ended_at }, &mut self.ledger);
    }

    fn call<R: Request>(&mut self, version: i16, client: &str, request: &R, response: Option<R::Response>) {
        let api = ApiKey::try_from(R::KEY).unwrap();
        let response = response.map(|body| response::encode(1, api, version, &body).unwrap().slice(4..));
        self.exchange(frame(version, client, request), response);
    }

    fn send(&mut self, batch: &Bytes, acks: i16, outcome: Outcome) {
        let result = PartitionProduceResponse::default();
        let result = match outcome {
            Outcome::Acknowledged { base_offset } => Some(result.with_base_offset(base_offset)),
            Outcome::Rejected { code } => Some(result.with_error_code(code)),
            Outcome::Unanswered => None,
        };
        let response = result.map(|result| {
            let topic = TopicProduceResponse::default()
                .with_topic_id(TOPIC_ID)
                .with_partition_responses(vec![result]);
            ProduceResponse::default().with_responses(vec![topic])
        });
        self.call(13, "p", &produce_request(batch, acks), response);
    }

    /// Appends a batch to the log, and returns it as it is stored.
    fn store(&mut self, batch: &Bytes) -> Bytes {
        let batch = Batch::split_all(batch.clone()).unwrap().remove(0);
        let stored =
            Bytes::from(batch.patched(Offset(self.log.next), LeaderEpoch(0), self.log_append_time).concat());
        assert!(self.log.append(&stored, usize::MAX));
        stored
    }

    fn write(&mut self, batch: &Bytes) -> Bytes {
        self.send(batch, -1, Outcome::Acknowledged { base_offset: self.log.next });
        self.store(batch)
    }

    fn write_unanswered(&mut self, batch: &Bytes) {
        self.send(batch, -1, Outcome::Unanswered);
        self.store(batch);
    }

    fn report(mut self) -> Report {
        self.log.is_at_end = true;
        let logs = Logs::from([(0, self.log)]);
        let committed = Offsets::from([(("t".to_owned(), 0), self.committed)]);
        let mut report = Report::default();
        producers::check("t", &self.ledger.attempts(&topic()), &logs, &mut report);
        consumers::check(&self.ledger, "g", &committed, &topic(), &logs, &mut report);
        report
    }

    /// The kind and the number of records of each finding.
    fn findings(self) -> Vec<String> {
        let report = serde_json::to_value(self.report()).unwrap();
        let findings = report["findings"].as_array().unwrap();
        findings
            .iter()
            .map(|found| format!("{} {}", found["kind"].as_str().unwrap(), found["records"]))
            .collect()
    }
}

#[test]
fn a_name_is_escaped_in_the_text_and_unchanged_in_json() {
    let mut report = Report::default();
    report.add(Finding::open_transaction("a\nb"));
    assert!(report.to_string().starts_with("1 finding:\n  open-transaction: transactional id a\\nb\n"));
    assert_eq!(json!(report)["findings"][0]["transactionalId"], "a\nb");
}

#[test]
fn a_report_with_too_many_findings_says_so() {
    let mut report = Report::default();
    for id in 0..1001 {
        report.add(Finding::open_transaction(&id.to_string()));
    }
    assert!(!report.is_complete());
    assert!(report.to_string().contains("990 more"));
}

#[test]
fn a_full_ledger_records_nothing_more_and_says_so() {
    let mut run = Run::default();
    assert!(!run.ledger.admits(5_000_000));
    run.write(&batch(b"a", 1));
    assert!(run.ledger.attempts(&topic()).is_empty());
    assert!(run.ledger.omissions.contains(&Omission::Full));
    assert!(!run.ledger.knows_consumers);
}

#[test]
fn a_delayed_request_leaves_no_unfinished_transaction() {
    let mut ledger = Ledger::default();
    ledger.transaction_aborted("x", Moment(2));
    ledger.transaction_continued("x", Moment(1));
    assert!(ledger.unfinished_transactions().is_empty());
    ledger.transaction_continued("x", Moment(3));
    assert!(ledger.unfinished_transactions().contains("x"));
}

#[test]
fn the_recorder_keeps_unanswered_requests_and_notes_an_overflow() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let ledger = runtime.block_on(async {
        let recorder = Recorder::new();
        drop(recorder.request(&frame(13, "p", &produce_request(&batch(b"a", 1), 0))));

        // The recorder's task cannot run before this one awaits.
        let large = Bytes::from(vec![0; 1 << 20]);
        for _ in 0..200 {
            drop(recorder.request(&large));
        }
        recorder.finish().await.unwrap()
    });
    assert_eq!(ledger.attempts(&topic())[0].outcome, Outcome::Unanswered);
    assert!(ledger.omissions.contains(&Omission::TooFast));
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn ranges_behave_like_a_set(steps in vec((0..40i64, 0..8i64, 0..100i64), 0..30)) {
        let mut ranges = Ranges::default();
        let mut model = BTreeSet::new();
        for (start, len, end) in steps {
            let overlap: BTreeSet<i64> = ranges.insert(start..start + len).into_iter().flatten().collect();
            let known: BTreeSet<i64> = (start..start + len).filter(|offset| !model.insert(*offset)).collect();
            prop_assert_eq!(overlap, known);
            ranges.truncate(end);
            model.retain(|offset| *offset < end);
            prop_assert!(ranges.iter().flatten().eq(model.iter().copied()));
            prop_assert!((0..50).all(|offset| ranges.contains(offset) == model.contains(&offset)));
        }
    }

    #[test]
    fn a_malformed_request_causes_no_finding(key in 0..48u8, version in 0..14u8, body in vec(any::<u8>(), 0..60)) {
        let mut run = Run::default();
        let valid = frame(13, "p", &produce_request(&batch(b"a", 1), 1));
        run.exchange(valid.slice(..body.len()), None);
        run.exchange(Bytes::from([vec![0, key, 0, version, 0, 0, 0, 1, 0, 0], body].concat()), None);
        prop_assert!(run.ledger.attempts(&topic()).is_empty());
    }
}
