//! Streaming compression. An encoder holds its output, and a bounded part of its input.

use std::io::{self, Write};

use super::Compression;
use super::snappy::SnappyWriter;
use super::zstd_writer::{self, ZstdWriter};

/// Kafka's default levels. With that of LZ4, Kafka selects the fast compressor, and with any other the high-compression one.
const GZIP_LEVEL: i32 = -1;
const LZ4_LEVEL: i32 = 9;
const ZSTD_LEVEL: i32 = 3;
/// The level that gzip's default stands for.
const GZIP_EFFECTIVE_LEVEL: i32 = 6;
/// The level of zlib-rs that compresses as Java's level 1 does. Its own level 1 uses only fixed Huffman codes.
const GZIP_FASTEST_LEVEL: u32 = 2;
/// The lowest level at which liblz4 selects its high-compression compressor.
const LZ4_HIGH_LEVEL_MIN: u32 = 2;
/// The memory of a gzip, snappy or LZ4 encoder.
const SMALL_MEMORY: usize = 1 << 20;

/// A compression type with its level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Codec {
    /// The compression type.
    pub compression: Compression,
    /// The value of Kafka's setting for this type, such as `compression.zstd.level`. Ignored if the type has none.
    pub level: i32,
}

impl From<Compression> for Codec {
    /// Selects Kafka's default level.
    fn from(compression: Compression) -> Codec {
        let level = match compression {
            Compression::None | Compression::Snappy => 0,
            Compression::Gzip => GZIP_LEVEL,
            Compression::Lz4 => LZ4_LEVEL,
            Compression::Zstd => ZSTD_LEVEL,
        };
        Codec { compression, level }
    }
}

/// What the highest levels of LZ4 and zstd compress in about 100 µs.
const SLOW_QUICK_BYTES: usize = 256;

impl Codec {
    /// Returns the most memory that compressing takes beside the output, in bytes.
    pub fn memory(self) -> usize {
        match self.compression {
            Compression::None => 0,
            Compression::Gzip | Compression::Snappy | Compression::Lz4 => SMALL_MEMORY,
            Compression::Zstd => zstd_writer::memory(self.level),
        }
    }

    /// Returns the number of bytes that this codec compresses in about 100 µs.
    pub fn quick_bytes(self) -> usize {
        match self.compression {
            Compression::None | Compression::Snappy => 64 << 10,
            Compression::Lz4 if self.level == LZ4_LEVEL => 64 << 10,
            Compression::Zstd if self.level <= ZSTD_LEVEL => 32 << 10,
            Compression::Gzip => 2 << 10,
            Compression::Lz4 | Compression::Zstd => SLOW_QUICK_BYTES,
        }
    }

    /// Returns whether the level can make this codec far slower than any codec is by default.
    pub fn is_slow(self) -> bool {
        match self.compression {
            Compression::Gzip => self.level > GZIP_EFFECTIVE_LEVEL,
            _ => self.quick_bytes() == SLOW_QUICK_BYTES,
        }
    }
}

/// Compresses the bytes that are written to it, and appends the result to a buffer.
pub(crate) enum Encoder {
    Plain(Vec<u8>),
    Gzip(Box<flate2::write::GzEncoder<Vec<u8>>>),
    Snappy(Box<SnappyWriter>),
    Lz4(lz4::Encoder<Vec<u8>>),
    Zstd(Box<ZstdWriter>),
}

impl Encoder {
    /// Appends to `out`. All methods fail only if the codec's library does (out of memory).
    pub(crate) fn new(codec: Codec, out: Vec<u8>) -> io::Result<Encoder> {
        Ok(match codec.compression {
            Compression::None => Encoder::Plain(out),
            Compression::Gzip => {
                let stated = u32::try_from(codec.level).map(|level| level.max(GZIP_FASTEST_LEVEL));
                let level = stated.map(flate2::Compression::new).unwrap_or_default();
                Encoder::Gzip(Box::new(flate2::write::GzEncoder::new(out, level)))
            }
            Compression::Snappy => Encoder::Snappy(Box::new(SnappyWriter::new(out))),
            Compression::Lz4 => Encoder::Lz4(lz4_encoder(codec.level, out)?),
            Compression::Zstd => Encoder::Zstd(Box::new(ZstdWriter::new(codec.level, out)?)),
        })
    }

    pub(crate) fn write(&mut self, plain: &[u8]) -> io::Result<()> {
        match self {
            Encoder::Plain(out) => out.write_all(plain),
            Encoder::Gzip(encoder) => encoder.write_all(plain),
            Encoder::Snappy(encoder) => encoder.write(plain),
            Encoder::Lz4(encoder) => encoder.write_all(plain),
            Encoder::Zstd(encoder) => encoder.write(plain),
        }
    }

    /// Returns the length of the buffer so far, in bytes.
    pub(crate) fn written(&self) -> usize {
        match self {
            Encoder::Plain(out) => out.len(),
            Encoder::Gzip(encoder) => encoder.get_ref().len(),
            Encoder::Snappy(encoder) => encoder.written(),
            Encoder::Lz4(encoder) => encoder.writer().len(),
            Encoder::Zstd(encoder) => encoder.written(),
        }
    }

    /// Compresses the last block, and returns the buffer.
    pub(crate) fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Encoder::Plain(out) => Ok(out),
            Encoder::Gzip(encoder) => encoder.finish(),
            Encoder::Snappy(encoder) => encoder.finish(),
            Encoder::Lz4(encoder) => {
                let (out, ended) = encoder.finish();
                ended.map(|()| out)
            }
            Encoder::Zstd(encoder) => encoder.finish(),
        }
    }
}

/// Begins a frame as Kafka's Java client writes it. Its consumers read only independent blocks, and the batch's CRC makes
/// checksums needless.
fn lz4_encoder(level: i32, out: Vec<u8>) -> io::Result<lz4::Encoder<Vec<u8>>> {
    let level = if level == LZ4_LEVEL { 0 } else { level.unsigned_abs().max(LZ4_HIGH_LEVEL_MIN) };
    lz4::EncoderBuilder::new()
        .block_mode(lz4::BlockMode::Independent)
        .block_checksum(lz4::liblz4::BlockChecksum::NoBlockChecksum)
        .checksum(lz4::ContentChecksum::NoChecksum)
        .level(level)
        .build(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gzip(level: i32) -> Codec {
        Codec { compression: Compression::Gzip, level }
    }

    #[test]
    fn the_fastest_level_of_gzip_fits_its_codes_to_the_records() {
        // Random hexadecimal digits have few repetitions, so fixed Huffman codes would not shrink them.
        let hash = |number: u32| twox_hash::XxHash32::oneshot(0, &number.to_be_bytes());
        let plain: Vec<u8> =
            (0..2000).flat_map(|number| format!("{:08x}", hash(number)).into_bytes()).collect();
        let mut encoder = Encoder::new(gzip(1), vec![]).unwrap();
        encoder.write(&plain).unwrap();
        assert!(encoder.finish().unwrap().len() < plain.len() * 2 / 3);
    }

    #[test]
    fn only_levels_above_the_default_make_gzip_slow() {
        assert_eq!([-1, 1, 6, 7, 9].map(|level| gzip(level).is_slow()), [false, false, false, true, true]);
    }
}
