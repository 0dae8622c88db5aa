//! Converts a producer's message set into one batch. Messages stream from the decompressor into the compressor, so
//! memory depends only on the length of the batch.

use bytes::{BufMut, Bytes, BytesMut};
use flate2::Crc;

use super::{COMPRESSION_MASK, Format, MAGIC_AT, PREFIX_LEN, SIZE_END};
use crate::batch::encoder::BatchEncoder;
use crate::batch::plain_reader::{PlainReader, PlainReaderError};
use crate::batch::{Batch, BatchError, BatchHeader, CLIENT_BUFFER_MAX, Recompression};
use crate::compression::{Codec, Compression, DecompressError, Decompressor, with_lz4_header_checksum};
use crate::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use crate::wire::{Reader, WireError, put_varint, put_varlong};

/// From this version on, Produce carries only batches.
const BATCHES_ONLY_FROM: i16 = 3;
/// Kafka's `RecordBatch.NO_TIMESTAMP`.
const NO_TIMESTAMP: i64 = -1;
/// Bytes of records that go to the compressor at once.
const CHUNK: usize = 32 << 10;

/// Returns whether the records of a Produce request of this version are a message set. Like Kafka, versions before 3 accept a
/// batch too.
pub fn is_message_set(records: &[u8], version: i16) -> bool {
    version < BATCHES_ONLY_FROM
        && records.get(MAGIC_AT).is_some_and(|magic| Format::from_magic(*magic).is_some())
}

/// Returns the most memory that a decompressor of [`up_convert`] takes, in bytes. 0 if the set has no wrapper.
pub fn up_convert_memory(set: &Bytes) -> usize {
    let wrappers =
        Outer::new(set).map_while(Result::ok).filter_map(|message| wrapped(&message).ok().flatten());
    wrappers.map(|(codec, compressed)| Decompressor::memory(codec, &compressed)).max().unwrap_or(0)
}

/// Converts a message set into a batch of at most `len_max` bytes, with `codec` or else that of its first wrapper. Checks the
/// CRC of each message, and ignores its offset. Messages of format v0 get the timestamp `now` (Unix ms).
pub fn up_convert(
    set: &Bytes,
    now: i64,
    len_max: usize,
    mut codec: Option<Codec>,
) -> Result<Batch, BatchError> {
    for message in Outer::new(set) {
        if let Some((compression, _)) = wrapped(&message?)? {
            codec = codec.or(Some(compression.into()));
        }
    }

    let codec = codec.unwrap_or(Compression::None.into());
    let mut writer = BatchWriter::new(Recompression { codec, len_max }, now)?;
    let mut decompressed = 0;
    for message in Outer::new(set) {
        let message = message?;
        let (codec, bytes) = match wrapped(&message)? {
            None => (Compression::None, message),
            Some((codec, compressed)) => (codec, open_wrapper(&message, codec, compressed)?),
        };
        let plain = PlainReader::from_parts(codec, bytes, CLIENT_BUFFER_MAX.saturating_sub(decompressed));
        let mut plain = plain.map_err(|error| writer.invalid(PlainReaderError::Decompress(error)))?;
        // A wrapper without messages is malformed.
        writer.add(&mut plain)?;
        while !plain.at_end().map_err(|error| writer.invalid(error))? {
            writer.add(&mut plain)?;
        }
        decompressed += plain.position();
    }
    writer.finish()
}

/// Splits a set into its messages, without opening wrappers. Ends after an error.
struct Outer {
    rest: Bytes,
}

impl Outer {
    fn new(set: &Bytes) -> Outer {
        Outer { rest: set.clone() }
    }
}

impl Iterator for Outer {
    type Item = Result<Bytes, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let have = self.rest.len();
        if have == 0 {
            return None;
        }
        let prefix = self.rest.first_chunk().ok_or(BatchError::Truncated { have, need: PREFIX_LEN });
        Some(match prefix.and_then(Prefix::parse) {
            Ok(prefix) if prefix.len <= have => Ok(self.rest.split_to(prefix.len)),
            failed => {
                self.rest.clear();
                failed.and_then(|prefix| Err(BatchError::Truncated { have, need: prefix.len }))
            }
        })
    }
}

/// The first fields of a message.
struct Prefix {
    /// The length of the whole message, in bytes.
    len: usize,
    crc: u32,
    format: Format,
    codec: Compression,
}

