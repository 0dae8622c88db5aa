//! Framed, checksummed records in a file: the common format of the metadata WAL and a disk's journal.
//!
//! Frame `n + 1` is written only after frame `n` was synced. So the bytes after an invalid frame tell what happened.
//! No valid frame follows: the power failed during the write, and the frame was never acknowledged (a torn tail). A
//! valid frame with a higher sequence follows: bytes that were durable have changed (corruption).
//!
//! Layout, little endian: `crc: u32 | version: u8 | length: u32 | sequence: u64 | payload`. The CRC-32C covers all
//! that follows it. Sequences rise by one from frame to frame through all files of a log, so that a ring's old frames
//! are never taken for new ones.

use bytes::{BufMut, Bytes, BytesMut};

/// Bytes before the payload of a frame.
pub const HEADER_LEN: usize = 17;
/// The layout version that this build writes, and the newest that it reads.
pub const VERSION: u8 = 1;
/// The largest payload of a frame, which bounds the memory of a reader. A longer length is corrupt.
pub const PAYLOAD_MAX: usize = 256 << 20;
/// Bytes that are compared with zeros at once.
const ZEROS_AT_ONCE: usize = 4096;
static ZEROS: [u8; ZEROS_AT_ONCE] = [0; ZEROS_AT_ONCE];

/// A valid frame of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The frame's number, rising over all files of the log.
    pub sequence: u64,
    /// Position of its first header byte in the file.
    pub at: usize,
    /// The payload, a slice of the scanned bytes.
    pub payload: Bytes,
}

impl Frame {
    /// Position just after the frame.
    pub fn end(&self) -> usize {
        self.at + HEADER_LEN + self.payload.len()
    }
}

/// What follows the last valid frame in sequence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tail {
    /// Nothing, zeros of preallocated space, or an old frame of a ring.
    Clean,
    /// An incomplete frame, with no valid frame after it.
    Torn,
    /// A corrupt frame that was once durable. `next` is the position of the first valid frame after it.
    Corrupt { next: usize },
    /// A valid frame in a layout that this build does not know.
    Newer { version: u8 },
}

/// The frames of one file, and what follows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scan {
    /// The valid frames, in rising sequence without a gap.
    pub frames: Vec<Frame>,
    /// Position after the last frame, at which the next one is written.
    pub end: usize,
    pub tail: Tail,
}

/// The header of a frame whose payload is the concatenation of `pieces`. It is written before them.
///
/// # Panics
///
/// If the payload is longer than [`PAYLOAD_MAX`]: the writer bounds it.
pub fn header(sequence: u64, pieces: &[Bytes]) -> Bytes {
    let length: usize = pieces.iter().map(Bytes::len).sum();
    assert!(length <= PAYLOAD_MAX, "frame payload of {length} bytes is over the limit");
    let mut head = BytesMut::with_capacity(HEADER_LEN);
    head.put_u32_le(0);
    head.put_u8(VERSION);
    head.put_u32_le(length as u32);
    head.put_u64_le(sequence);
    let crc = pieces.iter().fold(crc32c::crc32c(&head[4..]), |crc, piece| crc32c::crc32c_append(crc, piece));
    head[..4].copy_from_slice(&crc.to_le_bytes());
    head.freeze()
}

/// Reads the frames of a file from position `start` on.
///
/// `first` is the sequence of the frame at `start`. `None` accepts any, as in a ring, where only the file itself
/// tells its first sequence.
pub fn scan(bytes: &Bytes, start: usize, first: Option<u64>) -> Scan {
    let mut frames = Vec::new();
    let mut at = start.min(bytes.len());
    let mut expected = first;
    let tail = loop {
        match read_at(bytes, at) {
            Read::Frame(frame) if expected.is_none_or(|sequence| sequence == frame.sequence) => {
                at = frame.end();
                expected = frame.sequence.checked_add(1);
                frames.push(frame);
            }
            // An old frame, which the ring has not overwritten yet.
            Read::Frame(frame) if expected.is_some_and(|sequence| frame.sequence < sequence) => {
                break Tail::Clean;
            }
            Read::Frame(frame) => break Tail::Corrupt { next: frame.at },
            Read::Newer(version) => break Tail::Newer { version },
            Read::Invalid => break classify_tail(bytes, at, expected),
        }
    };
    Scan { frames, end: at, tail }
}

