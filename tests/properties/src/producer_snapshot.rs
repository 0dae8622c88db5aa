//! The fields of a producer snapshot, inside its checksum.

use norn_core::producer::ProducerTable;
use norn_protocol::types::Offset;

/// The version of the snapshots that are read.
const VERSION: [u8; 2] = [0, 3];

/// No fields make the decoder panic. A decoded table answers readers, and is encoded again without a change.
pub fn producer_snapshot(input: &[u8]) {
    let mut sealed = [&VERSION[..], input].concat();
    sealed.extend_from_slice(&crc32c(&sealed).to_be_bytes());
    let Ok(table) = ProducerTable::decode(&sealed) else { return };
    let transactions = table.transactions();
    let end = table.end();
    assert!(transactions.last_stable(end) <= end, "the last stable offset lies within the log");
    let mut aborted = transactions.aborted().overlapping(Offset::ZERO, end);
    assert!(aborted.all(|aborted| aborted.marker < end), "markers lie within the log");
    assert_eq!(ProducerTable::decode(&table.encode()).as_ref(), Ok(&table), "a snapshot loses nothing");
}

fn crc32c(bytes: &[u8]) -> u32 {
    let step = |crc: u32| if crc & 1 == 1 { (crc >> 1) ^ 0x82f6_3b78 } else { crc >> 1 };
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), |crc, _| step(crc)))
}

#[cfg(test)]
mod tests {
    use norn_core::Millis;
    use norn_protocol::batch::{BatchHeader, EndMarker};
    use norn_protocol::types::{LeaderEpoch, ProducerEpoch, ProducerId, Sequence};
    use proptest::prelude::*;

    use super::*;
    use crate::nearly::nearly;

    /// The fields of a table with these batches: a producer, and an outcome if the batch is a marker.
    fn fields(batches: Vec<(i64, Option<bool>)>) -> Vec<u8> {
        let mut table = ProducerTable::new();
        for (producer, outcome) in batches {
            let marker = EndMarker {
                producer_id: ProducerId(producer),
                producer_epoch: ProducerEpoch(0),
                is_commit: outcome == Some(true),
                coordinator_epoch: LeaderEpoch(1),
            };
            let header = BatchHeader { base_offset: table.end(), ..marker.batch(0).header };
            match outcome {
                Some(_) => table.record_marker(&header, &marker, Millis(0)),
                None => table.record(
                    &BatchHeader { attributes: 0x10, base_sequence: Sequence(0), ..header },
                    Millis(0),
                ),
            }
        }

        let sealed = table.encode();
        let (checked, crc) = sealed.split_last_chunk::<4>().unwrap();
        assert_eq!((&checked[..2], crc32c(checked)), (&VERSION[..], u32::from_be_bytes(*crc)));
        checked[2..].to_vec()
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_fields_are_a_table_or_give_an_error(
            random in prop::collection::vec(any::<u8>(), 0..100),
            nearly_right in nearly(prop::collection::vec((0..3_i64, any::<Option<bool>>()), 0..12).prop_map(fields)),
        ) {
            producer_snapshot(&random);
            producer_snapshot(&nearly_right);
        }
    }
}
