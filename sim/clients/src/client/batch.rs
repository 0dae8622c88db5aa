//! Record batches of format v2, as "Message Format" in Kafka's documentation describes them. `kafka-protocol` is used only for
//! compression, because its records support neither duplicate header names nor the broker's append time.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::compression::{Compressor, Decompressor, Gzip, Lz4, Snappy, Zstd};

/// The positions of fields in a batch header. The length and the CRC each cover the bytes that follow them.
const LENGTH_AT: usize = 8;
const EPOCH_AT: usize = 12;
const MAGIC_AT: usize = 16;
const CRC_AT: usize = 17;
pub const ATTRIBUTES_AT: usize = 21;
const LAST_DELTA_AT: usize = 23;
const FIRST_TIMESTAMP_AT: usize = 27;
const MAX_TIMESTAMP_AT: usize = 35;
const COUNT_AT: usize = 57;
const HEADER_LEN: usize = 61;

const MAGIC: u8 = 2;
/// Bits of the attributes.
const CODEC: u8 = 0b111;
const APPEND_TIME: u8 = 1 << 3;
pub const CONTROL: u8 = 1 << 5;

/// The topic setting that selects the codec of stored batches.
pub const COMPRESSION_TYPE: &str = "compression.type";

/// The codecs, in the order of their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl Compression {
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// The codec of the first batch in `bytes`. `None` if there is no batch, or its codec is unknown.
    pub fn of_batch(bytes: &[u8]) -> Option<Self> {
        let attributes = bytes.get(ATTRIBUTES_AT + 1)?;
        Self::ALL.get(usize::from(attributes & CODEC)).copied()
    }

    /// The value of `compression.type` that selects the codec.
    pub fn setting(self) -> &'static str {
        ["uncompressed", "gzip", "snappy", "lz4", "zstd"][self as usize]
    }
}

/// An idempotent producer's id, epoch and next sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sequenced {
    pub id: i64,
    pub epoch: i16,
    pub base: i32,
}

/// The name and the value of a record's header.
pub type Header = (Bytes, Option<Bytes>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The record's offset. A producer counts from 0 in each batch.
    pub offset: i64,
    /// The record's timestamp, in Unix ms.
    pub timestamp: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<Header>,
}

/// A batch as a consumer gets it.
pub struct Batch {
    pub leader_epoch: i32,
    /// The batch's last offset. Compaction may have removed the record at this offset.
    pub last_offset: i64,
    /// Whether the broker has set the timestamps.
    pub has_append_time: bool,
    pub records: Vec<Record>,
}

/// Encodes a batch. `records` must not be empty.
pub fn encode(records: &[Record], compression: Compression, producer: Option<Sequenced>) -> Bytes {
    let first_timestamp = records[0].timestamp;
    let Sequenced { id, epoch, base } = producer.unwrap_or(Sequenced { id: -1, epoch: -1, base: -1 });
    let mut batch = BytesMut::zeroed(EPOCH_AT);
    batch.put_i32(-1);
    batch.put_u8(MAGIC);
    batch.put_u32(0);
    batch.put_i16(compression as i16);
    batch.put_i32(records.len() as i32 - 1);
    batch.put_i64(first_timestamp);
    batch.put_i64(records.iter().fold(first_timestamp, |max, record| max.max(record.timestamp)));
    batch.put_i64(id);
    batch.put_i16(epoch);
    batch.put_i32(base);
    batch.put_i32(records.len() as i32);
    compress(compression, &mut batch, |out| {
        for record in records {
            put_record(out, record, first_timestamp);
        }
    });
    seal(batch)
}

/// Appends the bytes that `fill` writes, compressed.
pub fn compress(compression: Compression, batch: &mut BytesMut, fill: impl FnOnce(&mut BytesMut)) {
    let write = |out: &mut BytesMut| {
        fill(out);
        Ok(())
    };
    let written = match compression {
        Compression::None => write(batch),
        Compression::Gzip => Gzip::compress(batch, write),
        Compression::Snappy => Snappy::compress(batch, write),
        Compression::Lz4 => Lz4::compress(batch, write),
        Compression::Zstd => Zstd::compress(batch, write),
    };
    written.expect("writing to memory does not fail");
}

/// A corruption that a faulty client or network may cause in an uncompressed batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// The CRC does not match.
    FlippedBit,
    /// The header counts one record more than there are.
    WrongCount,
    /// The last record is incomplete, although length and CRC fit.
    ShortRecord,
    /// The attributes say that it is a control batch, which only brokers write.
    Control,
    /// A second batch follows.
    TwoBatches,
}

impl Defect {
    pub const ALL: [Self; 5] =
        [Self::FlippedBit, Self::WrongCount, Self::ShortRecord, Self::Control, Self::TwoBatches];

    pub fn apply(self, valid: &[u8]) -> Bytes {
        let mut batch = BytesMut::from(valid);
        match self {
            Self::FlippedBit => {
                batch[CRC_AT] ^= 1;
                return batch.freeze();
            }
            Self::TwoBatches => return valid.repeat(2).into(),
            Self::WrongCount => {
                // Increments the low bytes of the last offset delta and of the record count.
                batch[FIRST_TIMESTAMP_AT - 1] += 1;
                batch[HEADER_LEN - 1] += 1;
            }
            Self::ShortRecord => batch.truncate(valid.len() - 1),
            Self::Control => batch[ATTRIBUTES_AT + 1] |= CONTROL,
        }
        seal(batch)
    }
}

