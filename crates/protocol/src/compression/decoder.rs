//! Streaming decompression. A decoder holds at most its window or one block, regardless of the sizes that the compressed data
//! declares.

use std::io::{self, Cursor, Read};

use bytes::Bytes;

use super::snappy::{self, SnappyReader};
use super::zstd_reader::ZstdReader;
use super::{Compression, DecompressError};

/// The largest window of any zstd level (level 22). It is the library's default, but set explicitly, since it bounds
/// the memory that a frame's header can make the library reserve.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;
const ZSTD_MAGIC: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
const LZ4_MAGIC: &[u8] = &[0x04, 0x22, 0x4d, 0x18];
/// Memory of a zstd decoder's tables and block buffer.
const ZSTD_BASE: usize = 512 << 10;
/// Memory of zlib's window and tables.
const GZIP_MEMORY: usize = 64 << 10;
/// Memory of two blocks of the largest size, and of the bytes read ahead.
const LZ4_MEMORY: usize = 9 << 20;

/// Decompresses a byte string from its start.
pub struct Decompressor {
    codec: Compression,
    inner: Inner,
}

enum Inner {
    Plain(Cursor<Bytes>),
    // A gzip stream may have several members, as in Java's GZIPInputStream.
    Gzip(Box<flate2::bufread::MultiGzDecoder<Cursor<Bytes>>>),
    Snappy(SnappyReader),
    /// `None` once the frame has ended.
    Lz4(Option<lz4::Decoder<Cursor<Bytes>>>),
    Zstd(ZstdReader),
}

impl Decompressor {
    /// Starts to decompress `compressed`. Fails only if the codec's library does (out of memory).
    pub fn new(codec: Compression, compressed: Bytes) -> Result<Decompressor, DecompressError> {
        let inner = open(codec, Cursor::new(compressed)).map_err(|error| malformed(codec, &error))?;
        Ok(Decompressor { codec, inner })
    }

    /// Reads at most `out.len()` bytes; 0 at the end, unless `out` is empty.
    pub fn read(&mut self, out: &mut [u8]) -> Result<usize, DecompressError> {
        let read = match &mut self.inner {
            Inner::Plain(bytes) => bytes.read(out),
            Inner::Gzip(decoder) => decoder.read(out),
            Inner::Snappy(decoder) => decoder.read(out),
            Inner::Lz4(decoder) => read_lz4(decoder, out),
            Inner::Zstd(decoder) => decoder.read(out),
        };
        read.map_err(|error| malformed(self.codec, &error))
    }

    /// Returns the most memory that decompressing `compressed` takes, in bytes.
    pub fn memory(codec: Compression, compressed: &Bytes) -> usize {
        match codec {
            Compression::None => 0,
            Compression::Gzip => GZIP_MEMORY,
            Compression::Snappy => snappy::largest_block(compressed).max(GZIP_MEMORY),
            Compression::Lz4 => LZ4_MEMORY,
            Compression::Zstd => zstd_window(compressed).unwrap_or(1 << ZSTD_WINDOW_LOG_MAX) + ZSTD_BASE,
        }
    }
}

fn open(codec: Compression, compressed: Cursor<Bytes>) -> io::Result<Inner> {
    Ok(match codec {
        Compression::None => Inner::Plain(compressed),
        Compression::Gzip => Inner::Gzip(Box::new(flate2::bufread::MultiGzDecoder::new(compressed))),
        Compression::Snappy => Inner::Snappy(SnappyReader::new(compressed.into_inner())),
        Compression::Lz4 => {
            check_lz4_frame(compressed.get_ref())?;
            Inner::Lz4(Some(lz4::Decoder::new(compressed)?))
        }
        Compression::Zstd => Inner::Zstd(ZstdReader::new(compressed.into_inner(), ZSTD_WINDOW_LOG_MAX)?),
    })
}

fn malformed(codec: Compression, error: &io::Error) -> DecompressError {
    DecompressError::Malformed { codec, reason: error.to_string() }
}

/// Rejects frames that liblz4 reads but Kafka's Java consumers do not (`Lz4BlockInputStream`): such a batch would
/// stop a consumer for ever.
fn check_lz4_frame(compressed: &[u8]) -> io::Result<()> {
    let invalid = |reason: &str| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    let Some(header) = compressed.strip_prefix(LZ4_MAGIC) else {
        return invalid("the bytes do not begin with an LZ4 frame");
    };
    // The first byte of the frame descriptor: version, independent blocks, checksums, size, reserved, dictionary.
    match header.first() {
        Some(flags) if flags & 0x20 == 0 => invalid("the blocks of the LZ4 frame depend on each other"),
        Some(flags) if flags & 0x01 != 0 => invalid("the LZ4 frame needs a dictionary"),
        _ => Ok(()),
    }
}

/// Returns a copy of an LZ4 frame with the right checksum in its header. Clients of message format v0 include the frame's magic
/// in that checksum (KAFKA-3160), so Kafka ignores it in this format.
pub(crate) fn with_lz4_header_checksum(compressed: &[u8]) -> Bytes {
    let mut frame = compressed.to_vec();
    // The descriptor has two bytes, and eight more if it contains the size of the content.
    let has_size = frame.get(LZ4_MAGIC.len()).is_some_and(|flags| flags & 0x08 != 0);
    let descriptor_len = if has_size { 10 } else { 2 };
    if let Some([descriptor @ .., checksum]) =
        frame.get_mut(LZ4_MAGIC.len()..=LZ4_MAGIC.len() + descriptor_len)
    {
        *checksum = (twox_hash::XxHash32::oneshot(0, descriptor) >> 8) as u8;
    }
    frame.into()
}

/// Rejects a frame without an end mark. It would stop Kafka's consumers, while liblz4 merely returns no more bytes.
fn read_lz4(decoder: &mut Option<lz4::Decoder<Cursor<Bytes>>>, out: &mut [u8]) -> io::Result<usize> {
    let Some(reader) = decoder else { return Ok(0) };
    let len = reader.read(out)?;
    if len == 0
        && !out.is_empty()
        && let Some(ended) = decoder.take()
    {
        ended.finish().1.map_err(|_| io::Error::from(io::ErrorKind::UnexpectedEof))?;
    }
    Ok(len)
}

/// Returns the window size in the header of the only frame (RFC 8878, 3.1.1.1). Returns `None` if more frames follow or the
/// header is truncated: then the window may be the largest.
fn zstd_window(compressed: &[u8]) -> Option<usize> {
    let frame_len = zstd::zstd_safe::find_frame_compressed_size(compressed);
    if frame_len.is_ok_and(|len| len < compressed.len()) {
        return None;
    }

    let header = compressed.strip_prefix(ZSTD_MAGIC)?;
    let (&descriptor, rest) = header.split_first()?;
    let single_segment = descriptor & 0x20 != 0;
    if !single_segment {
        let window = *rest.first()?;
        let base = 1usize.checked_shl(10 + u32::from(window >> 3))?;
        return Some(base + base / 8 * usize::from(window & 7))
            .filter(|len| *len <= 1 << ZSTD_WINDOW_LOG_MAX);
    }

    let rest = rest.get([0, 1, 2, 4][usize::from(descriptor & 3)]..)?;
    let len = [1, 2, 4, 8][usize::from(descriptor >> 6)];
    let mut size = [0; 8];
    size[..len].copy_from_slice(rest.get(..len)?);
    let size = u64::from_le_bytes(size) + if len == 2 { 256 } else { 0 };
    usize::try_from(size).ok().map(|size| size.max(1 << 10)).filter(|len| *len <= 1 << ZSTD_WINDOW_LOG_MAX)
}
