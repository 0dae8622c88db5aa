//! Recovery of truncated and corrupt segments.

use super::segment::{self, SegmentError};
use super::*;
use proptest::prelude::*;

fn record(index: u64, payload: &[u8]) -> Record {
    Record { index, payload: Bytes::copy_from_slice(payload) }
}

fn segment_bytes(first_sequence: u64, batches: &[Vec<Record>]) -> Vec<u8> {
    let mut out = Vec::new();
    for (n, batch) in batches.iter().enumerate() {
        let pieces = segment::encode_batch(batch);
        out.extend_from_slice(&frames::header(first_sequence + n as u64, &pieces));
        for piece in &pieces {
            out.extend_from_slice(piece);
        }
    }
    out
}

fn batches() -> impl Strategy<Value = Vec<Vec<Record>>> {
    let record = (1..50u64, prop::collection::vec(any::<u8>(), 0..30))
        .prop_map(|(index, bytes)| record(index, &bytes));
    prop::collection::vec(prop::collection::vec(record, 1..4), 1..8)
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn a_truncated_last_segment_keeps_its_complete_batches(data in batches(), end in any::<prop::sample::Index>()) {
        let bytes = segment_bytes(9, &data);
        let end = end.index(bytes.len() + 1);
        let found = segment::recover(9, &Bytes::copy_from_slice(&bytes[..end]), segment::Place::Last).unwrap();
        let whole = (found.next_sequence - 9) as usize;
        prop_assert_eq!(found.records, data[..whole].concat());
        prop_assert_eq!(found.end as usize, segment_bytes(9, &data[..whole]).len());
    }

    #[test]
    fn a_flipped_bit_is_an_error_or_loses_only_the_last_batch(
        data in batches(), at in any::<prop::sample::Index>(), bit in 0..8u8,
    ) {
        let mut bytes = segment_bytes(9, &data);
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << bit;
        match segment::recover(9, &bytes.clone().into(), segment::Place::Last) {
            Ok(found) => prop_assert_eq!(found.records, data[..data.len() - 1].concat()),
            Err(SegmentError::Corrupt { at: corrupt_at, .. }) => prop_assert!(corrupt_at as usize <= at),
            Err(newer) => prop_assert!(false, "{:?}", newer),
        }
        let sealed = segment::recover(9, &bytes.into(), segment::Place::Sealed);
        prop_assert!(matches!(sealed, Err(SegmentError::Corrupt { .. })), "no segment but the last has a torn tail");
    }
}
