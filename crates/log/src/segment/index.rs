//! A segment's sparse index: the position of one batch per `index.interval.bytes`, with the largest timestamp before
//! it. So one entry serves lookups by offset and by timestamp. Pure.
//!
//! On disk an index is a sequence of blocks, each with its own CRC, appended as the segment grows. A closed segment's index ends
//! with a *seal*, a footer that describes the segment so that startup need not read it. The file is never synced: whatever is
//! missing or corrupt is rebuilt from the segment.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use norn_protocol::types::Offset;

/// One indexed batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// Base offset of the batch, relative to the segment's.
    pub delta: u32,
    /// Position of the batch in the file.
    pub position: u32,
    /// Largest timestamp of all batches before it in the segment; -1 before the first.
    pub max_ts_before: i64,
}

/// The footer of a closed segment's index file: the segment's size, end offset and largest timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seal {
    /// Length of the segment's valid part in bytes.
    pub size: u64,
    /// Offset after its last record.
    pub next: Offset,
    /// Largest timestamp in it; -1 if it is empty.
    pub max_ts: i64,
    /// Whether it may have batches without records.
    pub has_empty: bool,
}

/// The valid part of an index file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Decoded {
    pub entries: Vec<Entry>,
    /// Length of the valid blocks, at which the next block is written.
    pub blocks_len: u64,
    /// Present only if it directly follows the blocks and ends the file.
    pub seal: Option<Seal>,
    /// Whether the segment had batches without records when one of the blocks was written.
    pub has_empty: bool,
}

