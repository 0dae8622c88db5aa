//! The requests of clients from before Kafka 0.11, in versions that `kafka-protocol` lacks. That crate encodes and decodes its
//! own oldest version. This module removes the request fields that the older version lacks, and inserts the missing response
//! fields.

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::messages::ApiKey;
use serde::{Deserialize, Serialize};

/// The release of Kafka that an old client was written for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Release {
    #[serde(rename = "0.8.2")]
    Kafka082,
    #[serde(rename = "0.9")]
    Kafka090,
    #[serde(rename = "0.10.0")]
    Kafka0100,
    #[serde(rename = "0.10.1")]
    Kafka0101,
}

impl Release {
    pub const ALL: [Self; 4] = [Self::Kafka082, Self::Kafka090, Self::Kafka0100, Self::Kafka0101];

    /// The release's version of an API for records or commits. `None` for other APIs.
    pub fn version(self, key: i16) -> Option<i16> {
        let versions = match ApiKey::try_from(key).ok()? {
            ApiKey::Produce => [0, 1, 2, 2],
            ApiKey::Fetch => [0, 1, 2, 3],
            ApiKey::ListOffsets => [0, 0, 0, 1],
            ApiKey::OffsetCommit => [1, 2, 2, 2],
            _ => return None,
        };
        Some(versions[self as usize])
    }

    /// Whether its messages are of format v1, and its acknowledgements name the append time.
    pub fn has_timestamps(self) -> bool {
        matches!(self, Self::Kafka0100 | Self::Kafka0101)
    }
}

/// A step in the translation of a body.
enum Step {
    Keep(usize),
    Remove(usize),
    Insert(&'static [u8]),
    KeepString,
    KeepBytes,
    /// An array of topics, each with its name and an array of partitions with these steps.
    Partitions(&'static [Step]),
    /// Replaces an array of at most one offset by that offset, or by -1.
    SingleOffset,
    KeepRest,
}

use Step::*;

const MINUS_ONE: Step = Insert(&[0xff; 8]);
const NO_THROTTLE: Step = Insert(&[0; 4]);
/// Translates a Fetch partition: keeps index, error and high watermark, inserts the last stable offset and a null array of
/// aborted transactions, and keeps the messages.
const FETCHED: Step = Partitions(&[Keep(14), Insert(&[0xff; 12]), KeepBytes]);
/// Translates a Produce partition: keeps index, error and offset, and inserts the append time.
const PRODUCED: Step = Partitions(&[Keep(14), MINUS_ONE]);

/// Translates a request body from the oldest version of `kafka-protocol` to an older version.
pub fn request(key: i16, version: i16, body: Bytes) -> Result<Bytes, String> {
    let steps: &[Step] = match (ApiKey::try_from(key), version) {
        // Removes the transactional id.
        (Ok(ApiKey::Produce), _) => &[Remove(2), KeepRest],
        // Removes the isolation level, and below version 3 also the response size limit.
        (Ok(ApiKey::Fetch), 3) => &[Keep(16), Remove(1), KeepRest],
        (Ok(ApiKey::Fetch), _) => &[Keep(12), Remove(5), KeepRest],
        // Inserts the number of offsets.
        (Ok(ApiKey::ListOffsets), _) => &[Keep(4), Partitions(&[Keep(12), Insert(&[0, 0, 0, 1])])],
        // Removes the request's retention time, and inserts a timestamp for each commit.
        (Ok(ApiKey::OffsetCommit), _) => {
            &[KeepString, Keep(4), KeepString, Remove(8), Partitions(&[Keep(12), MINUS_ONE, KeepString])]
        }
        _ => return Err(format!("API {key} has no version {version}")),
    };
    translate(steps, body)
}

/// Translates a response body from an older version to the oldest version of `kafka-protocol`.
pub fn response(key: i16, version: i16, body: Bytes) -> Result<Bytes, String> {
    let steps: &[Step] = match (ApiKey::try_from(key), version) {
        (Ok(ApiKey::Produce), 0) => &[PRODUCED, NO_THROTTLE],
        (Ok(ApiKey::Produce), 1) => &[PRODUCED, Keep(4)],
        (Ok(ApiKey::Fetch), 0) => &[NO_THROTTLE, FETCHED],
        (Ok(ApiKey::Fetch), _) => &[Keep(4), FETCHED],
        // Keeps index and error, and inserts the timestamp.
        (Ok(ApiKey::ListOffsets), _) => &[Partitions(&[Keep(6), MINUS_ONE, SingleOffset])],
        _ => &[KeepRest],
    };
    translate(steps, body)
}

fn translate(steps: &[Step], mut from: Bytes) -> Result<Bytes, String> {
    let mut to = Vec::with_capacity(from.len());
    match apply(steps, &mut from, &mut to) {
        Some(()) if from.is_empty() => Ok(to.into()),
        _ => Err("the body does not have the fields of its version".to_owned()),
    }
}

fn apply(steps: &[Step], from: &mut Bytes, to: &mut Vec<u8>) -> Option<()> {
    for step in steps {
        match step {
            Keep(len) => to.put(take(from, *len)?),
            Remove(len) => drop(take(from, *len)?),
            Insert(bytes) => to.put_slice(bytes),
            KeepString => {
                let len = from.get(..2)?.get_i16();
                to.put(take(from, 2 + len.max(0) as usize)?);
            }
            KeepBytes => {
                let len = keep_length(from, to)?;
                to.put(take(from, len)?);
            }
            Partitions(steps) => {
                for _ in 0..keep_length(from, to)? {
                    apply(&[KeepString], from, to)?;
                    for _ in 0..keep_length(from, to)? {
                        apply(steps, from, to)?;
                    }
                }
            }
            SingleOffset => match from.try_get_i32().ok()? {
                0 => to.put_i64(-1),
                1 => to.put(take(from, 8)?),
                _ => return None,
            },
            KeepRest => to.put(std::mem::take(from)),
        }
    }
    Some(())
}

/// Removes the first `len` bytes. `None` if there are fewer.
pub fn take(from: &mut Bytes, len: usize) -> Option<Bytes> {
    (len <= from.len()).then(|| from.split_to(len))
}

/// Copies a length and returns it. `None` for null, which old clients do not accept here.
fn keep_length(from: &mut Bytes, to: &mut Vec<u8>) -> Option<usize> {
    let len = from.try_get_i32().ok()?;
    to.put_i32(len);
    usize::try_from(len).ok()
}
