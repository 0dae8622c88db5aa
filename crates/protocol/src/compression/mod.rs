//! Kafka's five compression types, in the framing that the Java client uses (xerial blocks for snappy, the frame
//! format for LZ4). [`Decompressor`] works as a stream: a few kilobytes of compressed zeros must not become gigabytes
//! of memory, as they would in the decoders of the `kafka-protocol` crate.

mod decoder;
mod encoder;
mod snappy;
mod zstd_reader;
mod zstd_writer;

use std::io;

use bytes::{Bytes, BytesMut};
use thiserror::Error;

pub use decoder::Decompressor;
pub(crate) use decoder::with_lz4_header_checksum;
pub use encoder::Codec;
pub(crate) use encoder::Encoder;

/// A compression type. The discriminant is its code in a batch's attributes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Compression {
    /// No compression.
    #[default]
    None = 0,
    /// RFC 1952.
    Gzip = 1,
    /// Snappy in xerial's blocks. Raw snappy can be decompressed too.
    Snappy = 2,
    /// LZ4's frame format.
    Lz4 = 3,
    /// Zstandard (KIP-110).
    Zstd = 4,
}

impl Compression {
    /// All types, in the order of their codes.
    pub const ALL: [Compression; 5] =
        [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

    /// Returns the code in a batch's attributes.
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Returns the type with this code in a batch's attributes.
    pub fn from_code(code: u8) -> Option<Compression> {
        Compression::ALL.get(usize::from(code)).copied()
    }

    /// Returns the name in `compression.type`.
    pub const fn name(self) -> &'static str {
        match self {
            Compression::None => "none",
            Compression::Gzip => "gzip",
            Compression::Snappy => "snappy",
            Compression::Lz4 => "lz4",
            Compression::Zstd => "zstd",
        }
    }

    /// Returns the type with this name in `compression.type`.
    pub fn from_name(name: &str) -> Option<Compression> {
        Compression::ALL.into_iter().find(|compression| compression.name() == name)
    }
}

/// Why bytes cannot be decompressed.
#[derive(Debug, Error)]
pub enum DecompressError {
    /// The content exceeds the caller's limit.
    #[error("the records decompress to more than {limit} bytes")]
    TooLarge {
        /// The caller's limit, in bytes.
        limit: u64,
    },
    /// The bytes are not valid for the codec.
    #[error("the records are not valid {}: {reason}", codec.name())]
    Malformed {
        /// The codec that the batch names.
        codec: Compression,
        /// The codec's error.
        reason: String,
    },
}

