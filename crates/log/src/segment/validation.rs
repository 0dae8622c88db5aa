//! Decides whether bytes of a segment are a valid batch in its place: neither the torn end of an interrupted write nor
//! corruption. Pure.

use std::ops::Range;

use bytes::Bytes;
use norn_protocol::batch::{BatchHeader, HEADER_LEN, verify_crc};
use norn_protocol::types::{LeaderEpoch, Offset};

use crate::epoch_cache::EpochCache;

/// How much of a batch [`validate`] checks.
#[derive(Clone, Copy, Debug)]
pub enum Check<'a> {
    /// The header only: for bytes that have been verified before.
    Header,
    /// Checks all bytes, by the CRC.
    Crc,
    /// Checks all bytes, and the leader epoch by the cache, since no CRC covers the epoch.
    CrcAndEpoch(&'a EpochCache),
}

/// What [`validate`] found at one position of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Validity {
    /// A batch starts here with the expected offset.
    Valid(BatchHeader),
    /// The response needs this many bytes from the position on. The segment has them.
    NeedsBytes(usize),
    /// No batch that belongs here: zeros, a torn write, flipped bits, or bytes of an earlier file.
    Corrupt,
}

/// Validates `bytes`, which start where the batch with the offset `expected` must start. The segment has `remaining`
/// bytes from there on, of which `bytes` may be a part.
///
/// Offsets of a log have no gaps, since empty batches take the place of compacted ones. So a flipped bit in a base offset is
/// found, although the batch's CRC does not cover that field.
pub fn validate(bytes: &[u8], remaining: u64, expected: Offset, check: Check<'_>) -> Validity {
    if remaining < HEADER_LEN as u64 {
        return Validity::Corrupt;
    }
    if bytes.len() < HEADER_LEN {
        return Validity::NeedsBytes(HEADER_LEN);
    }

    let Ok(header) = BatchHeader::parse(bytes) else { return Validity::Corrupt };
    let len = header.total_len();
    if header.base_offset != expected || len as u64 > remaining {
        return Validity::Corrupt;
    }
    if let Check::CrcAndEpoch(epochs) = check {
        // The log, and with it the cache, may start within the batch.
        let epoch = epochs.epoch_at(expected).or_else(|| epochs.epoch_at(header.last_offset()));
        if epoch.is_some_and(|epoch| epoch != header.leader_epoch) {
            return Validity::Corrupt;
        }
    }
    match (check, bytes.get(..len)) {
        (Check::Header, _) => Validity::Valid(header),
        (_, None) => Validity::NeedsBytes(len),
        (_, Some(batch)) if verify_crc(batch).is_ok() => Validity::Valid(header),
        (_, Some(_)) => Validity::Corrupt,
    }
}

/// Returns whether a batch has the epoch `found` because bytes of the `expected` one were never written, and read as zeros. No
/// CRC covers the epoch. Any other difference may be the error of an outdated epoch cache, and is no reason to end a log.
pub fn is_torn_epoch(found: LeaderEpoch, expected: LeaderEpoch) -> bool {
    let mut bytes = found.0.to_be_bytes().into_iter().zip(expected.0.to_be_bytes());
    found != expected && bytes.all(|(found, expected)| found == expected || found == 0)
}

/// The length of the valid batches that `bytes` begin with, and the offset after them. `expected` is the offset of the
/// first.
pub fn valid_prefix(bytes: &[u8], expected: Offset, check: Check<'_>) -> (usize, Offset) {
    let mut at = 0;
    let mut expected = expected;
    while at < bytes.len() {
        match validate(&bytes[at..], (bytes.len() - at) as u64, expected, check) {
            Validity::Valid(header) => {
                at += header.total_len();
                expected = header.next_offset();
            }
            Validity::NeedsBytes(_) | Validity::Corrupt => break,
        }
    }
    (at, expected)
}

/// The position of the batch with `offset` among those in `range`, which begin with the offset `first`. `read` returns some bytes from
/// a position on. If it returns none, or a header is corrupt, the result is the position of an earlier batch.
///
/// A corrupt length could lead past the high watermark. So a position counts only if the header there continues the offsets.
pub(super) fn confirmed_boundary(
    range: Range<u64>,
    first: Offset,
    offset: Offset,
    read: impl Fn(u64) -> Option<Bytes>,
) -> u64 {
    let mut confirmed = range.start;
    let mut at = range.start;
    let mut expected = first;
    let mut bytes = Bytes::new();
    while at < range.end && expected <= offset {
        if bytes.len() < HEADER_LEN {
            bytes = read(at).unwrap_or_default();
        }
        let Validity::Valid(header) = validate(&bytes, range.end - at, expected, Check::Header) else {
            break;
        };
        confirmed = at;
        at += header.total_len() as u64;
        expected = header.next_offset();
        bytes = bytes.slice(header.total_len().min(bytes.len())..);
    }
    confirmed
}

