//! Streaming compression. An encoder holds its output, and at most one block of its input.

use std::io::{self, Write};

use super::Compression;
use super::snappy::SnappyWriter;

/// Compresses the bytes that are written to it, and appends the result to a buffer.
pub(crate) enum Encoder {
    Plain(Vec<u8>),
    Gzip(Box<flate2::write::GzEncoder<Vec<u8>>>),
    Snappy(Box<SnappyWriter>),
    Lz4(lz4::Encoder<Vec<u8>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    /// Appends to `out`. All methods fail only if the codec's library does (out of memory).
    pub(crate) fn new(codec: Compression, out: Vec<u8>) -> io::Result<Encoder> {
        Ok(match codec {
            Compression::None => Encoder::Plain(out),
            Compression::Gzip => {
                Encoder::Gzip(Box::new(flate2::write::GzEncoder::new(out, flate2::Compression::default())))
            }
            Compression::Snappy => Encoder::Snappy(Box::new(SnappyWriter::new(out))),
            // Kafka's consumers read only independent blocks.
            Compression::Lz4 => {
                Encoder::Lz4(lz4::EncoderBuilder::new().block_mode(lz4::BlockMode::Independent).build(out)?)
            }
            Compression::Zstd => Encoder::Zstd(zstd::stream::write::Encoder::new(out, 0)?),
        })
    }

    pub(crate) fn write(&mut self, plain: &[u8]) -> io::Result<()> {
        match self {
            Encoder::Plain(out) => out.write_all(plain),
            Encoder::Gzip(encoder) => encoder.write_all(plain),
            Encoder::Snappy(encoder) => encoder.write(plain),
            Encoder::Lz4(encoder) => encoder.write_all(plain),
            Encoder::Zstd(encoder) => encoder.write_all(plain),
        }
    }

    /// Returns the length of the buffer so far, in bytes.
    pub(crate) fn written(&self) -> usize {
        match self {
            Encoder::Plain(out) => out.len(),
            Encoder::Gzip(encoder) => encoder.get_ref().len(),
            Encoder::Snappy(encoder) => encoder.written(),
            Encoder::Lz4(encoder) => encoder.writer().len(),
            Encoder::Zstd(encoder) => encoder.get_ref().len(),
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