impl Prefix {
    fn parse(bytes: &[u8; PREFIX_LEN]) -> Result<Prefix, BatchError> {
        let [.., s0, s1, s2, s3, c0, c1, c2, c3, magic, attributes] = *bytes;
        let format = Format::from_magic(magic).ok_or(BatchError::BadMagic(magic as i8))?;
        let size = i32::from_be_bytes([s0, s1, s2, s3]);
        let len = usize::try_from(size).ok().map(|size| SIZE_END + size);
        let len = len.filter(|len| *len >= format.overhead()).ok_or(BatchError::BadLength(size))?;
        let codec = match Compression::from_code(attributes & COMPRESSION_MASK) {
            None => return Err(BatchError::BadCompression(attributes & COMPRESSION_MASK)),
            Some(Compression::Zstd) => return Err(BatchError::ZstdTooEarly),
            Some(codec) => codec,
        };
        Ok(Prefix { len, crc: u32::from_be_bytes([c0, c1, c2, c3]), format, codec })
    }

    fn from_message(message: &[u8]) -> Result<Prefix, BatchError> {
        let Some(prefix) = message.first_chunk() else {
            return Err(BatchError::Truncated { have: message.len(), need: PREFIX_LEN });
        };
        Prefix::parse(prefix)
    }

    fn check_crc(&self, actual: &Crc) -> Result<(), BatchError> {
        match actual.sum() {
            actual if actual == self.crc => Ok(()),
            actual => Err(BatchError::CrcMismatch { expected: self.crc, actual }),
        }
    }
}

/// Returns the codec and the value of a wrapper. Returns `None` if the message is not compressed.
fn wrapped(message: &Bytes) -> Result<Option<(Compression, Bytes)>, BatchError> {
    let prefix = Prefix::from_message(message)?;
    if prefix.codec == Compression::None {
        return Ok(None);
    }

    let mut reader = Reader::new(message);
    let mut value = || -> Result<Bytes, WireError> {
        reader.take(prefix.format.overhead() - 8)?;
        let key_len = reader.long_len(false)?;
        reader.take(key_len.unwrap_or(0))?;
        let value_len = reader.long_len(false)?.ok_or(WireError::NegativeLength)?;
        let value = reader.take_bytes(value_len)?;
        reader.finish().map(|()| value)
    };
    let value = value().map_err(|_| BatchError::BadLength((message.len() - SIZE_END) as i32))?;
    Ok(Some((prefix.codec, value)))
}

/// Checks the CRC of a wrapper, and returns its value as the decompressor needs it.
fn open_wrapper(message: &[u8], codec: Compression, compressed: Bytes) -> Result<Bytes, BatchError> {
    let prefix = Prefix::from_message(message)?;
    let mut crc = Crc::new();
    crc.update(message.get(MAGIC_AT..).unwrap_or_default());
    prefix.check_crc(&crc)?;
    Ok(match (prefix.format, codec) {
        (Format::V0, Compression::Lz4) => with_lz4_header_checksum(&compressed),
        _ => compressed,
    })
}

/// Writes the records of a batch.
struct BatchWriter {
    encoder: BatchEncoder,
    /// Bytes that the encoder has not received yet.
    chunk: BytesMut,
    /// The fields of the current record before its key.
    fields: BytesMut,
    now: i64,
    count: i32,
    base_timestamp: Option<i64>,
    max_timestamp: i64,
}

impl BatchWriter {
    fn new(target: Recompression, now: i64) -> Result<BatchWriter, BatchError> {
        Ok(BatchWriter {
            encoder: BatchEncoder::new(target)?,
            chunk: BytesMut::new(),
            fields: BytesMut::new(),
            now,
            count: 0,
            base_timestamp: None,
            max_timestamp: NO_TIMESTAMP,
        })
    }

