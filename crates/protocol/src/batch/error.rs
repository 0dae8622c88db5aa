//! What can be wrong with a record batch, and the error code that the client gets for it.

use thiserror::Error;

use crate::types::ErrorCode;

/// Why a batch cannot be appended to a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum BatchError {
    /// The bytes end before the end of the batch.
    #[error("the batch needs {need} bytes and has {have}")]
    Truncated {
        /// Bytes that are there.
        have: usize,
        /// Length of the batch, or of its header.
        need: usize,
    },
    /// Not format v2. Only Produce 0 to 2 may carry the formats 0 and 1.
    #[error("magic {0} is not supported")]
    BadMagic(i8),
    /// The length field is smaller than a header, or disagrees with the key and value of a message.
    #[error("the batch length {0} does not match its content")]
    BadLength(i32),
    /// The CRC does not match the content.
    #[error("the CRC is {actual:#010x}, the header says {expected:#010x}")]
    CrcMismatch {
        /// The CRC in the header.
        expected: u32,
        /// The CRC of the bytes.
        actual: u32,
    },
    /// The record count is negative, or zero where it may not be.
    #[error("the record count {0} is invalid")]
    BadCount(i32),
    /// The last offset delta is negative, exceeds the offset's type, or disagrees with the record count.
    #[error("the last offset delta {0} is invalid")]
    BadOffsetDelta(i32),
    /// A base offset below zero.
    #[error("the base offset {0} is negative")]
    BadBaseOffset(i64),
    /// No codec has this compression code.
    #[error("compression {0} is unknown")]
    BadCompression(u8),
    /// A partition in a Produce request has no batch, or more than one. Produce 3 and later require exactly one.
    #[error("a produce request carries exactly one batch for a partition, not {0}")]
    NotOneBatch(usize),
    /// A client sent a control batch, which only brokers may write.
    #[error("clients are not allowed to write control records")]
    Control,
    /// A producer id without an epoch or a sequence, a transaction without a producer id, or an id below -1.
    #[error("the batch has an invalid producer id, epoch or sequence")]
    BadProducer,
    /// A record is malformed, or its offset delta is not the next one.
    #[error("record {0} of the batch is malformed")]
    BadRecord(i32),
    /// The records do not decompress: they are corrupt, uncompressed, or compressed by another codec than the header
    /// names.
    #[error("the records do not match the compression type in the batch's attributes")]
    NotOfCodec,
    /// The records decompress to more than a client can read.
    #[error("the records decompress to more than {0} bytes")]
    Oversized(u64),
    /// zstd in a request older than Produce 7 (KIP-110): consumers from that time cannot read it.
    #[error("zstd needs Produce version 7 or later")]
    ZstdTooEarly,
    /// The batch exceeds its limit after a conversion to another codec or format.
    #[error(
        "the batch exceeds max.message.bytes after its conversion to the topic's compression.type or format"
    )]
    TooLarge,
    /// A codec's library failed to compress.
    #[error("cannot compress the records: {0}")]
    Compress(std::io::ErrorKind),
}

impl BatchError {
    /// Returns the code that Kafka 4 returns to a producer (`ProduceRequest.validateRecords`, `LogValidator`,
    /// `ByteBufferLogInputStream`). Producers retry after CORRUPT_MESSAGE, so it stands only for errors that a retry may correct.
    pub fn error_code(&self) -> ErrorCode {
        match self {
            BatchError::BadMagic(0 | 1) => ErrorCode::InvalidRecord,
            BatchError::BadMagic(_) | BatchError::BadLength(_) | BatchError::CrcMismatch { .. } => {
                ErrorCode::CorruptMessage
            }
            BatchError::Truncated { .. }
            | BatchError::BadCount(_)
            | BatchError::BadOffsetDelta(_)
            | BatchError::BadBaseOffset(_)
            | BatchError::NotOneBatch(_)
            | BatchError::Control
            | BatchError::BadRecord(_)
            | BatchError::NotOfCodec
            | BatchError::Oversized(_)
            | BatchError::BadProducer => ErrorCode::InvalidRecord,
            BatchError::BadCompression(_) | BatchError::ZstdTooEarly => ErrorCode::UnsupportedCompressionType,
            BatchError::TooLarge => ErrorCode::MessageTooLarge,
            BatchError::Compress(_) => ErrorCode::UnknownServerError,
        }
    }

    /// Returns the index of the invalid record in the batch, from 0, if the error concerns one record (KIP-467).
    pub fn record_index(&self) -> Option<i32> {
        match self {
            BatchError::BadRecord(index) => Some(*index),
            _ => None,
        }
    }

    /// Returns whether Kafka detects the error in the request itself, before it looks for the partition
    /// (`ProduceRequest.validateRecords`).
    pub fn is_request_error(&self) -> bool {
        matches!(self, BatchError::NotOneBatch(_) | BatchError::BadMagic(0 | 1) | BatchError::ZstdTooEarly)
    }
}
