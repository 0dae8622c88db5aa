//! Validation of batches from producers, like Kafka's `ProduceRequest.validateRecords` and
//! `LogValidator.validateBatch`. `norn_core` checks what a topic's configuration requires of single records.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::encoder::BatchEncoder;
use super::plain_reader::PlainReader;
use super::scan::scan_plain;
use super::{Batch, BatchError, HEADER_LEN, Recompression, RecordError, RecordInfo};
use crate::compression::{Compression, DecompressError};
use crate::types::ProducerId;

/// The first Produce version whose clients may send zstd (KIP-110).
const ZSTD_FROM: i16 = 7;

/// Kafka's `RecordBatch.NO_TIMESTAMP`.
const NO_TIMESTAMP: i64 = -1;

/// The magic numbers of the codecs. Snappy's raw format has none.
const GZIP: &[u8] = &[0x1f, 0x8b];
const LZ4_FRAME: &[u8] = &[0x04, 0x22, 0x4d, 0x18];
const ZSTD: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
/// A skippable zstd frame: its first byte is any of sixteen values.
const ZSTD_SKIPPED: &[u8] = &[0x2a, 0x4d, 0x18];

/// Returns the single batch of a partition in a Produce request of this version, with a valid header. [`validate_records`] checks
/// its records. Null counts as no batch.
pub fn produced_batch(records: Option<Bytes>, version: i16) -> Result<Batch, BatchError> {
    let mut batches = Batch::split_all(records.unwrap_or_default())?;
    match (batches.pop(), batches.len()) {
        (Some(batch), 0) => {
            check_header(&batch)?;
            if version < ZSTD_FROM && batch.header.compression()? == Compression::Zstd {
                return Err(BatchError::ZstdTooEarly);
            }
            Ok(batch)
        }
        (last, others) => Err(BatchError::NotOneBatch(others + usize::from(last.is_some()))),
    }
}

fn check_header(batch: &Batch) -> Result<(), BatchError> {
    let header = &batch.header;
    if header.record_count <= 0 {
        return Err(BatchError::BadCount(header.record_count));
    }
    if header.last_offset_delta != header.record_count - 1 {
        return Err(BatchError::BadOffsetDelta(header.last_offset_delta));
    }
    if header.is_control() {
        return Err(BatchError::Control);
    }

    let valid_producer = match header.producer_id {
        // Without a producer id, epoch and sequence mean nothing: librdkafka sends -1 and -1, sarama -1 and 0,
        // kafkajs 0 and 0.
        ProducerId::NONE => !header.is_transactional(),
        id => id.is_some() && header.producer_epoch.0 >= 0 && header.base_sequence.0 >= 0,
    };
    if !valid_producer {
        return Err(BatchError::BadProducer);
    }

    let records = &batch.bytes[HEADER_LEN..];
    let matches_codec = match header.compression()? {
        Compression::None => true,
        Compression::Gzip => records.starts_with(GZIP),
        Compression::Snappy => !records.is_empty(),
        Compression::Lz4 => records.starts_with(LZ4_FRAME),
        Compression::Zstd => records.starts_with(ZSTD) || records.get(1..4) == Some(ZSTD_SKIPPED),
    };
    if !matches_codec {
        return Err(BatchError::NotOfCodec);
    }
    Ok(())
}

/// Checks that a produced batch contains the records that its header counts, with consecutive offset deltas. A batch
/// that consumers cannot read would stop each of them at its offset. Passes each record to `inspect`.
///
/// Returns the batch with the largest timestamp of its records, which some producers leave unset. Timestamp limits,
/// retention and searches by time rely on this header field. Kafka's `LogValidator` sets it as well.
///
/// With a `target`, the same pass compresses the records again. Their decompressed bytes do not change.
///
/// Returns `None` if the records decompress to more than `limit` bytes; with [`super::CLIENT_BUFFER_MAX`] this is an
/// error instead.
pub fn validate_records(
    batch: &Batch,
    target: Option<Recompression>,
    limit: u64,
    inspect: impl FnMut(&RecordInfo),
) -> Option<Result<Batch, BatchError>> {
    match validated(batch, target, limit, inspect) {
        Err(error) if error.is_over_limit() && limit < super::CLIENT_BUFFER_MAX => None,
        result => Some(result.map_err(|error| records_error(error, batch.header.record_count))),
    }
}

fn validated(
    batch: &Batch,
    target: Option<Recompression>,
    limit: u64,
    mut inspect: impl FnMut(&RecordInfo),
) -> Result<Batch, RecordError> {
    let mut plain = PlainReader::new(&batch.header, &batch.bytes, limit)?;
    if let Some(target) = target {
        plain.copy_to(BatchEncoder::new(target)?);
    }

    let mut latest = NO_TIMESTAMP;
    let mut misnumbered = None;
    scan_plain(&batch.header, &mut plain, |record| {
        if record.offset_delta != record.index {
            misnumbered = Some(record.index);
            return ControlFlow::Break(());
        }
        latest = latest.max(record.timestamp);
        inspect(record);
        ControlFlow::Continue(())
    })?;
    if let Some(index) = misnumbered {
        return Err(BatchError::BadRecord(index).into());
    }

    let Some(encoder) = plain.into_copy()? else { return Ok(batch.clone().with_create_time(latest)) };
    let mut header = batch.header;
    header.set_create_time(latest);
    Ok(encoder.finish(header)?)
}

/// Returns the error of a batch whose records cannot be read.
fn records_error(error: RecordError, count: i32) -> BatchError {
    match error {
        RecordError::Batch(error) => error,
        RecordError::Malformed { index, .. }
        | RecordError::Length(index)
        | RecordError::OutOfRange(index) => BatchError::BadRecord(index),
        RecordError::TrailingBytes => BatchError::BadCount(count),
        RecordError::Decompress(DecompressError::TooLarge { limit }) => BatchError::Oversized(limit),
        RecordError::Decompress(DecompressError::Malformed { .. })
        | RecordError::Unbuildable(..)
        | RecordError::Compress(_) => BatchError::NotOfCodec,
    }
}
