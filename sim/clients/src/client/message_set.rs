//! Message sets of formats v0 and v1, as "Old Message Format" in Kafka's documentation describes them.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::batch::{Batch, Compression, Record, compress};
use super::legacy::take;

/// The length of a message's offset and size.
const HEAD_LEN: usize = 12;
/// The position of the checksum in the header of an LZ4 frame that has no content size field.
const LZ4_CHECKSUM_AT: usize = 6;
/// The bit of the attributes that marks the broker's append time.
const APPEND_TIME: u8 = 1 << 3;

/// Encodes records without their headers: in format v1 if `has_timestamps`, else in v0.
pub fn encode(records: &[Record], compression: Compression, has_timestamps: bool) -> Bytes {
    let mut set = BytesMut::new();
    for record in records {
        put_message(&mut set, record, Compression::None, has_timestamps);
    }
    if compression == Compression::None {
        return set.freeze();
    }

    let mut value = BytesMut::new();
    compress(compression, &mut value, |plain| plain.put_slice(&set));
    if compression == Compression::Lz4 && !has_timestamps {
        // The clients of format v0 compute the LZ4 header's checksum wrongly (KAFKA-3160).
        value[LZ4_CHECKSUM_AT] ^= 0x55;
    }

    let wrapper = Record { key: None, value: Some(value.freeze()), ..records[records.len() - 1].clone() };
    set.clear();
    put_message(&mut set, &wrapper, compression, has_timestamps);
    set.freeze()
}

fn put_message(out: &mut BytesMut, record: &Record, compression: Compression, has_timestamps: bool) {
    let mut body = vec![u8::from(has_timestamps), compression as u8];
    if has_timestamps {
        body.put_i64(record.timestamp);
    }
    for field in [&record.key, &record.value] {
        body.put_i32(field.as_ref().map_or(-1, |bytes| bytes.len() as i32));
        body.put_slice(field.as_deref().unwrap_or_default());
    }
    out.put_i64(record.offset);
    out.put_u32(4 + body.len() as u32);
    out.put_u32(crc32(&body));
    out.put_slice(&body);
}

fn crc32(bytes: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(bytes);
    crc.sum()
}

/// Removes the first message from fetched bytes, and returns its offset and the message as a batch. Returns `None` if the message
/// is incomplete. A compressed wrapper message is an error, since Norn sends none.
pub fn decode(bytes: &mut Bytes, has_timestamps: bool) -> Option<(i64, Result<Batch, String>)> {
    let mut head = bytes.get(..HEAD_LEN)?;
    let offset = head.get_i64();
    let len = HEAD_LEN + head.get_u32() as usize;
    let message = take(bytes, len)?.slice(HEAD_LEN..);
    let batch = get_message(message, offset, has_timestamps);
    Some((offset, batch.ok_or_else(|| format!("no valid message of format v{}", u8::from(has_timestamps)))))
}

fn get_message(mut message: Bytes, offset: i64, has_timestamps: bool) -> Option<Batch> {
    let is_intact = message.try_get_u32().ok()? == crc32(&message);
    let magic = message.try_get_u8().ok()?;
    let attributes = message.try_get_u8().ok()?;
    let timestamp = if has_timestamps { message.try_get_i64().ok()? } else { -1 };
    let mut field = || match message.try_get_i32().ok()? {
        -1 => Some(None),
        len => take(&mut message, usize::try_from(len).ok()?).map(Some),
    };
    let record = Record { offset, timestamp, key: field()?, value: field()?, headers: vec![] };
    let has_append_time = has_timestamps && attributes == APPEND_TIME;
    let is_valid = is_intact && magic == u8::from(has_timestamps) && (attributes == 0 || has_append_time);
    let batch = Batch { leader_epoch: -1, last_offset: offset, has_append_time, records: vec![record] };
    (is_valid && message.is_empty()).then_some(batch)
}
