//! Self-describing records: each value contains the record's identity, padding and a checksum. A reader can therefore
//! identify each record, or detect corruption.

use bytes::{Buf, BufMut, Bytes};
use norn_env::clock;

use super::batch::{self, Batch, Compression, Header, Record, Sequenced};
use super::{Release, message_set};
use crate::check::{Content, Seen};

const MARK: u32 = 0x4e4f_524e;
/// The mark of records from old producers, which have no headers.
const OLD_MARK: u32 = 0x4e4f_4c44;
/// The mark of records in compacted topics, whose keys repeat.
const KEYED_MARK: u32 = 0x4e4b_4559;
/// The name of a tombstone's only header. It carries the identity that other records have in their value.
const TOMBSTONE_HEADER: &str = "deleted";
/// Length of magic, client, stream, counter, timestamp and checksum.
const FIXED: usize = 4 + 4 + 4 + 8 + 8 + 4;

/// A batch to be built.
#[derive(Clone, Copy, Debug)]
pub struct BatchSpec {
    pub first: Content,
    pub count: u32,
    /// Length of the padding in each value, in bytes.
    pub padding: usize,
    pub compression: Compression,
    /// Producer id, epoch and base sequence of an idempotent producer.
    pub producer: Option<Sequenced>,
    /// The base timestamp, in Unix ms.
    pub timestamp: i64,
    /// The largest random difference of the records' timestamps to `timestamp`, in ms. With 0, each is 1 ms later
    /// than the previous one.
    pub scatter_ms: u64,
}

impl BatchSpec {
    /// Returns the spec of a single record with the current time, and without padding, compression or sequence number.
    pub fn single(first: Content) -> Self {
        let compression = Compression::None;
        let timestamp = clock::wall_ms();
        BatchSpec { first, count: 1, padding: 0, compression, producer: None, timestamp, scatter_ms: 0 }
    }
}

/// Encodes the batch.
pub fn encode_batch(spec: &BatchSpec) -> Bytes {
    let records: Vec<Record> = (0..spec.count).map(|i| record(spec, u64::from(i), MARK)).collect();
    batch::encode(&records, spec.compression, spec.producer)
}

/// Encodes the batch for a compacted topic.
pub fn encode_keyed(spec: &BatchSpec) -> Bytes {
    let keyed = |i: u32| {
        let content = Content { counter: spec.first.counter + u64::from(i), ..spec.first };
        let mut record = record(spec, u64::from(i), KEYED_MARK);
        if content.is_tombstone() {
            record.headers = vec![(Bytes::from(TOMBSTONE_HEADER), record.value.take())];
        }
        record
    };
    batch::encode(&(0..spec.count).map(keyed).collect::<Vec<_>>(), spec.compression, spec.producer)
}

/// Encodes the batch as the message set of an old producer.
pub fn encode_messages(spec: &BatchSpec, release: Release) -> Bytes {
    let records: Vec<Record> = (0..spec.count).map(|i| record(spec, u64::from(i), OLD_MARK)).collect();
    message_set::encode(&records, spec.compression, release.has_timestamps())
}

fn record(spec: &BatchSpec, i: u64, mark: u32) -> Record {
    let content = Content { counter: spec.first.counter + i, ..spec.first };
    let timestamp = match spec.scatter_ms {
        0 => spec.timestamp + i as i64,
        scatter => spec.timestamp - (noise(content.counter) % (scatter + 1)) as i64,
    };
    Record {
        timestamp,
        key: key(content, mark),
        value: Some(value(mark, content, timestamp, spec.padding)),
        headers: headers(content),
        offset: i as i64,
    }
}

/// Returns the record's key: null, empty, binary or text. In a compacted topic, the two most frequent keys equal the keys of
/// transaction markers.
fn key(content: Content, mark: u32) -> Option<Bytes> {
    match content.counter % 6 {
        _ if mark == KEYED_MARK && content.key() == 2 => Some(Bytes::new()),
        _ if mark == KEYED_MARK => Some(Bytes::copy_from_slice(&content.key().to_be_bytes())),
        0 => None,
        1 => Some(Bytes::new()),
        2 => Some(Bytes::copy_from_slice(&content.counter.to_be_bytes())),
        _ => Some(Bytes::from(content.counter.to_string())),
    }
}

