//! Bytes of clients before Kafka 0.11: message sets with the three records of `golden.rs`, and the bodies of requests and
//! responses as kafka-python encodes them.

use bytes::Bytes;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{
    FetchRequest, ListOffsetsRequest, ListOffsetsResponse, OffsetCommitRequest, OffsetCommitResponse,
    ProduceResponse,
};
use norn_protocol::batch::message_set::{Format, Stop, down_convert, is_message_set, up_convert};
use norn_protocol::batch::{BatchOptions, Record, build_batch, decode_records};
use norn_protocol::client::topic_name;
use norn_protocol::compression::Compression;
use norn_protocol::fetch::{FetchResponse, FetchedPartition, FetchedTopic, Part};
use norn_protocol::produce::{TopicRef, first_partition};
use norn_protocol::request::RequestHead;
use norn_protocol::{ApiKey, ErrorCode, Offset, PartitionIndex, TopicId, response};

use crate::codec;
use crate::counting::peak_of;
use crate::golden::{bytes, records};

const KAFKA_PYTHON: &str = include_str!("golden/message-sets-kafka-python-3.0.12.txt");
const LIBRDKAFKA: &str = include_str!("golden/message-sets-librdkafka-2.16.0.txt");
const BODIES: &str = include_str!("golden/old-bodies-kafka-python-3.0.12.txt");
const NOW: i64 = 1_800_000_000_000;

/// The bytes of the line that begins with `name`.
fn line(golden: &str, name: &str) -> Bytes {
    bytes(golden.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).expect(name))
}

fn request(key: ApiKey, version: i16) -> RequestHead {
    let body = line(BODIES, &format!("request {key:?} {version}"));
    RequestHead::parse(codec::frame(key, version, &body).into()).unwrap()
}

fn assert_response(key: ApiKey, version: i16, encoded: &[u8]) {
    let body = line(BODIES, &format!("response {key:?} {version}"));
    let expected = [&(4 + body.len() as i32).to_be_bytes()[..], &1_i32.to_be_bytes(), &body].concat();
    assert_eq!(encoded, expected, "{key:?} {version}");
}

fn assert_converted(golden: &str, format: Format, codec: &str) {
    let set = line(golden, &format!("v{} {codec}", format as u8));
    assert!(is_message_set(&set, 2) && !is_message_set(&set, 3));
    let batch = up_convert(&set, NOW, 1 << 20, None).unwrap();
    assert_eq!(batch.header.compression().unwrap().name(), codec);
    let expected = records().into_iter().map(|record| {
        let timestamp = if format == Format::V0 { NOW } else { record.timestamp };
        Record { timestamp, headers: vec![], ..record }
    });
    assert_eq!(decode_records(&batch.bytes).unwrap(), expected.collect::<Vec<_>>(), "{format:?} {codec}");
}

#[test]
fn message_sets_of_real_clients_are_converted() {
    for codec in ["none", "gzip", "snappy", "lz4"] {
        for golden in [KAFKA_PYTHON, LIBRDKAFKA] {
            assert_converted(golden, Format::V0, codec);
            assert_converted(golden, Format::V1, codec);
        }
    }
}

#[test]
fn converted_batches_equal_the_message_sets_of_kafka_python() {
    for compression in Compression::ALL {
        let batch = build_batch(&records(), BatchOptions { compression, ..BatchOptions::default() }).unwrap();
        for (format, name) in [(Format::V0, "v0 none"), (Format::V1, "v1 none")] {
            assert_eq!(
                down_convert(&batch, format, Offset::ZERO, 1 << 20).messages,
                line(KAFKA_PYTHON, name)
            );
        }
    }
}

#[test]
fn a_message_that_does_not_fit_takes_no_memory() {
    let record = Record { value: Some(vec![0; 8 << 20].into()), ..Record::default() };
    let options = BatchOptions { compression: Compression::Snappy, ..BatchOptions::default() };
    let batch = build_batch(&[record], options).unwrap();
    let peak = peak_of(|| {
        let converted = down_convert(&batch, Format::V0, Offset::ZERO, 1000);
        assert!(matches!(converted.stop, Stop::Full { len, .. } if len == 26 + (8 << 20)));
    });
    assert!(peak < 512 << 10, "{peak}");
}