    /// Converts the next message of `plain`, which must not be a wrapper.
    fn add(&mut self, plain: &mut PlainReader) -> Result<(), BatchError> {
        let malformed = BatchError::BadRecord(self.count);
        let mut crc = Crc::new();
        let start: [u8; PREFIX_LEN] = plain.array().map_err(|error| self.invalid(error))?;
        crc.update(&start[MAGIC_AT..]);
        let prefix = Prefix::parse(&start)?;
        if prefix.codec != Compression::None {
            return Err(malformed);
        }

        let timestamp = match prefix.format {
            Format::V0 => self.now,
            Format::V1 => i64::from_be_bytes(self.field(plain, &mut crc)?),
        };
        // The value's length follows from the message size and the key's length, so the record's length is known before the key
        // is read.
        let key_len = i32::from_be_bytes(self.field(plain, &mut crc)?);
        let contents = (prefix.len - prefix.format.overhead()) as i32;
        if !(-1..=contents).contains(&key_len) {
            return Err(BatchError::BadLength((prefix.len - SIZE_END) as i32));
        }

        let value_bytes = contents - key_len.max(0);
        self.begin_record(timestamp, key_len, value_bytes)?;
        self.copy(plain, key_len.max(0), &mut crc)?;
        let value_len = i32::from_be_bytes(self.field(plain, &mut crc)?);
        if value_len < -1 || value_len.max(0) != value_bytes {
            return Err(BatchError::BadLength((prefix.len - SIZE_END) as i32));
        }
        put_varint(&mut self.chunk, value_len);
        self.copy(plain, value_bytes, &mut crc)?;
        self.chunk.put_u8(0); // no headers
        prefix.check_crc(&crc)?;
        self.count += 1;
        self.encode_from(CHUNK)
    }

    /// Writes a record's fields up to the length of its key.
    fn begin_record(&mut self, timestamp: i64, key_len: i32, value_bytes: i32) -> Result<(), BatchError> {
        let malformed = BatchError::BadRecord(self.count);
        let base = *self.base_timestamp.get_or_insert(timestamp);
        self.max_timestamp = self.max_timestamp.max(timestamp);
        self.fields.clear();
        self.fields.put_u8(0); // attributes: none are defined
        put_varlong(&mut self.fields, timestamp.checked_sub(base).ok_or(malformed)?);
        put_varint(&mut self.fields, self.count);
        put_varint(&mut self.fields, key_len);

        let before_key = self.fields.len();
        // The lengths of null and of an empty value take one byte each.
        put_varint(&mut self.fields, value_bytes);
        let content_len = key_len.max(0) as usize + value_bytes as usize;
        let header_count_len = 1;
        let len = self.fields.len() + content_len + header_count_len;
        put_varint(&mut self.chunk, i32::try_from(len).map_err(|_| malformed)?);
        self.chunk.put_slice(&self.fields[..before_key]);
        Ok(())
    }

    fn field<const N: usize>(&self, plain: &mut PlainReader, crc: &mut Crc) -> Result<[u8; N], BatchError> {
        let bytes: [u8; N] = plain.array().map_err(|error| self.invalid(error))?;
        crc.update(&bytes);
        Ok(bytes)
    }

    /// Copies a key or a value of `len` bytes.
    fn copy(&mut self, plain: &mut PlainReader, len: i32, crc: &mut Crc) -> Result<(), BatchError> {
        let mut left = len as usize;
        while left > 0 {
            let some = match plain.some(left.min(CHUNK)) {
                Ok(some) => some,
                Err(error) => return Err(self.invalid(error)),
            };
            crc.update(some);
            self.chunk.put_slice(some);
            left -= some.len();
            self.encode_from(CHUNK)?;
        }
        Ok(())
    }

    /// Passes the chunk to the encoder if it has at least `len` bytes.
    fn encode_from(&mut self, len: usize) -> Result<(), BatchError> {
        if self.chunk.len() >= len {
            self.encoder.write(&self.chunk)?;
            self.chunk.clear();
        }
        Ok(())
    }

    /// Returns the error for the current message, if its bytes cannot be read.
    fn invalid(&self, error: PlainReaderError) -> BatchError {
        match error {
            PlainReaderError::Copy(error) => error,
            PlainReaderError::Wire(_) => BatchError::BadRecord(self.count),
            PlainReaderError::Decompress(DecompressError::Malformed { .. }) => BatchError::NotOfCodec,
            PlainReaderError::Decompress(DecompressError::TooLarge { .. }) => {
                BatchError::Oversized(CLIENT_BUFFER_MAX)
            }
        }
    }

    fn finish(mut self) -> Result<Batch, BatchError> {
        self.encode_from(0)?;
        let base_timestamp = self.base_timestamp.ok_or(BatchError::NotOneBatch(0))?;
        self.encoder.finish(BatchHeader {
            base_offset: Offset::ZERO,
            length: 0,
            leader_epoch: LeaderEpoch::NONE,
            magic: BatchHeader::MAGIC,
            crc: 0,
            attributes: 0,
            last_offset_delta: self.count - 1,
            base_timestamp,
            max_timestamp: self.max_timestamp,
            producer_id: ProducerId::NONE,
            producer_epoch: ProducerEpoch::NONE,
            base_sequence: Sequence::NONE,
            record_count: self.count,
        })
    }
}