/// The headers of this record, mostly none. Kafka allows equal names, null values and empty names.
fn headers(content: Content) -> Vec<Header> {
    let header = |name: &'static str, value: Option<Bytes>| (Bytes::from(name), value);
    match (content.counter + u64::from(content.stream)) % 12 {
        0 => vec![header("h", Some(Bytes::from_static(b"1"))), header("h", None)],
        1 => vec![header("", Some(Bytes::copy_from_slice(&content.counter.to_be_bytes())))],
        2 => vec![header("größe", Some(Bytes::new()))],
        _ => vec![],
    }
}

/// Describes an unexpected key or header.
fn odd(record: &Record, content: Content, mark: u32, has_headers: bool) -> Option<Box<str>> {
    let key = key(content, mark);
    let headers = if has_headers && mark != OLD_MARK { headers(content) } else { vec![] };
    if record.key != key {
        return Some(format!("its key is {:?}, not {key:?}", record.key).into());
    }
    (record.headers != headers && record.value.is_some())
        .then(|| format!("its headers are {:?}, not {headers:?}", record.headers).into())
}

fn noise(seed: u64) -> u64 {
    seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33
}

fn value(mark: u32, content: Content, timestamp: i64, padding: usize) -> Bytes {
    let mut value = Vec::with_capacity(FIXED + padding);
    value.put_u32(mark);
    value.put_u32(content.client);
    value.put_u32(content.stream);
    value.put_u64(content.counter);
    value.put_i64(timestamp);

    let mut noise = content.counter ^ u64::from(content.client) << 32;
    value.extend((0..padding).map(|_| {
        // Repetitive enough to compress, but different for each record.
        noise = noise.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        (noise >> 60) as u8
    }));
    value.put_u32(crc32c::crc32c(&value));
    Bytes::from(value)
}

/// Decodes the record's identity, its producer's timestamp, and its mark.
fn content(value: Option<&Bytes>) -> Result<(Content, i64, u32), String> {
    let value = value.ok_or("no value")?;
    let (body, sum) = value.split_last_chunk::<4>().ok_or("a value that is too short")?;
    if body.len() < FIXED - 4 || crc32c::crc32c(body) != u32::from_be_bytes(*sum) {
        return Err(format!("a value of {} bytes with a wrong checksum", value.len()));
    }
    let mut body = body;
    match body.get_u32() {
        mark @ (MARK | OLD_MARK | KEYED_MARK) => {
            let content = Content { client: body.get_u32(), stream: body.get_u32(), counter: body.get_u64() };
            Ok((content, body.get_i64(), mark))
        }
        mark => Err(format!("a value with the unknown magic number {mark:x}")),
    }
}

/// The records in fetched bytes, for a reader at some position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decoded {
    /// The records from the position on.
    pub records: Vec<Seen>,
    /// The offset after the last valid batch or message. In a compacted topic, the record just before it may have been removed.
    pub next: Option<i64>,
    /// The first invalid bytes, with their offset.
    pub bad: Option<(i64, String)>,
}

/// Decodes the complete batches, without records below `position`, and without markers.
pub fn decode_batches(bytes: &Bytes, position: i64) -> Decoded {
    decode(bytes, position, true, |bytes| {
        let is_control =
            bytes.get(batch::ATTRIBUTES_AT + 1).is_some_and(|attributes| attributes & batch::CONTROL != 0);
        let (base, decoded) = batch::decode(bytes)?;
        let decoded =
            decoded.map(|batch| if is_control { Batch { records: vec![], ..batch } } else { batch });
        Some((base, decoded))
    })
}

/// Decodes the complete messages. Like some old consumers, it assumes that no message is below the fetch position.
pub fn decode_messages(bytes: &Bytes, release: Release) -> Decoded {
    decode(bytes, i64::MIN, false, |bytes| message_set::decode(bytes, release.has_timestamps()))
}

