//! Producer snapshots. The log alone cannot replace them: a producer's last batches may have been deleted.

use bytes::Bytes;
use norn_protocol::types::{Offset, ProducerEpoch, ProducerId, Sequence};

use super::Corrupt;
use super::reader::Reader;
use crate::Millis;
use crate::producer::{BatchSpan, ProducerEntry, ProducerTable};

const VERSION: u16 = 2;

/// Converts a producer snapshot to the current encoding. Fails if the snapshot already has that encoding.
pub fn producer_snapshot(bytes: &[u8]) -> Result<Bytes, Corrupt> {
    let mut reader = Reader::sealed(bytes, VERSION)?;
    let end = Offset(reader.i64()?);
    let producers = reader.list(producer)?.into_iter().collect();
    reader.end()?;
    let encoded = ProducerTable { producers, end, ..ProducerTable::new() }.encode_unchecked();
    ProducerTable::decode(&encoded).map_err(|_| Corrupt("its producers contradict each other"))?;
    Ok(encoded)
}

fn producer(reader: &mut Reader<'_>) -> Result<(ProducerId, ProducerEntry), Corrupt> {
    let id = ProducerId(reader.i64()?);
    let entry = ProducerEntry {
        epoch: ProducerEpoch(i16::from_be_bytes(reader.array()?)),
        batches: reader.list(batch)?.into(),
        appended_at: Millis(reader.i64()?),
        may_have_gap: reader.bool()?,
        last_marker: None,
    };
    Ok((id, entry))
}

fn batch(reader: &mut Reader<'_>) -> Result<BatchSpan, Corrupt> {
    Ok(BatchSpan {
        first_sequence: Sequence(reader.i32()?),
        last_sequence: Sequence(reader.i32()?),
        first_offset: Offset(reader.i64()?),
        last_offset: Offset(reader.i64()?),
        timestamp: Millis(reader.i64()?),
    })
}