/// Fills in length and CRC.
pub fn seal(mut batch: BytesMut) -> Bytes {
    let length = (batch.len() - EPOCH_AT) as u32;
    let crc = crc32c::crc32c(&batch[ATTRIBUTES_AT..]);
    batch[LENGTH_AT..EPOCH_AT].copy_from_slice(&length.to_be_bytes());
    batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
    batch.freeze()
}

fn put_record(out: &mut BytesMut, record: &Record, first_timestamp: i64) {
    // The first byte is the record's attributes field, which has no defined bits.
    let mut body = BytesMut::with_capacity(HEADER_LEN + record.value.as_ref().map_or(0, Bytes::len));
    body.put_u8(0);
    put_varint(&mut body, record.timestamp - first_timestamp);
    put_varint(&mut body, record.offset);
    put_bytes(&mut body, record.key.as_deref());
    put_bytes(&mut body, record.value.as_deref());
    put_varint(&mut body, record.headers.len() as i64);
    for (name, value) in &record.headers {
        put_bytes(&mut body, Some(name));
        put_bytes(&mut body, value.as_deref());
    }
    put_bytes(out, Some(&body));
}

fn put_bytes(out: &mut BytesMut, bytes: Option<&[u8]>) {
    put_varint(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.put_slice(bytes.unwrap_or_default());
}

fn put_varint(out: &mut BytesMut, value: i64) {
    let mut zigzag = ((value << 1) ^ (value >> 63)) as u64;
    while zigzag >= 0x80 {
        out.put_u8(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    out.put_u8(zigzag as u8);
}

/// Removes the first batch from fetched bytes, and returns it with its base offset. Returns `None` if the batch is incomplete, as
/// the last batch of a Fetch response may be.
pub fn decode(bytes: &mut Bytes) -> Option<(i64, Result<Batch, String>)> {
    let mut head = bytes.get(..EPOCH_AT)?;
    let base = head.get_i64();
    let len = EPOCH_AT + head.get_u32() as usize;
    (len <= bytes.len()).then(|| (base, decode_whole(base, bytes.split_to(len))))
}

fn decode_whole(base: i64, batch: Bytes) -> Result<Batch, String> {
    if batch.len() < HEADER_LEN || batch[MAGIC_AT] != MAGIC {
        return Err("bytes that are not a batch of format v2".to_owned());
    }

    let at = |position: usize| &batch[position..];
    if at(CRC_AT).get_u32() != crc32c::crc32c(at(ATTRIBUTES_AT)) {
        return Err("a batch with a wrong CRC".to_owned());
    }

    let attributes = at(ATTRIBUTES_AT).get_u16() as u8;
    let mut body = batch.slice(HEADER_LEN..);
    let take = |plain: &mut Bytes| Ok(std::mem::take(plain));
    let plain = match Compression::of_batch(&batch).ok_or("an unknown codec")? {
        Compression::None => take(&mut body),
        Compression::Gzip => Gzip::decompress(&mut body, take),
        Compression::Snappy => Snappy::decompress(&mut body, take),
        Compression::Lz4 => Lz4::decompress(&mut body, take),
        Compression::Zstd => Zstd::decompress(&mut body, take),
    };
    let mut plain = plain.map_err(|error| error.to_string())?;
    let first_timestamp = at(FIRST_TIMESTAMP_AT).get_i64();
    let records = (0..at(COUNT_AT).get_i32()).map(|_| get_record(&mut plain, base, first_timestamp));
    let records: Option<Vec<Record>> = records.collect();
    let mut records = match records {
        Some(records) if plain.is_empty() => records,
        _ => return Err("records that do not match their batch".into()),
    };
    let has_append_time = attributes & APPEND_TIME != 0;
    if has_append_time {
        for record in &mut records {
            record.timestamp = at(MAX_TIMESTAMP_AT).get_i64();
        }
    }
    let last_offset = base + i64::from(at(LAST_DELTA_AT).get_i32());
    Ok(Batch { leader_epoch: at(EPOCH_AT).get_i32(), last_offset, has_append_time, records })
}

fn get_record(plain: &mut Bytes, base: i64, first_timestamp: i64) -> Option<Record> {
    let body = &mut get_bytes(plain).flatten()?;
    body.try_get_u8().ok()?;
    let timestamp = first_timestamp.checked_add(get_varint(body)?)?;
    let offset = base.checked_add(get_varint(body)?)?;
    let key = get_bytes(body)?;
    let value = get_bytes(body)?;
    let mut headers = Vec::new();
    for _ in 0..get_varint(body)? {
        let name = get_bytes(body).flatten()?;
        headers.push((name, get_bytes(body)?));
    }
    body.is_empty().then_some(Record { offset, timestamp, key, value, headers })
}

/// Reads length-prefixed bytes. Returns `None` if they are malformed, and `Some(None)` for null.
fn get_bytes(from: &mut Bytes) -> Option<Option<Bytes>> {
    match get_varint(from)? {
        -1 => Some(None),
        len => usize::try_from(len).ok().filter(|len| *len <= from.len()).map(|len| Some(from.split_to(len))),
    }
}

fn get_varint(from: &mut Bytes) -> Option<i64> {
    let mut zigzag = 0;
    for shift in (0..64).step_by(7) {
        let byte = from.try_get_u8().ok()?;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
        }
    }
    None
}