#[test]
fn produce_0_to_2() {
    for version in 0..=2 {
        let head = request(ApiKey::Produce, version);
        let produce = head.decode_produce().unwrap();
        assert_eq!((produce.transactional_id, produce.acks, produce.timeout_ms), (None, -1, 1500));
        assert_eq!(produce.topics[0].partitions[0].records.as_deref(), Some(&b"set"[..]));
        let first = first_partition(&codec::frame(ApiKey::Produce, version, &head.body));
        assert_eq!(first, Some((TopicRef::Name("t".into()), PartitionIndex(7))));

        let partition = PartitionProduceResponse::default().with_index(7).with_base_offset(41);
        let partition = partition.with_log_append_time_ms(99).with_log_start_offset(3);
        let topic = TopicProduceResponse::default()
            .with_name(topic_name("t"))
            .with_partition_responses(vec![partition]);
        let body = ProduceResponse::default().with_responses(vec![topic]).with_throttle_time_ms(5);
        assert_response(
            ApiKey::Produce,
            version,
            &response::encode(1, ApiKey::Produce, version, &body).unwrap(),
        );
    }
}

#[test]
fn fetch_0_to_3() {
    for version in 0..=3 {
        let fetch: FetchRequest = request(ApiKey::Fetch, version).decode_body().unwrap();
        let max_bytes = if version == 3 { 5000 } else { i32::MAX };
        assert_eq!((fetch.max_wait_ms, fetch.min_bytes, fetch.max_bytes), (500, 1, max_bytes));
        let requested = &fetch.topics[0].partitions[0];
        assert_eq!(
            (requested.partition, requested.fetch_offset, requested.partition_max_bytes),
            (7, 41, 1000)
        );
        let partition = FetchedPartition::<()> {
            error: None,
            high_watermark: Offset(42),
            records: vec![Part::Bytes("set".into())],
            ..FetchedPartition::failed(PartitionIndex(7), ErrorCode::UnknownServerError)
        };
        let topics = vec![FetchedTopic { name: "t".into(), id: TopicId::NONE, partitions: vec![partition] }];
        let parts =
            FetchResponse { throttle_time_ms: 5, topics, ..FetchResponse::default() }.encode(1, version);
        let content = |part| if let Part::Bytes(bytes) = part { bytes } else { panic!("a file") };
        let encoded: Vec<u8> = parts.unwrap().into_iter().flat_map(content).collect();
        assert_response(ApiKey::Fetch, version, &encoded);
    }
}

#[test]
fn list_offsets_0() {
    let list: ListOffsetsRequest = request(ApiKey::ListOffsets, 0).decode_body().unwrap();
    let requested: Vec<_> = list.topics[0]
        .partitions
        .iter()
        .map(|partition| (partition.partition_index, partition.timestamp))
        .collect();
    assert_eq!(requested, [(7, -2), (8, -1)]);

    let partitions = [(7, 0, 41), (8, 6, -1)].map(|(index, error, offset)| {
        ListOffsetsPartitionResponse::default()
            .with_partition_index(index)
            .with_error_code(error)
            .with_offset(offset)
    });
    let topic =
        ListOffsetsTopicResponse::default().with_name(topic_name("t")).with_partitions(partitions.into());
    let body = ListOffsetsResponse::default().with_topics(vec![topic]);
    assert_response(ApiKey::ListOffsets, 0, &response::encode(1, ApiKey::ListOffsets, 0, &body).unwrap());
}

#[test]
fn offset_commit_1() {
    let commit: OffsetCommitRequest = request(ApiKey::OffsetCommit, 1).decode_body().unwrap();
    assert_eq!((commit.group_id.as_str(), commit.member_id.as_str()), ("g", "m"));
    assert_eq!((commit.generation_id_or_member_epoch, commit.retention_time_ms), (3, -1));
    let requested = &commit.topics[0].partitions[0];
    assert_eq!((requested.committed_offset, requested.committed_metadata.as_deref()), (41, Some("note")));
    let partition = OffsetCommitResponsePartition::default().with_partition_index(7).with_error_code(22);
    let topic =
        OffsetCommitResponseTopic::default().with_name(topic_name("t")).with_partitions(vec![partition]);
    let body = OffsetCommitResponse::default().with_topics(vec![topic]);
    assert_response(ApiKey::OffsetCommit, 1, &response::encode(1, ApiKey::OffsetCommit, 1, &body).unwrap());
}
