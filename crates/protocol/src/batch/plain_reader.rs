//! Reads the decompressed bytes of a batch's records. They are decompressed chunk by chunk, so that memory does not depend on
//! their total size.

use bytes::{BufMut, Bytes, BytesMut};

use super::encoder::BatchEncoder;
use super::{BatchError, BatchHeader, HEADER_LEN, RecordError};
use crate::compression::{Compression, DecompressError, Decompressor};
use crate::wire::WireError;

/// The largest chunk, in bytes.
const CHUNK_MAX: usize = 64 << 10;
const CHUNK_MIN: usize = 1 << 10;
/// The usual compression ratio of short records. It determines the chunk's size.
const RATIO: usize = 8;

/// A position in the decompressed bytes of a batch's records.
pub(super) struct PlainReader {
    source: Source,
    /// Position in the chunk.
    at: usize,
    /// Decompressed bytes before the chunk.
    before_chunk: u64,
    /// The most bytes that may be decompressed.
    limit: u64,
    /// The encoder that gets each decompressed chunk.
    copy: Option<Box<BatchEncoder>>,
}

enum Source {
    /// Uncompressed records, as a single chunk.
    Whole(Bytes),
    Compressed {
        decoder: Box<Decompressor>,
        chunk: Box<[u8]>,
        len: usize,
    },
}

/// Why the next field cannot be read.
#[derive(Debug)]
pub(super) enum PlainReaderError {
    /// The field is truncated or malformed.
    Wire(WireError),
    /// The records do not decompress, or exceed the limit.
    Decompress(DecompressError),
    /// The encoder of the copy has failed.
    Copy(BatchError),
}

impl From<WireError> for PlainReaderError {
    fn from(error: WireError) -> Self {
        PlainReaderError::Wire(error)
    }
}

impl PlainReaderError {
    /// Returns the error for the record with this index.
    pub(super) fn at(self, index: i32) -> RecordError {
        match self {
            PlainReaderError::Wire(source) => RecordError::Malformed { index, source },
            PlainReaderError::Decompress(error) => error.into(),
            PlainReaderError::Copy(error) => error.into(),
        }
    }
}

impl PlainReader {
    /// Creates a reader for the records of `batch`, whose header is `header`. It reads at most `limit` bytes.
    pub(super) fn new(header: &BatchHeader, batch: &Bytes, limit: u64) -> Result<PlainReader, RecordError> {
        let compressed = batch.slice(HEADER_LEN.min(batch.len())..);
        Ok(PlainReader::from_parts(header.compression()?, compressed, limit)?)
    }

    /// Creates a reader for the content of `compressed`. It reads at most `limit` bytes.
    pub(super) fn from_parts(
        codec: Compression,
        compressed: Bytes,
        limit: u64,
    ) -> Result<PlainReader, DecompressError> {
        let source = match codec {
            Compression::None if compressed.len() as u64 > limit => {
                return Err(DecompressError::TooLarge { limit });
            }
            Compression::None => Source::Whole(compressed),
            codec => {
                let chunk = compressed.len().saturating_mul(RATIO).clamp(CHUNK_MIN, CHUNK_MAX);
                let decoder = Box::new(Decompressor::new(codec, compressed)?);
                Source::Compressed { decoder, chunk: vec![0; chunk].into(), len: 0 }
            }
        };
        Ok(PlainReader { source, at: 0, before_chunk: 0, limit, copy: None })
    }

    /// Makes a new reader pass all bytes to `encoder` too, so that one decompression serves both.
    pub(super) fn copy_to(&mut self, encoder: BatchEncoder) {
        self.copy = Some(Box::new(encoder));
    }

    /// Returns the encoder of [`PlainReader::copy_to`] with all bytes, after the reader has reached its end.
    pub(super) fn into_copy(self) -> Result<Option<Box<BatchEncoder>>, BatchError> {
        let Some(mut encoder) = self.copy else { return Ok(None) };
        if let Source::Whole(bytes) = &self.source {
            encoder.write(bytes)?;
        }
        Ok(Some(encoder))
    }

    /// Returns the number of bytes read.
    pub(super) fn position(&self) -> u64 {
        self.before_chunk + self.at as u64
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        match &self.source {
            Source::Whole(bytes) => bytes,
            Source::Compressed { chunk, len, .. } => &chunk[..*len],
        }
    }

