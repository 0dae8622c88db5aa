//! The requests of clients before Kafka 0.11, which `kafka-protocol` cannot encode.

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::messages::ApiKey;
use norn_protocol::{
    batch::message_set::{Format, down_convert},
    types::Offset,
};

use super::Client;

/// A message set with the records of a batch.
pub fn messages(batch: &Bytes, format: Format) -> Bytes {
    down_convert(batch, format, Offset::ZERO, usize::MAX).messages.into()
}

/// A Fetch of one topic.
#[derive(Clone, Copy)]
pub struct OldFetch<'a> {
    pub version: i16,
    pub topic: &'a str,
    /// The offset for each partition, from partition 0 on.
    pub offsets: &'a [i64],
    pub wait_ms: i32,
    /// Only in version 3.
    pub max_bytes: i32,
    pub partition_max_bytes: i32,
}

impl<'a> OldFetch<'a> {
    pub fn new(version: i16, topic: &'a str, offsets: &'a [i64]) -> Self {
        OldFetch { version, topic, offsets, wait_ms: 0, max_bytes: i32::MAX, partition_max_bytes: 1 << 20 }
    }
}

/// One partition of a Fetch response.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OldFetched {
    pub error: i16,
    /// Offset and value of the complete messages.
    pub messages: Vec<(i64, Bytes)>,
    /// Whether a part of a message follows them.
    pub is_truncated: bool,
}

impl OldFetched {
    pub fn offsets(&self) -> Vec<i64> {
        self.messages.iter().map(|(offset, _)| *offset).collect()
    }
}

fn put_string(body: &mut Vec<u8>, text: &str) {
    body.put_i16(text.len() as i16);
    body.put_slice(text.as_bytes());
}

fn put_topic(body: &mut Vec<u8>, topic: &str, partitions: usize) {
    body.put_i32(1);
    put_string(body, topic);
    body.put_i32(partitions as i32);
}

/// Reads the only topic of a response up to its first partition.
fn get_topic(response: &mut Bytes, topic: &str, partitions: usize) {
    let mut expected = vec![];
    put_topic(&mut expected, topic, partitions);
    assert_eq!(response.split_to(expected.len()), expected);
}

fn get_bytes(from: &mut Bytes) -> Bytes {
    let len = from.get_i32().max(0) as usize;
    from.split_to(len)
}

impl Client {
    async fn send_body(&mut self, key: ApiKey, version: i16, body: &[u8]) {
        let mut frame = vec![];
        frame.put_i32(10 + body.len() as i32);
        frame.put_i16(key as i16);
        frame.put_i16(version);
        frame.put_i32(0);
        put_string(&mut frame, "");
        frame.put_slice(body);
        self.send_bytes(frame.into()).await;
    }

    async fn receive_body(&mut self) -> Bytes {
        self.receive_frame().await.expect("the broker responds").slice(4..)
    }

    /// Produce 0 to 2 for partition 0, with `acks=all`. Returns error and offset.
    pub async fn old_produce(&mut self, version: i16, topic: &str, set: &[u8]) -> (i16, i64) {
        let mut body = vec![];
        body.put_i16(-1);
        body.put_i32(30_000);
        put_topic(&mut body, topic, 1);
        body.put_i32(0);
        body.put_i32(set.len() as i32);
        body.put_slice(set);
        self.send_body(ApiKey::Produce, version, &body).await;

        let mut response = self.receive_body().await;
        get_topic(&mut response, topic, 1);
        let _index = response.get_i32();
        let error = response.get_i16();
        let offset = response.get_i64();
        assert_eq!(response.len(), [0, 4, 12][version as usize], "throttle time and append time");
        (error, offset)
    }

    pub async fn send_old_fetch(&mut self, fetch: OldFetch<'_>) {
        let mut body = vec![];
        for field in [-1, fetch.wait_ms, 1] {
            body.put_i32(field);
        }
        if fetch.version == 3 {
            body.put_i32(fetch.max_bytes);
        }
        put_topic(&mut body, fetch.topic, fetch.offsets.len());
        for (index, offset) in (0..).zip(fetch.offsets) {
            body.put_i32(index);
            body.put_i64(*offset);
            body.put_i32(fetch.partition_max_bytes);
        }
        self.send_body(ApiKey::Fetch, fetch.version, &body).await;
    }

    pub async fn receive_old_fetch(&mut self, fetch: OldFetch<'_>) -> Vec<OldFetched> {
        let mut response = self.receive_body().await;
        response.advance(if fetch.version >= 1 { 4 } else { 0 });
        get_topic(&mut response, fetch.topic, fetch.offsets.len());
        let mut partitions = vec![];
        for index in 0..fetch.offsets.len() as i32 {
            assert_eq!(response.get_i32(), index);
            let error = response.get_i16();
            let _high_watermark = response.get_i64();
            let mut set = get_bytes(&mut response);
            let mut messages = vec![];
            while set.get(8..12).is_some_and(|mut size| 12 + size.get_u32() as usize <= set.len()) {
                let offset = set.get_i64();
                let mut message = get_bytes(&mut set);
                assert_eq!(message[4], u8::from(fetch.version >= 2), "the magic");
                message.advance(if fetch.version >= 2 { 14 } else { 6 });
                let _key = get_bytes(&mut message);
                let value = get_bytes(&mut message);
                messages.push((offset, value));
            }
            partitions.push(OldFetched { error, messages, is_truncated: !set.is_empty() });
        }
        assert!(response.is_empty());
        partitions
    }

    pub async fn old_fetch(&mut self, fetch: OldFetch<'_>) -> Vec<OldFetched> {
        self.send_old_fetch(fetch).await;
        self.receive_old_fetch(fetch).await
    }

    /// ListOffsets 0 for partition 0. Returns error and offsets.
    pub async fn old_list_offsets(&mut self, topic: &str, timestamp: i64) -> (i16, Vec<i64>) {
        let mut body = vec![];
        body.put_i32(-1);
        put_topic(&mut body, topic, 1);
        body.put_i32(0);
        body.put_i64(timestamp);
        body.put_i32(10);
        self.send_body(ApiKey::ListOffsets, 0, &body).await;

        let mut response = self.receive_body().await;
        get_topic(&mut response, topic, 1);
        let _index = response.get_i32();
        let error = response.get_i16();
        let offsets = (0..response.get_i32()).map(|_| response.get_i64()).collect();
        assert!(response.is_empty());
        (error, offsets)
    }

    /// OffsetCommit 1 for partition 0, without a membership. Returns the error.
    pub async fn old_commit(&mut self, group: &str, topic: &str, offset: i64) -> i16 {
        let mut body = vec![];
        put_string(&mut body, group);
        body.put_i32(-1);
        put_string(&mut body, "");
        put_topic(&mut body, topic, 1);
        body.put_i32(0);
        body.put_i64(offset);
        body.put_i64(-1);
        put_string(&mut body, "note");
        self.send_body(ApiKey::OffsetCommit, 1, &body).await;

        let mut response = self.receive_body().await;
        get_topic(&mut response, topic, 1);
        assert_eq!((response.get_i32(), response.len()), (0, 2));
        response.get_i16()
    }
}
