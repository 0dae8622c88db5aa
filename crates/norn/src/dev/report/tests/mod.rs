//! Drives the report with encoded frames and batches, against the log of one partition.

mod deletions;
mod groups;
mod order;
mod transactions;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use kafka_protocol::protocol::Request;
use norn_protocol::batch::{Batch, BatchOptions, Record, build_batch};
use norn_protocol::client::{encode_request, topic_name};
use norn_protocol::{ApiKey, LeaderEpoch, Offset, response};
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};
use uuid::Uuid;

use super::check::{self, Check};
use super::coverage::Omission;
use super::decode::{self, Exchange, Source};
use super::evidence::{Incident, Incidents};
use super::log::{Log, Logs, Reading, Topic};
use super::moment::{Moment, Window};
use super::ranges::Ranges;
use super::recording::Recording;
use super::traffic::Outcome;
use super::{Recorder, Report};
use crate::client::offsets::Offsets;
use crate::dev::faults::{Api, Kind};

const TOPIC_ID: Uuid = Uuid::from_u128(7);
const NOTHING: [&str; 0] = [];
const WHOLE_RUN: Window = Window { since: Moment(0), until: Moment::END };

fn topic() -> Topic {
    Topic { name: "t".to_owned(), id: TOPIC_ID, partitions: vec![0], is_unreplicated: false }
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

/// The response that a producer gets.
#[derive(Clone, Copy)]
enum Told {
    Offset(i64),
    Error(i16),
    Nothing,
}

#[derive(Default)]
struct Run {
    recording: Recording,
    log: Log,
    log_append_time: Option<i64>,
    /// The final offset of group `g`.
    committed: i64,
    moment: u64,
    source: Source,
    incidents: Incidents,
    checkpoint: Moment,
    is_unreplicated: bool,
}

impl Run {
    fn exchange(&mut self, request: Bytes, response: Option<Bytes>) {
        self.moment += 2;
        let is_delivered = response.is_some();
        let sent_at = Moment(self.moment);
        let ended_at = Moment(self.moment + 1);
        decode::enter(
            Exchange { request, response, is_delivered, source: self.source, sent_at, ended_at },
            &mut self.recording,
        );
    }

    fn call<R: Request>(&mut self, version: i16, client: &str, request: &R, response: Option<R::Response>) {
        let api = ApiKey::try_from(R::KEY).unwrap();
        let response = response.map(|body| response::encode(1, api, version, &body).unwrap().slice(4..));
        self.exchange(frame(version, client, request), response);
    }

    fn send(&mut self, batch: &Bytes, acks: i16, told: Told) {
        let result = PartitionProduceResponse::default();
        let result = match told {
            Told::Offset(base_offset) => Some(result.with_base_offset(base_offset)),
            Told::Error(code) => Some(result.with_error_code(code)),
            Told::Nothing => None,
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
        self.send(batch, -1, Told::Offset(self.log.next));
        self.store(batch)
    }

    fn write_unanswered(&mut self, batch: &Bytes) {
        self.send(batch, -1, Told::Nothing);
        self.store(batch);
    }

    /// Injects a fault into node 0 at the next Produce request of client `p`.
    fn inject(&mut self, kind: Kind) {
        let period = Window { since: Moment(self.moment + 2), until: Moment(self.moment + 3) };
        let id = self.incidents.0.len() + 1;
        let client = "p".to_owned();
        let group = Some("g".to_owned());
        self.incidents.0.push(Incident {
            id,
            kind,
            request: Some(Api::Produce),
            node: Some(0),
            client,
            group,
            period,
        });
    }

    fn set_checkpoint(&mut self) {
        self.checkpoint = Moment(self.moment + 2);
    }

    /// Takes the log, and leaves an empty one.
    fn read(&mut self) -> Reading {
        self.log.is_at_end = true;
        let offsets = Offsets::from([(("t".to_owned(), 0), self.committed)]);
        Reading {
            until: Moment(self.moment + 1),
            logs: Logs::from([(0, std::mem::take(&mut self.log))]),
            committed: BTreeMap::from([("g".to_owned(), offsets.clone()), ("h".to_owned(), offsets)]),
            ..Reading::default()
        }
    }

    fn report(mut self) -> Report {
        let reading = self.read();
        self.report_on(&reading)
    }

    fn report_on(&self, reading: &Reading) -> Report {
        let topic = Topic { is_unreplicated: self.is_unreplicated, ..topic() };
        let mut report = Report::default();
        let check = Check {
            recording: &self.recording,
            incidents: &self.incidents,
            topic: &topic,
            history: self.recording.history(&topic),
            reading,
            window: Window { since: self.checkpoint, until: reading.until },
        };
        check.run(&mut report);
        report
    }

    fn findings(self) -> Vec<String> {
        summary(&self.report())
    }
}

/// The number of records of each kind of finding, and then of each kind of doubt, with a question mark.
fn summary(report: &Report) -> Vec<String> {
    let report = json!(report);
    let mut lines = Vec::new();
    for (list, mark) in [("findings", ""), ("doubts", "?")] {
        for alike in report[list].as_array().unwrap().chunk_by(|a, b| a["kind"] == b["kind"]) {
            let records: u64 = alike.iter().map(|found| found["records"].as_u64().unwrap()).sum();
            lines.push(format!("{}{mark} {records}", alike[0]["kind"].as_str().unwrap()));
        }
    }
    lines
}

fn first_finding(run: Run) -> Value {
    json!(run.report())["findings"][0].clone()
}

#[test]
fn the_last_line_counts_records_without_retries_and_names_faults_that_could_not_act() {
    let mut run = Run { is_unreplicated: true, ..Run::default() };
    run.inject(Kind::KillLeader);
    run.send(&batch(b"ab", 1), -1, Told::Nothing);
    run.write(&batch(b"ab", 1));
    let report = run.report();
    assert!(report.is_covered());
    assert_eq!(
        report.to_string(),
        "No findings.\nChecked 2 records in 1 topic, 0 groups and 0 transactions. \
         Faults that could not act: kill-leader (topic t has one replica and cannot fail over).\n"
    );
}

#[test]
fn an_empty_or_incomplete_report_is_not_covered() {
    assert!(!Report::default().is_covered());
    let mut run = Run::default();
    run.write(&batch(b"a", 1));
    let mut report = run.report();
    report.omit(Omission::TooFast);
    assert!(!report.is_covered());
}

#[test]
fn a_name_is_escaped_in_the_text_and_unchanged_in_json() {
    let mut report = Report::default();
    report.add_open_transaction("a\nb", None);
    assert!(report.to_string().starts_with("1 finding:\n  open-transaction: transactional id a\\nb\n"));
    assert_eq!(json!(report)["findings"][0]["transactionalId"], "a\nb");
}

#[test]
fn a_report_with_too_many_findings_says_so() {
    let mut report = Report::default();
    for id in 0..1001 {
        report.add_open_transaction(&id.to_string(), None);
    }
    assert!(!report.is_complete());
    assert!(report.to_string().contains("990 more"));
}

#[test]
fn a_full_recording_records_nothing_more_and_says_so() {
    let mut run = Run::default();
    assert!(!run.recording.admits(5_000_000));
    run.write(&batch(b"a", 1));
    assert!(run.recording.history(&topic()).attempts(Moment::END).is_empty());
    assert!(run.recording.omissions_since(Moment(0)).contains(&Omission::Full));
    assert!(run.recording.has_gaps);
}

#[test]
fn the_recorder_keeps_unanswered_requests_and_notes_an_overflow() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let recording = runtime.block_on(async {
        let recorder = Recorder::new();
        drop(recorder.request(&frame(13, "p", &produce_request(&batch(b"a", 1), 0)), Source::default()));

        // The recorder's task cannot run before this one awaits.
        let large = Bytes::from(vec![0; 1 << 20]);
        for _ in 0..200 {
            drop(recorder.request(&large, Source::default()));
        }
        recorder.visit(std::mem::take).await.unwrap()
    });
    assert_eq!(recording.history(&topic()).attempts(Moment::END)[0].outcome, Outcome::Unanswered);
    assert!(recording.omissions_since(Moment(0)).contains(&Omission::TooFast));
}

proptest! {
    #![proptest_config(norn_test_size::config(200))]

    #[test]
    fn ranges_behave_like_a_set(steps in vec((0..40i64, 0..8i64), 0..30)) {
        let mut ranges = Ranges::default();
        let mut model = BTreeSet::new();
        for (start, len) in steps {
            let overlaps = ranges.overlaps(&(start..start + len));
            let overlap: BTreeSet<i64> = ranges.insert(start..start + len).into_iter().flatten().collect();
            let known: BTreeSet<i64> = (start..start + len).filter(|offset| !model.insert(*offset)).collect();
            prop_assert_eq!(overlaps, !known.is_empty());
            prop_assert_eq!(overlap, known);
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
        prop_assert!(run.recording.history(&topic()).attempts(Moment::END).is_empty());
    }
}