/// The first position in `bytes` at or after `from` that looks like a header with offsets above `after` and below `bound`.
/// Only the batch's CRC tells whether a scan can resynchronise there.
pub fn next_resync_point(
    bytes: &[u8],
    from: usize,
    after: Offset,
    bound: Offset,
) -> Option<(usize, BatchHeader)> {
    (from..bytes.len().saturating_sub(HEADER_LEN - 1)).find_map(|at| {
        let header = BatchHeader::parse(&bytes[at..]).ok()?;
        let fits = header.base_offset > after && header.next_offset() <= bound;
        fits.then_some((at, header))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::batch_at;
    use proptest::prelude::*;

    #[test]
    fn a_batch_with_the_expected_offset_is_valid() {
        let bytes = batch_at(7, 3, 0, 100);
        let remaining = bytes.len() as u64;
        assert!(
            matches!(validate(&bytes, remaining, Offset(7), Check::Crc), Validity::Valid(h) if h.next_offset() == Offset(10))
        );
        assert_eq!(validate(&bytes, remaining, Offset(6), Check::Header), Validity::Corrupt);
        assert_eq!(
            validate(&bytes[..20], remaining, Offset(7), Check::Header),
            Validity::NeedsBytes(HEADER_LEN)
        );
        assert_eq!(
            validate(&bytes[..70], remaining, Offset(7), Check::Crc),
            Validity::NeedsBytes(bytes.len())
        );
        assert_eq!(validate(&bytes[..70], 70, Offset(7), Check::Header), Validity::Corrupt);
    }

    #[test]
    fn only_zeros_in_place_of_its_bytes_tear_an_epoch() {
        let is_torn = |found| is_torn_epoch(LeaderEpoch(found), LeaderEpoch(0x0102));
        assert_eq!(
            [0, 0x0100, 0x0002, 0x0102, 0x0101, 0x0103].map(is_torn),
            [true, true, true, false, false, false]
        );
    }

    #[test]
    fn zeros_are_corrupt() {
        assert_eq!(validate(&[0; 4096], 4096, Offset(0), Check::Header), Validity::Corrupt);
        assert_eq!(validate(&[0; 4096], 4096, Offset(0), Check::Crc), Validity::Corrupt);
    }

    #[test]
    fn every_flipped_bit_outside_the_epoch_is_corruption() {
        let bytes = batch_at(7, 3, 0, 100);
        for bit in (0..bytes.len() * 8).filter(|bit| !(96..128).contains(bit)) {
            let mut flipped = bytes.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let validity = validate(&flipped, flipped.len() as u64, Offset(7), Check::Crc);
            assert!(!matches!(validity, Validity::Valid(_)), "bit {bit}");
        }
    }

    #[test]
    fn the_epoch_cache_finds_a_flipped_epoch() {
        let bytes = batch_at(7, 3, 2, 100);
        let remaining = bytes.len() as u64;
        let mut epochs = EpochCache::default();
        assert!(matches!(
            validate(&bytes, remaining, Offset(7), Check::CrcAndEpoch(&epochs)),
            Validity::Valid(_)
        ));
        epochs.assign(LeaderEpoch(2), Offset(0));
        assert!(matches!(
            validate(&bytes, remaining, Offset(7), Check::CrcAndEpoch(&epochs)),
            Validity::Valid(_)
        ));
        epochs.assign(LeaderEpoch(3), Offset(6));
        assert_eq!(validate(&bytes, remaining, Offset(7), Check::CrcAndEpoch(&epochs)), Validity::Corrupt);
        epochs.truncate_from_start(Offset(9));
        assert_eq!(validate(&bytes, remaining, Offset(7), Check::CrcAndEpoch(&epochs)), Validity::Corrupt);
    }

    #[test]
    fn the_batch_after_a_corrupt_one_is_a_resync_point() {
        let first = batch_at(0, 2, 0, 50);
        let bytes = [first.clone(), batch_at(2, 2, 0, 50)].concat();
        let (at, header) = next_resync_point(&bytes, 1, Offset(0), Offset(4)).unwrap();
        assert_eq!((at, header.base_offset), (first.len(), Offset(2)));
        assert_eq!(next_resync_point(&bytes, 1, Offset(0), Offset(3)), None);
        assert_eq!(
            next_resync_point(&bytes[..bytes.len() - 60], 1, Offset(0), Offset(4)).map(|c| c.0),
            Some(first.len())
        );
    }

    #[test]
    fn the_valid_prefix_ends_at_the_first_corrupt_batch() {
        let first = batch_at(0, 2, 0, 50);
        let mut bytes = [first.clone(), batch_at(2, 2, 0, 50)].concat();
        assert_eq!(valid_prefix(&bytes, Offset(0), Check::Crc), (bytes.len(), Offset(4)));
        *bytes.last_mut().unwrap() ^= 1;
        assert_eq!(valid_prefix(&bytes, Offset(0), Check::Crc), (first.len(), Offset(2)));
    }

    #[test]
    fn no_flipped_bit_moves_a_boundary_forward_or_into_a_batch() {
        let batches = [0, 2, 4, 6].map(|base| batch_at(base, 2, 0, 20));
        let starts = [0, batches[0].len() as u64, (batches[0].len() + batches[1].len()) as u64];
        let intact: Vec<u8> = batches.concat();
        for chunk in [HEADER_LEN, intact.len()] {
            let boundary = |bytes: &[u8]| {
                let read =
                    |at: u64| Some(bytes[at as usize..].iter().copied().take(chunk).collect::<Bytes>());
                confirmed_boundary(0..bytes.len() as u64, Offset(0), Offset(4), read)
            };
            assert_eq!(boundary(&intact), starts[2]);
            for bit in 0..intact.len() * 8 {
                let mut flipped = intact.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(starts.contains(&boundary(&flipped)), "bit {bit}");
            }
        }
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_validated_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..300), expected in any::<i64>(), crc: bool) {
            validate(&bytes, bytes.len() as u64, Offset(expected), if crc { Check::Crc } else { Check::Header });
            valid_prefix(&bytes, Offset(expected), Check::Crc);
            next_resync_point(&bytes, 0, Offset(expected), Offset(i64::MAX));
        }
    }
}
