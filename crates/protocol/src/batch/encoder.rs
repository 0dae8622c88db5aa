//! Compresses records into a batch of limited length. The length is checked as the output grows, since a few kilobytes of one
//! codec can be gigabytes in another.

use super::rewrite::assemble;
use super::{Batch, BatchError, BatchHeader, HEADER_LEN};
use crate::compression::{Codec, Compression, Encoder};

/// The bytes of records that are compressed between two checks of the length.
const CHUNK: usize = 64 << 10;

/// The form in which a batch is to be stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Recompression {
    /// The codec of the new batch.
    pub codec: Codec,
    /// The most bytes that the new batch may have, with its header.
    pub len_max: usize,
}

pub(super) struct BatchEncoder {
    /// The encoder's buffer begins with space for the header.
    encoder: Encoder,
    compression: Compression,
    len_max: usize,
}

fn failure(error: std::io::Error) -> BatchError {
    BatchError::Compress(error.kind())
}

impl BatchEncoder {
    pub fn new(target: Recompression) -> Result<BatchEncoder, BatchError> {
        Ok(BatchEncoder {
            encoder: Encoder::new(target.codec, vec![0; HEADER_LEN]).map_err(failure)?,
            compression: target.codec.compression,
            len_max: target.len_max.min(i32::MAX as usize),
        })
    }

    /// Adds the next bytes of the records.
    pub fn write(&mut self, plain: &[u8]) -> Result<(), BatchError> {
        for chunk in plain.chunks(CHUNK) {
            self.encoder.write(chunk).map_err(failure)?;
            if self.encoder.written() > self.len_max {
                return Err(BatchError::TooLarge);
            }
        }
        Ok(())
    }

    /// Returns the batch with this header, whose compression type, length and CRC are replaced.
    pub fn finish(self, mut header: BatchHeader) -> Result<Batch, BatchError> {
        let mut bytes = self.encoder.finish().map_err(failure)?;
        if bytes.len() > self.len_max {
            return Err(BatchError::TooLarge);
        }
        // Memory budgets count the length, not the capacity.
        bytes.shrink_to_fit();
        header.set_compression(self.compression);
        Ok(assemble(header, bytes))
    }
}
