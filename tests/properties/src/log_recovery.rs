//! Recovery of the bytes that a crash leaves: segments of record batches, and the frames of the journal and the metadata WAL.

use bytes::Bytes;
use norn_log::{
    frames::{self, Tail},
    segment::validation::{Check, Validity, next_resync_point, valid_prefix, validate},
};
use norn_protocol::{batch::BatchIter, batch::verify_crc, types::Offset};

/// Recovery keeps only complete batches and frames with the expected numbers. The first byte of `input` is the expected first
/// offset, or the sequence of the first frame.
pub fn log_recovery(input: &[u8]) {
    let Some((first, file)) = input.split_first() else { return };
    segment(file, Offset(i64::from(*first)));
    framed(Bytes::copy_from_slice(file), u64::from(*first));
}

fn segment(file: &[u8], first: Offset) {
    let (kept, end) = valid_prefix(file, first, Check::Crc);
    let mut next = first;
    for batch in BatchIter::new(&file[..kept]) {
        let (header, bytes) = batch.expect("recovery keeps complete batches");
        assert_eq!(header.base_offset, next, "the recovered offsets have no gap");
        assert_eq!(verify_crc(bytes), Ok(()), "the recovered batches are valid");
        next = header.next_offset();
    }
    assert_eq!(next, end, "the log ends after the last recovered batch");

    let rest = &file[kept..];
    let validity = validate(rest, rest.len() as u64, end, Check::Crc);
    assert!(!matches!(validity, Validity::Valid(_)), "no valid batch is truncated");
    if let Some((at, header)) = next_resync_point(file, kept, end, Offset(i64::MAX)) {
        assert!(at >= kept && header.base_offset > end, "a batch after corrupt bytes has a later offset");
    }
}

fn framed(file: Bytes, first: u64) {
    let found = frames::scan(&file, 0, Some(first));
    let mut at = 0;
    for (frame, sequence) in found.frames.iter().zip(first..) {
        assert_eq!((frame.at, frame.sequence), (at, sequence), "frames follow each other");
        at = frame.end();
    }
    assert_eq!(found.end, at, "the next frame is written after the last");
    assert!(at <= file.len(), "no frame is longer than the file");
    if let Tail::Corrupt { next } = found.tail {
        assert!(next >= at && next < file.len(), "the frame that proves corruption follows the corrupt one");
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::batch::{BatchOptions, Record, build_batch};
    use proptest::prelude::*;

    use super::*;
    use crate::nearly::nearly;

    /// A segment as a broker writes it, between a byte with its first offset and zeros of preallocated space.
    fn segments() -> impl Strategy<Value = Vec<u8>> {
        let counts = prop::collection::vec(1..5_usize, 0..5);
        (any::<u8>(), counts, 0..200_usize).prop_map(|(first, counts, zeros)| {
            let mut bytes = vec![first];
            let mut base = i64::from(first);
            for count in counts {
                let options = BatchOptions { base_offset: Offset(base), ..BatchOptions::default() };
                bytes.extend(build_batch(&vec![Record::default(); count], options).unwrap());
                base += count as i64;
            }
            bytes.extend(vec![0; zeros]);
            bytes
        })
    }

    fn journals() -> impl Strategy<Value = Vec<u8>> {
        let payloads = prop::collection::vec(prop::collection::vec(any::<u8>(), 0..50), 0..5);
        (any::<u8>(), payloads, 0..100_usize).prop_map(|(first, payloads, zeros)| {
            let mut bytes = vec![first];
            for (payload, sequence) in payloads.into_iter().zip(u64::from(first)..) {
                let payload = Bytes::from(payload);
                bytes.extend(frames::header(sequence, std::slice::from_ref(&payload)));
                bytes.extend(payload);
            }
            bytes.extend(vec![0; zeros]);
            bytes
        })
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn recovery_keeps_only_complete_batches_and_frames(
            random in prop::collection::vec(any::<u8>(), 0..300),
            segment in nearly(segments()),
            journal in nearly(journals()),
        ) {
            log_recovery(&random);
            log_recovery(&segment);
            log_recovery(&journal);
        }
    }
}
