//! One segment file of the WAL: its name, the layout of a batch inside a frame, and its recovery.
//!
//! A segment is named after the sequence of its first frame. A frame holds one batch of records,
//! each `index: u64 | length: u32 | payload`, little endian.

use super::Record;
use crate::frames::{self, Tail};
use crate::numbered_name;
use bytes::{Buf, BufMut, Bytes, BytesMut};

const SUFFIX: &str = ".wal";
const RECORD_HEADER_LEN: usize = 12;

/// The file name of the segment whose first frame has this sequence.
pub fn file_name(first_sequence: u64) -> String {
    numbered_name::format("", first_sequence, SUFFIX)
}

/// The sequence in a segment's file name; `None` for any other file.
pub fn parse_name(name: &str) -> Option<u64> {
    numbered_name::parse("", name, SUFFIX)
}

/// The payload of a batch's frame: a small header before each record's own bytes, which are not copied.
pub fn encode_batch(records: &[Record]) -> Vec<Bytes> {
    let mut pieces = Vec::with_capacity(records.len() * 2);
    for record in records {
        let mut head = BytesMut::with_capacity(RECORD_HEADER_LEN);
        head.put_u64_le(record.index);
        head.put_u32_le(record.payload.len() as u32);
        pieces.push(head.freeze());
        pieces.push(record.payload.clone());
    }
    pieces
}

fn decode_batch(mut payload: Bytes) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    while payload.has_remaining() {
        let index = payload.try_get_u64_le().ok()?;
        let length = payload.try_get_u32_le().ok()? as usize;
        if length > payload.len() {
            return None;
        }
        records.push(Record { index, payload: payload.split_to(length) });
    }
    Some(records)
}

/// The result of recovering a segment.
#[derive(Debug, PartialEq, Eq)]
pub struct Recovered {
    pub records: Vec<Record>,
    /// Position after the last valid frame.
    pub end: u64,
    /// Sequence of the next frame.
    pub next_sequence: u64,
    /// Length of the torn tail, if there is one.
    pub torn: Option<u64>,
}

/// Why a segment cannot be used.
#[derive(Debug, PartialEq, Eq)]
pub enum SegmentError {
    Corrupt { at: u64, what: &'static str },
    Newer { version: u8 },
}

/// A segment's place in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    Sealed,
    Last,
}

/// Recovers the records of a segment. Only the last segment may have a torn tail, since a new one is created only
/// when all frames of its predecessor are durable.
pub fn recover(first_sequence: u64, bytes: &Bytes, place: Place) -> Result<Recovered, SegmentError> {
    let scan = frames::scan(bytes, 0, Some(first_sequence));
    let at = scan.end as u64;
    let torn = match scan.tail {
        Tail::Clean => None,
        Tail::Torn if place == Place::Last => Some(bytes.len() as u64 - at),
        Tail::Torn => return Err(SegmentError::Corrupt { at, what: "a later segment exists" }),
        Tail::Corrupt { .. } => return Err(SegmentError::Corrupt { at, what: "a later frame is valid" }),
        Tail::Newer { version } => return Err(SegmentError::Newer { version }),
    };
    let mut records = Vec::new();
    let next_sequence = first_sequence + scan.frames.len() as u64;
    for frame in scan.frames {
        let position = frame.at as u64;
        let batch = decode_batch(frame.payload);
        records.extend(
            batch
                .ok_or(SegmentError::Corrupt { at: position, what: "a batch has invalid record lengths" })?,
        );
    }
    Ok(Recovered { records, end: at, next_sequence, torn })
}