const ENTRY_LEN: usize = 16;
/// The magic numbers for a segment without empty batches, and for one with them.
type Magics = [&'static [u8; 4]; 2];
const BLOCK_MAGICS: Magics = [b"NIX1", b"NIX2"];
const SEAL_MAGICS: Magics = [b"NIE1", b"NIE2"];
/// Magic and CRC.
const FRAME_LEN: usize = 8;
/// Length of an encoded [`Seal`] in bytes.
pub(crate) const SEAL_LEN: usize = FRAME_LEN + 24;
/// Entries in a block that is written while the segment grows: 2 MiB of records at the default interval. Startup after a crash
/// has to scan at most this much to complete the index.
pub(crate) const BLOCK_ENTRIES: usize = 512;

/// One block of entries.
pub(crate) fn encode_block(entries: &[Entry], has_empty: bool) -> Bytes {
    let mut body = BytesMut::with_capacity(4 + entries.len() * ENTRY_LEN);
    body.put_u32(entries.len() as u32);
    for entry in entries {
        body.put_u32(entry.delta);
        body.put_u32(entry.position);
        body.put_i64(entry.max_ts_before);
    }
    frame(BLOCK_MAGICS, has_empty, &body)
}

pub(crate) fn encode_seal(seal: &Seal) -> Bytes {
    let mut body = BytesMut::with_capacity(SEAL_LEN - FRAME_LEN);
    body.put_u64(seal.size);
    body.put_i64(seal.next.0);
    body.put_i64(seal.max_ts);
    frame(SEAL_MAGICS, seal.has_empty, &body)
}

/// Puts a magic number and a CRC before `body`. The CRC begins with `has_empty`, so that it covers the choice of the magic.
fn frame(magics: Magics, has_empty: bool, body: &[u8]) -> Bytes {
    let mut framed = BytesMut::with_capacity(FRAME_LEN + body.len());
    framed.put_slice(magics[usize::from(has_empty)]);
    framed.put_u32(crc32c::crc32c_append(u32::from(has_empty), body));
    framed.put_slice(body);
    framed.freeze()
}

/// Decodes a seal from the last [`SEAL_LEN`] bytes of an index file.
pub(crate) fn decode_seal(bytes: &[u8]) -> Option<Seal> {
    let (mut body, has_empty) = unframe(SEAL_MAGICS, bytes, SEAL_LEN - FRAME_LEN)?;
    Some(Seal { size: body.get_u64(), next: Offset(body.get_i64()), max_ts: body.get_i64(), has_empty })
}

/// The `len` bytes after a frame's magic and CRC, if both are right, and whether the magic is the second one.
fn unframe(magics: Magics, bytes: &[u8], len: usize) -> Option<(&[u8], bool)> {
    let (magic, mut crc) = bytes.get(..FRAME_LEN)?.split_first_chunk::<4>()?;
    let body = bytes.get(FRAME_LEN..FRAME_LEN.checked_add(len)?)?;
    let has_empty = magics.iter().position(|known| *known == magic)? == 1;
    (crc.get_u32() == crc32c::crc32c_append(u32::from(has_empty), body)).then_some((body, has_empty))
}

/// Decodes an index file up to its first corrupt block.
pub(crate) fn decode(bytes: &[u8]) -> Decoded {
    let mut decoded = Decoded::default();
    let mut rest = bytes;
    while let Some((body, has_empty, after)) = next_block(rest) {
        if !append_entries(&mut decoded.entries, body) {
            return decoded;
        }
        decoded.blocks_len = (bytes.len() - after.len()) as u64;
        decoded.has_empty |= has_empty;
        rest = after;
    }
    if rest.len() == SEAL_LEN {
        decoded.seal = decode_seal(rest);
    }
    decoded
}

fn next_block(bytes: &[u8]) -> Option<(&[u8], bool, &[u8])> {
    let mut count = bytes.get(FRAME_LEN..FRAME_LEN + 4)?;
    let body_len = (count.get_u32() as usize).checked_mul(ENTRY_LEN)?.checked_add(4)?;
    let (body, has_empty) = unframe(BLOCK_MAGICS, bytes, body_len)?;
    Some((&body[4..], has_empty, &bytes[FRAME_LEN + body_len..]))
}

/// Appends a block's entries. Returns false, with `entries` unchanged, if they are not in rising order.
fn append_entries(entries: &mut Vec<Entry>, mut block: &[u8]) -> bool {
    let before = entries.len();
    while block.remaining() >= ENTRY_LEN {
        let entry =
            Entry { delta: block.get_u32(), position: block.get_u32(), max_ts_before: block.get_i64() };
        let rises = entries.last().is_none_or(|last: &Entry| {
            last.delta < entry.delta
                && last.position < entry.position
                && last.max_ts_before <= entry.max_ts_before
        });
        if !rises {
            entries.truncate(before);
            return false;
        }
        entries.push(entry);
    }
    true
}

/// Index of the last entry at or before `delta`.
pub(crate) fn floor_by_offset(entries: &[Entry], delta: u32) -> Option<usize> {
    entries.partition_point(|e| e.delta <= delta).checked_sub(1)
}

/// Index of the last entry at or before byte `position`.
pub(crate) fn floor_by_position(entries: &[Entry], position: u64) -> Option<usize> {
    entries.partition_point(|e| u64::from(e.position) <= position).checked_sub(1)
}

/// Index of the entry from which on the first record with a timestamp of at least `ts` may be.
pub(crate) fn floor_by_timestamp(entries: &[Entry], ts: i64) -> Option<usize> {
    if entries.is_empty() {
        return None;
    }
    // Records without a timestamp have -1, as does the first entry.
    let earlier = entries.partition_point(|entry| entry.max_ts_before < ts);
    Some(earlier.saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn entries(range: std::ops::Range<u32>) -> Vec<Entry> {
        range.map(|i| Entry { delta: i * 7, position: i * 4096, max_ts_before: i64::from(i) - 1 }).collect()
    }

    const SEAL: Seal = Seal { size: 81_920, next: Offset(140), max_ts: 19, has_empty: false };

    fn file() -> Vec<u8> {
        [encode_block(&entries(0..10), false), encode_block(&entries(10..20), false), encode_seal(&SEAL)]
            .concat()
    }

    #[test]
    fn blocks_and_seal_are_read_back() {
        let decoded = decode(&file());
        assert_eq!(decoded.entries, entries(0..20));
        assert_eq!(decoded.seal, Some(SEAL));
        assert_eq!(decoded.blocks_len as usize, file().len() - SEAL_LEN);
        assert_eq!(decode_seal(&file()[file().len() - SEAL_LEN..]), Some(SEAL));
    }

    #[test]
    fn blocks_and_seals_tell_of_empty_batches() {
        let seal = Seal { has_empty: true, ..SEAL };
        assert!(!decode(&file()).has_empty);
        assert!(decode(&encode_block(&entries(0..3), true)).has_empty);
        assert_eq!(decode_seal(&encode_seal(&seal)), Some(seal));
    }

    #[test]
    fn a_torn_block_leaves_the_blocks_before_it() {
        let first = encode_block(&entries(0..10), false).len();
        for truncate_at in first..file().len() - SEAL_LEN {
            let decoded = decode(&file()[..truncate_at]);
            assert_eq!(decoded.entries, entries(0..10));
            assert_eq!(decoded.blocks_len as usize, first);
            assert_eq!(decoded.seal, None);
        }
    }

    #[test]
    fn a_block_whose_entries_fall_is_ignored() {
        let file = [encode_block(&entries(5..10), false), encode_block(&entries(0..3), false)].concat();
        assert_eq!(decode(&file).entries, entries(5..10));
    }

    #[test]
    fn lookups_find_the_last_entry_at_or_before() {
        let entries = entries(0..20);
        assert_eq!(floor_by_offset(&entries, 0), Some(0));
        assert_eq!(floor_by_offset(&entries, 13), Some(1));
        assert_eq!(floor_by_offset(&entries, 14), Some(2));
        assert_eq!(floor_by_offset(&[], 14), None);
        assert_eq!(floor_by_position(&entries, 4095), Some(0));
        assert_eq!(floor_by_timestamp(&entries, -1), Some(0));
        assert_eq!(floor_by_timestamp(&[], -1), None);
        assert_eq!(floor_by_timestamp(&entries, 0), Some(0));
        assert_eq!(floor_by_timestamp(&entries, 7), Some(7));
        assert_eq!(floor_by_timestamp(&entries, 99), Some(19));
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_decode_to_rising_entries(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            decode(&bytes);
        }

        #[test]
        fn a_corrupt_file_decodes_to_a_prefix_of_its_entries(at in 0usize..400, flip in 1u8..) {
            let mut bytes = file();
            let at = at % bytes.len();
            bytes[at] ^= flip;
            let decoded = decode(&bytes);
            prop_assert!(entries(0..20).starts_with(&decoded.entries));
            prop_assert!(decoded.seal.is_none_or(|seal| seal == SEAL));
        }
    }
}
