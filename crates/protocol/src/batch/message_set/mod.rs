//! Message sets, formats v0 and v1 (magic 0 and 1), which clients before Kafka 0.11 send and expect. A log contains
//! only format v2, so [`up_convert`] makes a batch of a producer's set, and [`down_convert`] a set of stored batches.
//!
//! A set is a sequence of messages:
//!
//! ```text
//! offset i64 | size i32 | CRC-32 u32 | magic i8 | attributes i8 | timestamp i64 (v1) | key | value
//! ```
//!
//! Key and value have a 32-bit length, which is -1 for null. The size counts the bytes after it, and the CRC covers
//! those after the CRC. A compressed message is a *wrapper*: its value is a compressed set of uncompressed messages.

mod down;
mod up;

pub use down::{DownConverted, Stop, down_convert, down_convert_memory};
pub use up::{is_message_set, up_convert, up_convert_memory};

/// Length of a message's offset and size, which the size does not count.
const SIZE_END: usize = 12;
/// The position of the magic, as in format v2. The CRC covers all bytes from here on.
const MAGIC_AT: usize = 16;
/// Length of the fields that both formats begin with, up to the attributes.
const PREFIX_LEN: usize = 18;

/// Bits of a message's attributes.
const COMPRESSION_MASK: u8 = 0b111;
const LOG_APPEND_TIME: u8 = 1 << 3;

/// A format of messages. The discriminant is its magic.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// Without timestamps.
    V0 = 0,
    /// With timestamps (KIP-32).
    V1 = 1,
}

impl Format {
    /// Returns the format that a Fetch of this version expects. Returns `None` if it reads batches.
    pub fn of_fetch(version: i16) -> Option<Format> {
        match version {
            ..=1 => Some(Format::V0),
            2 | 3 => Some(Format::V1),
            _ => None,
        }
    }

    fn from_magic(magic: u8) -> Option<Format> {
        [Format::V0, Format::V1].get(usize::from(magic)).copied()
    }

    /// Returns the length of a message without the contents of its key and value, in bytes.
    const fn overhead(self) -> usize {
        match self {
            Format::V0 => PREFIX_LEN + 8,
            Format::V1 => PREFIX_LEN + 16,
        }
    }
}

/// Returns whether `bytes` begin with a whole message whose CRC is right. A corrupt batch may have the magic of one.
pub fn starts_with_message(bytes: &[u8]) -> bool {
    let Some(&[.., s0, s1, s2, s3, c0, c1, c2, c3, magic, _]) = bytes.first_chunk::<PREFIX_LEN>() else {
        return false;
    };
    let end = SIZE_END.saturating_add(u32::from_be_bytes([s0, s1, s2, s3]) as usize);
    if end < PREFIX_LEN {
        return false;
    }
    let Some(covered) = bytes.get(MAGIC_AT..end) else { return false };

    let mut crc = flate2::Crc::new();
    crc.update(covered);
    Format::from_magic(magic).is_some() && crc.sum() == u32::from_be_bytes([c0, c1, c2, c3])
}

#[cfg(test)]
mod tests;
