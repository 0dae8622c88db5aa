//! The flushed offsets in the journal's checkpoints and in the clean-shutdown marker. Their numbers are little-endian.

use norn_protocol::types::Offset;

use super::Corrupt;
use super::reader::Reader;

/// The first byte of a checkpoint.
const CHECKPOINT: u8 = 1;

/// How much of a log was durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Flushed {
    /// The name of the log's directory.
    pub log: String,
    /// Base offset of the segment that contains the flushed offset.
    pub segment: Offset,
    /// Bytes of that segment that are durable.
    pub position: u64,
    pub end: Offset,
}

/// Whether this payload of a journal frame is a checkpoint. Any other is a group commit.
pub fn is_checkpoint(payload: &[u8]) -> bool {
    payload.first() == Some(&CHECKPOINT)
}

/// Reads a checkpoint: the sequence of the first frame that a replay needs, and the flushed offsets.
pub fn checkpoint(payload: &[u8]) -> Result<(u64, Vec<Flushed>), Corrupt> {
    let mut reader = Reader(payload);
    let _kind = reader.u8()?;
    let live_from = u64::from_le_bytes(reader.array()?);
    Ok((live_from, all(reader)?))
}

/// Reads the payload of the marker's frame: the logs that were closed, and the others.
pub fn clean_shutdown(payload: &[u8]) -> Result<(Vec<Flushed>, Vec<Flushed>), Corrupt> {
    let mut reader = Reader(payload);
    let _next_sequence = reader.bytes(8)?;
    let closed_len = u32::from_le_bytes(reader.array()?);
    let closed = Reader(reader.bytes(closed_len as usize)?);
    Ok((all(closed)?, all(reader)?))
}

fn all(mut reader: Reader<'_>) -> Result<Vec<Flushed>, Corrupt> {
    let mut all = vec![];
    while !reader.0.is_empty() {
        let name_len = u16::from_le_bytes(reader.array()?);
        all.push(Flushed {
            log: reader.text(name_len.into())?,
            segment: Offset(i64::from_le_bytes(reader.array()?)),
            position: u64::from_le_bytes(reader.array()?),
            end: Offset(i64::from_le_bytes(reader.array()?)),
        });
    }
    Ok(all)
}