/// The length of the frame with this header; `None` if the header is invalid.
pub fn frame_len(head: &[u8; HEADER_LEN]) -> Option<usize> {
    let length = u32::from_le_bytes([head[5], head[6], head[7], head[8]]) as usize;
    (length <= PAYLOAD_MAX).then_some(HEADER_LEN + length)
}

/// What the bytes at one position are.
enum Read {
    Frame(Frame),
    Newer(u8),
    Invalid,
}

fn read_at(bytes: &Bytes, at: usize) -> Read {
    let Some(head) = bytes.get(at..at + HEADER_LEN) else { return Read::Invalid };
    let crc = u32::from_le_bytes([head[0], head[1], head[2], head[3]]);
    let length = u32::from_le_bytes([head[5], head[6], head[7], head[8]]) as usize;
    if length > PAYLOAD_MAX {
        return Read::Invalid;
    }

    let payload_start = at + HEADER_LEN;
    let end = payload_start + length;
    let Some(covered) = bytes.get(at + 4..end) else { return Read::Invalid };
    if crc32c::crc32c(covered) != crc {
        return Read::Invalid;
    }

    // No frame has version 0, so that zeros are never a valid frame.
    match head[4] {
        VERSION => {
            Read::Frame(Frame { sequence: sequence_at(head), at, payload: bytes.slice(payload_start..end) })
        }
        version => Read::Newer(version),
    }
}

fn sequence_at(head: &[u8]) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&head[9..HEADER_LEN]);
    u64::from_le_bytes(number)
}