    /// Decompresses the next chunk, after the current one has been read. Returns false if there is none.
    #[cold]
    fn refill(&mut self) -> Result<bool, PlainReaderError> {
        let Source::Compressed { decoder, chunk, len } = &mut self.source else { return Ok(false) };
        let read = decoder.read(chunk).map_err(PlainReaderError::Decompress)?;
        if read > 0 {
            self.before_chunk += *len as u64;
            self.at = 0;
            *len = read;
        }
        if self.before_chunk + *len as u64 > self.limit {
            return Err(PlainReaderError::Decompress(DecompressError::TooLarge { limit: self.limit }));
        }
        if let Some(encoder) = &mut self.copy {
            encoder.write(&chunk[..read]).map_err(PlainReaderError::Copy)?;
        }
        Ok(read > 0)
    }

    /// Returns whether all bytes have been read.
    pub(super) fn at_end(&mut self) -> Result<bool, PlainReaderError> {
        Ok(self.at == self.chunk().len() && !self.refill()?)
    }

    #[inline]
    pub(super) fn byte(&mut self) -> Result<u8, PlainReaderError> {
        if let Some(byte) = self.chunk().get(self.at) {
            let byte = *byte;
            self.at += 1;
            return Ok(byte);
        }
        if self.refill()? { self.byte() } else { Err(WireError::Truncated.into()) }
    }

    /// Reads a zigzag varint of 64 bits (ten bytes at most).
    #[inline]
    pub(super) fn varlong(&mut self) -> Result<i64, PlainReaderError> {
        let mut value = 0u64;
        for i in 0..10 {
            let byte = self.byte()?;
            if i == 9 && byte > 1 {
                return Err(WireError::BadVarint.into());
            }
            value |= u64::from(byte & 0x7f) << (7 * i);
            if byte < 0x80 {
                return Ok(((value >> 1) as i64) ^ -((value & 1) as i64));
            }
        }
        Err(WireError::BadVarint.into())
    }

    /// Reads a zigzag varint of 32 bits (five bytes at most).
    #[inline]
    pub(super) fn varint(&mut self) -> Result<i32, PlainReaderError> {
        let mut value = 0u32;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.byte()?;
            if shift == 28 && byte > 0x0f {
                return Err(WireError::BadVarint.into());
            }
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(((value >> 1) as i32) ^ -((value & 1) as i32));
            }
        }
        Err(WireError::BadVarint.into())
    }

    /// Reads a length that is not negative.
    #[inline]
    pub(super) fn length(&mut self) -> Result<u64, PlainReaderError> {
        u64::try_from(self.varint()?).map_err(|_| WireError::NegativeLength.into())
    }

    /// Skips `len` bytes.
    #[inline]
    pub(super) fn skip(&mut self, mut len: u64) -> Result<(), PlainReaderError> {
        loop {
            let here = (self.chunk().len() - self.at) as u64;
            if len <= here {
                self.at += len as usize;
                return Ok(());
            }
            self.at = self.chunk().len();
            len -= here;
            if !self.refill()? {
                return Err(WireError::Truncated.into());
            }
        }
    }

    /// Reads the next bytes as far as they are in one chunk: at least one, and at most `len_max`, which is not 0.
    #[inline]
    pub(super) fn some(&mut self, len_max: usize) -> Result<&[u8], PlainReaderError> {
        if self.at_end()? {
            return Err(WireError::Truncated.into());
        }
        let from = self.at;
        self.at += len_max.min(self.chunk().len() - from);
        Ok(&self.chunk()[from..self.at])
    }

    /// Reads a field of fixed length.
    #[inline]
    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], PlainReaderError> {
        let mut field = [0; N];
        let mut filled = 0;
        while filled < N {
            let some = self.some(N - filled)?;
            field[filled..filled + some.len()].copy_from_slice(some);
            filled += some.len();
        }
        Ok(field)
    }

    /// Reads `len` bytes. Memory grows with the bytes that exist, since `len` may be wrong.
    pub(super) fn take(&mut self, len: u64) -> Result<Bytes, PlainReaderError> {
        if let Source::Whole(bytes) = &self.source {
            let bytes = bytes.clone();
            let from = self.at;
            self.skip(len)?;
            return Ok(bytes.slice(from..self.at));
        }
        let mut taken = BytesMut::new();
        let mut left = len;
        loop {
            let here = &self.chunk()[self.at..];
            let some = left.min(here.len() as u64) as usize;
            taken.put_slice(&here[..some]);
            self.at += some;
            left -= some as u64;
            if left == 0 {
                return Ok(taken.freeze());
            }
            if !self.refill()? {
                return Err(WireError::Truncated.into());
            }
        }
    }
}