fn decode(
    bytes: &Bytes,
    position: i64,
    has_headers: bool,
    next: impl Fn(&mut Bytes) -> Option<(i64, Result<Batch, String>)>,
) -> Decoded {
    let mut decoded = Decoded::default();
    let mut bytes = bytes.clone();
    while let Some((base, batch)) = next(&mut bytes) {
        let batch = match batch {
            Ok(batch) => batch,
            Err(error) => {
                decoded.bad = Some((base, error));
                break;
            }
        };
        for record in batch.records {
            let offset = record.offset;
            // The old message formats have no header to identify a tombstone, so tombstones are skipped.
            if offset < position || (!has_headers && record.value.is_none()) {
                continue;
            }
            let of_tombstone =
                || record.headers.iter().find(|(name, _)| *name == TOMBSTONE_HEADER)?.1.as_ref();
            match content(record.value.as_ref().or_else(of_tombstone)) {
                Ok((content, created, mark)) => decoded.records.push(Seen {
                    offset,
                    epoch: batch.leader_epoch,
                    content,
                    timestamp: record.timestamp,
                    appended: batch.has_append_time,
                    created,
                    odd: odd(&record, content, mark, has_headers),
                }),
                Err(error) => {
                    decoded.bad = Some((offset, error));
                    return decoded;
                }
            }
        }
        decoded.next = Some(batch.last_offset + 1);
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(compression: Compression) -> BatchSpec {
        let first = Content { client: 3, stream: 1, counter: 7 };
        let count = 4;
        let padding = 50;
        let timestamp = 1_000;
        BatchSpec { first, count, padding, compression, producer: None, timestamp, scatter_ms: 50 }
    }

    #[test]
    fn decoding_returns_the_encoded_batch() {
        for compression in Compression::ALL {
            let decoded = decode_batches(&encode_batch(&spec(compression)), 1);
            assert!(decoded.records.iter().all(|seen| seen.odd.is_none() && seen.timestamp == seen.created));
            let contents: Vec<_> =
                decoded.records.iter().map(|seen| (seen.offset, seen.content.counter)).collect();
            assert_eq!(contents, [(1, 8), (2, 9), (3, 10)]);
            assert_eq!(decoded.bad, None);
        }
    }

    #[test]
    fn a_tombstone_is_identified_without_a_value() {
        let spec = BatchSpec { count: 40, ..spec(Compression::None) };
        let stored = batch::decode(&mut encode_keyed(&spec)).unwrap().1.unwrap().records;
        let decoded = decode_batches(&encode_keyed(&spec), 0);
        assert_eq!((decoded.records.len(), decoded.next), (40, Some(40)));
        assert!(stored.iter().any(|record| record.value.is_none()));
        for (seen, record) in decoded.records.iter().zip(stored) {
            assert_eq!((&seen.odd, seen.content.is_tombstone()), (&None, record.value.is_none()));
        }
    }

    #[test]
    fn messages_are_decoded_only_in_their_format_and_with_their_crc() {
        for release in Release::ALL {
            let set = encode_messages(&spec(Compression::None), release);
            let decoded = decode_messages(&set.slice(..set.len() - 1), release);
            let counters: Vec<_> = decoded.records.iter().map(|seen| seen.content.counter).collect();
            assert_eq!((counters, decoded.bad), (vec![7, 8, 9], None));
            for seen in decoded.records {
                assert_eq!((seen.odd, seen.timestamp == seen.created), (None, release.has_timestamps()));
            }
            let other = if release.has_timestamps() { Release::Kafka090 } else { Release::Kafka0100 };
            assert!(decode_messages(&set, other).bad.is_some());
            let mut flipped = set.to_vec();
            flipped[12] ^= 1;
            assert!(decode_messages(&flipped.into(), release).bad.is_some());
        }
    }

    #[test]
    fn a_truncated_batch_is_ignored_and_a_flipped_one_reported() {
        let batch = encode_batch(&spec(Compression::None));
        assert_eq!(decode_batches(&batch.slice(..batch.len() - 1), 0), Decoded::default());
        let mut flipped = batch.to_vec();
        flipped[100] ^= 1;
        assert!(decode_batches(&flipped.into(), 0).bad.is_some());
    }

    #[test]
    fn an_unexpected_key_or_header_is_reported() {
        let spec = spec(Compression::None);
        for counter in 0..72 {
            let content = Content { counter, ..spec.first };
            let whole = record(&BatchSpec { first: content, ..spec }, 0, MARK);
            assert_eq!(odd(&whole, content, MARK, true), None);
            let other = key(content, MARK).is_none().then(Bytes::new);
            assert!(odd(&Record { key: other, ..whole.clone() }, content, MARK, true).is_some());
            let mut headers = whole.headers.clone();
            if headers.pop().is_some() {
                assert!(odd(&Record { headers, ..whole }, content, MARK, true).is_some());
            }
        }
    }

    #[test]
    fn a_foreign_value_is_reported() {
        assert!(content(Some(&Bytes::from_static(b"hello, world, this is not one of ours"))).is_err());
        let whole = value(MARK, spec(Compression::None).first, 1_000, 9);
        assert_eq!(content(Some(&whole)), Ok((spec(Compression::None).first, 1_000, MARK)));
        assert!(content(Some(&whole.slice(1..))).is_err());
    }
}