/// Compresses `plain`. Fails only if the codec's library does (out of memory).
pub fn compress(compression: Compression, plain: &[u8]) -> io::Result<BytesMut> {
    let mut encoder = Encoder::new(compression.into(), Vec::new())?;
    encoder.write(plain)?;
    Ok(Bytes::from(encoder.finish()?).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decompresses all of `compressed`.
    fn decompress(codec: Compression, compressed: &Bytes) -> Result<Vec<u8>, DecompressError> {
        let mut decoder = Decompressor::new(codec, compressed.clone())?;
        let mut plain = Vec::new();
        let mut chunk = [0; 1000];
        loop {
            match decoder.read(&mut chunk)? {
                0 => return Ok(plain),
                len => plain.extend_from_slice(&chunk[..len]),
            }
        }
    }

    #[test]
    fn codes_and_names_are_kafkas() {
        let names = Compression::ALL.map(|compression| (compression.code(), compression.name()));
        assert_eq!(names, [(0, "none"), (1, "gzip"), (2, "snappy"), (3, "lz4"), (4, "zstd")]);
        for compression in Compression::ALL {
            assert_eq!(Compression::from_code(compression.code()), Some(compression));
            assert_eq!(Compression::from_name(compression.name()), Some(compression));
        }
        assert_eq!(Compression::from_code(5), None);
        assert_eq!(Compression::from_name("producer"), None);
    }

    #[test]
    fn every_codec_restores_its_input() {
        for compression in Compression::ALL {
            for len in [0usize, 1, 1000, 100_000] {
                let plain: Vec<u8> = (0..len).map(|i| (i / 7 % 251) as u8).collect();
                let compressed = compress(compression, &plain).unwrap().freeze();
                assert_eq!(decompress(compression, &compressed).unwrap(), plain, "{compression:?} {len}");
            }
        }
    }

    fn compress_in_pieces(codec: Codec, plain: &[u8]) -> Bytes {
        let mut encoder = Encoder::new(codec, Vec::new()).unwrap();
        for piece in plain.chunks(50_000) {
            encoder.write(piece).unwrap();
        }
        encoder.finish().unwrap().into()
    }

    fn lines(count: u32) -> Vec<u8> {
        (0..count).flat_map(|line| format!("GET /orders/{} 200\n", line * line % 977).into_bytes()).collect()
    }

    #[test]
    fn levels_have_kafkas_meaning() {
        let plain = lines(1000);
        let len = |compression, level| {
            let compressed = compress_in_pieces(Codec { compression, level }, &plain);
            assert_eq!(decompress(compression, &compressed).unwrap(), plain, "{compression:?} {level}");
            compressed.len()
        };
        assert!(len(Compression::Gzip, 1) > len(Compression::Gzip, 9));
        assert_eq!(len(Compression::Gzip, -1), len(Compression::Gzip, 6));
        assert!(len(Compression::Lz4, 9) > len(Compression::Lz4, 8));
        assert!(len(Compression::Lz4, 1) > len(Compression::Lz4, 17));
        assert!(len(Compression::Zstd, -131_072) > len(Compression::Zstd, 3));
        assert!(len(Compression::Zstd, 3) > len(Compression::Zstd, 22));
    }

    #[test]
    fn a_long_zstd_frame_has_a_bounded_window_and_does_not_affect_the_next() {
        let short = lines(100);
        let before = compress_in_pieces(Compression::Zstd.into(), &short);
        let long = vec![7; 3 << 20];
        for level in [3, 22] {
            let codec = Codec { compression: Compression::Zstd, level };
            let compressed = compress_in_pieces(codec, &long);
            assert!(Decompressor::memory(Compression::Zstd, &compressed) < 5 << 20);
            assert!(decompress(Compression::Zstd, &compressed).unwrap() == long);

            let mut dropped = Encoder::new(codec, Vec::new()).unwrap();
            dropped.write(&long).unwrap();
            drop(dropped);
            assert_eq!(compress_in_pieces(Compression::Zstd.into(), &short), before);
        }
    }

    #[test]
    fn a_zstd_batch_is_not_affected_by_one_that_failed_or_was_dropped() {
        let frame = |byte| compress(Compression::Zstd, &[byte; 5000]).unwrap().freeze();
        let two_frames = Bytes::from([frame(2), frame(3)].concat());
        for earlier in [frame(1), frame(1).slice(..9), Bytes::from_static(b"this is no frame")] {
            let _ = Decompressor::new(Compression::Zstd, earlier).unwrap().read(&mut [0; 10]);
            assert_eq!(decompress(Compression::Zstd, &two_frames).unwrap(), [[2; 5000], [3; 5000]].concat());
        }
    }

    #[test]
    fn content_that_ends_early_is_malformed() {
        let plain: Vec<u8> = (0..100_000u32).flat_map(|i| i.wrapping_mul(i).to_be_bytes()).collect();
        for compression in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
            let compressed = compress(compression, &plain).unwrap().freeze();
            for missing in [1, 4, compressed.len() / 2] {
                let result = decompress(compression, &compressed.slice(..compressed.len() - missing));
                assert!(
                    matches!(result, Err(DecompressError::Malformed { .. })),
                    "{compression:?} without {missing}"
                );
            }
        }
    }

    #[test]
    fn lz4_that_kafkas_consumers_do_not_read_is_malformed() {
        let plain: Vec<u8> = (0..100_000u32).flat_map(|i| i.to_be_bytes()).collect();
        let frame = |mode| {
            let mut encoder = lz4::EncoderBuilder::new().block_mode(mode).build(vec![]).unwrap();
            io::Write::write_all(&mut encoder, &plain).unwrap();
            encoder.finish().0
        };
        let reason_of = |compressed: Vec<u8>| match decompress(Compression::Lz4, &compressed.into()) {
            Err(DecompressError::Malformed { reason, .. }) => reason,
            other => panic!("{:?}", other.map(|plain| plain.len())),
        };
        let read = frame(lz4::BlockMode::Independent);
        assert_eq!(decompress(Compression::Lz4, &read.clone().into()).unwrap(), plain);

        let linked = reason_of(frame(lz4::BlockMode::Linked));
        assert_eq!(linked, "the blocks of the LZ4 frame depend on each other");
        let skippable = [&[0x50, 0x2a, 0x4d, 0x18, 1, 0, 0, 0, 7][..], &read].concat();
        assert_eq!(reason_of(skippable), "the bytes do not begin with an LZ4 frame");
        let mut dictionary = read;
        dictionary[4] |= 1;
        assert_eq!(reason_of(dictionary), "the LZ4 frame needs a dictionary");
    }

    #[test]
    fn a_decoder_reports_its_memory() {
        let plain = vec![7; 1 << 20];
        for compression in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
            let compressed = compress(compression, &plain).unwrap().freeze();
            let memory = Decompressor::memory(compression, &compressed);
            assert!((1 << 10..16 << 20).contains(&memory), "{compression:?}: {memory}");
        }
        let zstd =
            |header: &'static [u8]| Decompressor::memory(Compression::Zstd, &Bytes::from_static(header));
        // A window of 128 MiB, and one that equals the content's length.
        assert_eq!(zstd(b"\x28\xb5\x2f\xfd\x00\x88"), (128 << 20) + (512 << 10));
        assert_eq!(zstd(b"\x28\xb5\x2f\xfd\x20\x01\x09\0\0\0"), 513 << 10);
    }

    #[test]
    fn an_oversized_snappy_block_is_rejected_before_memory_is_reserved() {
        // The varint 0xffffffff: a claim of four gigabytes.
        let lie = Bytes::from_static(b"\xff\xff\xff\xff\x0f");
        assert!(matches!(
            decompress(Compression::Snappy, &lie),
            Err(DecompressError::Malformed { codec: Compression::Snappy, .. })
        ));
    }

    #[test]
    fn javas_snappy_and_raw_snappy_are_read() {
        // Both are from the tests of `kafka-protocol`, which recorded them from Kafka's Java producer and a raw
        // encoder.
        let xerial = b"\x82SNAPPY\x00\x00\x00\x00\x01\x00\x00\x00\x01\x00\x00\x00\x0f\x0d\x30\x18\x00\x00\x00\x01\x0csdfdsf\x00";
        let raw = b"\x0d\x30\x18\x00\x00\x00\x01\x0csdfdsf\x00";
        let plain = b"\x18\x00\x00\x00\x01\x0csdfdsf\x00";
        for compressed in [&xerial[..], &raw[..]] {
            let compressed = Bytes::copy_from_slice(compressed);
            assert_eq!(decompress(Compression::Snappy, &compressed).unwrap()[..], plain[..]);
        }
    }

    #[test]
    fn garbage_is_malformed() {
        for compression in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
            let garbage = Bytes::from_static(b"these bytes were never compressed");
            let result = decompress(compression, &garbage);
            assert!(matches!(result, Err(DecompressError::Malformed { .. })), "{compression:?}: {result:?}");
        }
    }
}