/// Classifies the invalid bytes at `at`. A later valid frame proves that the one at `at` was durable, and is thus
/// corrupt.
fn classify_tail(bytes: &Bytes, at: usize, expected: Option<u64>) -> Tail {
    // A journal's file has megabytes of zeros. A comparison of slices is quick even in a build without optimisation.
    let is_used = |block: &[u8]| !ZEROS.starts_with(block);
    let Some(last_used) = bytes[at..].chunks(ZEROS_AT_ONCE).rposition(is_used) else { return Tail::Clean };
    // A frame's version is not zero, so none begins in the zeros at the end.
    let zeros_from = at + (last_used + 1) * ZEROS_AT_ONCE;
    let header_fits_before = bytes.len().saturating_sub(HEADER_LEN - 1);
    let search_end = zeros_from.min(header_fits_before);
    // Without an expected sequence, the file's first frame is invalid: the file was never used.
    let Some(expected) = expected else { return Tail::Torn };

    // A later frame's sequence is higher by at most one for each header that fits. This filter keeps the search
    // linear, since few positions pass it and need their CRC computed.
    let highest = expected.saturating_add((bytes.len() - at) as u64 / HEADER_LEN as u64);
    for (next, head) in (at + 1..search_end).zip(bytes[at + 1..].windows(HEADER_LEN)) {
        // One comparison tests both bounds. Separate ones would be mispredicted where zeros and other bytes alternate.
        let is_later = highest.wrapping_sub(sequence_at(head)) < highest - expected;
        if is_later && !matches!(read_at(bytes, next), Read::Invalid) {
            return Tail::Corrupt { next };
        }
    }
    Tail::Torn
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(first: u64, payloads: &[Vec<u8>]) -> Vec<u8> {
        let mut out = Vec::new();
        for (n, payload) in payloads.iter().enumerate() {
            let piece = Bytes::copy_from_slice(payload);
            out.extend_from_slice(&header(first + n as u64, std::slice::from_ref(&piece)));
            out.extend_from_slice(&piece);
        }
        out
    }

    fn payloads(scan: &Scan) -> Vec<Vec<u8>> {
        scan.frames.iter().map(|frame| frame.payload.to_vec()).collect()
    }

    #[test]
    fn frames_read_back_in_order_and_end_clean_before_zeros() {
        let mut bytes = file(7, &[b"one".to_vec(), vec![], b"three".to_vec()]);
        let end = bytes.len();
        bytes.extend_from_slice(&[0; 100]);
        let scan = scan(&bytes.into(), 0, Some(7));
        assert_eq!((payloads(&scan), scan.end), (vec![b"one".to_vec(), vec![], b"three".to_vec()], end));
        assert_eq!(scan.tail, Tail::Clean);
    }

    #[test]
    fn a_frame_after_a_corrupt_one_is_found_wherever_the_zeros_begin() {
        for len in ZEROS_AT_ONCE - 3 * HEADER_LEN..ZEROS_AT_ONCE + HEADER_LEN {
            let mut bytes = file(1, &[vec![0; len], vec![]]);
            bytes[0] ^= 1;
            bytes.resize(3 * ZEROS_AT_ONCE, 0);
            assert_eq!(scan(&bytes.into(), 0, Some(1)).tail, Tail::Corrupt { next: HEADER_LEN + len });
        }
    }

    #[test]
    fn pieces_make_the_same_frame_as_their_concatenation() {
        let whole = header(1, &[Bytes::from_static(b"abcdef")]);
        assert_eq!(header(1, &[Bytes::from_static(b"ab"), Bytes::new(), Bytes::from_static(b"cdef")]), whole);
    }

    #[test]
    fn an_old_frame_of_the_ring_is_a_clean_end() {
        let mut bytes = file(10, &[b"new".to_vec()]);
        bytes.extend_from_slice(&file(3, &[b"old".to_vec()]));
        let scan = scan(&bytes.into(), 0, None);
        assert_eq!((payloads(&scan), scan.tail), (vec![b"new".to_vec()], Tail::Clean));
    }

    #[test]
    fn an_invalid_frame_before_a_valid_one_is_corruption_and_the_valid_one_is_found() {
        let mut bytes = file(1, &[vec![1; 40], vec![2; 40], vec![3; 40]]);
        let second = HEADER_LEN + 40;
        bytes[second + 30] ^= 4;
        let scan = scan(&bytes.into(), 0, Some(1));
        assert_eq!((scan.end, scan.tail), (second, Tail::Corrupt { next: 2 * second }));
    }

    #[test]
    fn a_missing_frame_between_two_is_corruption() {
        let mut bytes = file(1, &[vec![1; 4]]);
        bytes.extend_from_slice(&file(3, &[vec![3; 4]]));
        assert!(matches!(scan(&bytes.into(), 0, Some(1)).tail, Tail::Corrupt { .. }));
    }

    #[test]
    fn a_newer_layout_is_not_corruption() {
        let mut bytes = file(1, &[b"x".to_vec()]);
        bytes[4] = VERSION + 1;
        let crc = crc32c::crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(scan(&bytes.into(), 0, Some(1)).tail, Tail::Newer { version: VERSION + 1 });
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn a_truncated_file_keeps_its_complete_frames_and_is_not_corrupt(
            data in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..60), 1..12),
            truncate_at in any::<prop::sample::Index>(),
        ) {
            let bytes = file(5, &data);
            let truncate_at = truncate_at.index(bytes.len() + 1);
            let scan = scan(&Bytes::copy_from_slice(&bytes[..truncate_at]), 0, Some(5));
            let mut whole = 0;
            let mut end = 0;
            for payload in &data {
                if end + HEADER_LEN + payload.len() > truncate_at { break }
                end += HEADER_LEN + payload.len();
                whole += 1;
            }
            prop_assert_eq!(payloads(&scan), &data[..whole]);
            prop_assert_eq!(scan.end, end);
            let clean = bytes[end..truncate_at].iter().all(|byte| *byte == 0);
            prop_assert_eq!(scan.tail, if clean { Tail::Clean } else { Tail::Torn });
        }

        #[test]
        fn a_flipped_bit_never_yields_a_wrong_payload_and_is_corruption_unless_in_the_last_frame(
            data in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..60), 1..12),
            at in any::<prop::sample::Index>(), bit in 0..8u8,
        ) {
            let mut bytes = file(5, &data);
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            let last = bytes.len() - HEADER_LEN - data[data.len() - 1].len();
            let scan = scan(&bytes.into(), 0, Some(5));
            prop_assert_eq!(payloads(&scan), &data[..scan.frames.len()]);
            if at < last {
                let corrupt = matches!(scan.tail, Tail::Corrupt { .. });
                prop_assert!(corrupt, "{:?}", scan.tail);
            } else {
                prop_assert_eq!(scan.frames.len(), data.len() - 1);
            }
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..400), start in 0..500usize) {
            scan(&Bytes::from(bytes.clone()), start, Some(1));
            scan(&Bytes::from(bytes), start, None);
        }
    }
}
