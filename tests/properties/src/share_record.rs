//! Properties of the records of share groups, in `__consumer_offsets` and in `__share_group_state`.

use norn_core::group::share::ShareRecord;
use norn_core::share_state::Record;

/// The types of a share group's records in `__consumer_offsets`, after that of a snapshot.
const KINDS: [u8; 5] = [0, 10, 11, 14, 15];

/// Any bytes are rejected as a key and as a value, or are a record that reads back as written. The first byte selects its type.
pub fn share_record(input: &[u8]) {
    let Some((selector, input)) = input.split_first() else { return };
    let kind = KINDS[usize::from(*selector) % KINDS.len()];
    let key = [&[0, kind][..], &[0; 22][..]].concat();
    for (key, value) in [(input, None), (&key[..], Some(input))] {
        if let Ok(Some(record)) = Record::decode(key, value) {
            let (key, value) = record.encode();
            assert_eq!(Record::decode(&key, value.as_deref()), Ok(Some(record)));
        }
        if let Ok((group, record)) = ShareRecord::decode(key, value) {
            let (key, value) = record.encode(&group);
            assert_eq!(ShareRecord::decode(&key, value.as_deref()), Ok((group, record)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use norn_core::Millis;
    use norn_core::assignor::Assignment;
    use norn_core::group::share::{MemberAssignment, MemberMetadata, StoredPartitions};
    use norn_core::share_state::{
        DeliveryState, Fence, Progress, ShareKey, Snapshot, StateBatch, Stored, Version,
    };
    use norn_protocol::types::{LeaderEpoch, Offset, PartitionIndex, TopicId};
    use proptest::prelude::*;

    use super::*;
    use crate::nearly::nearly;

    fn snapshot(count: i32) -> Record {
        let batch = |at: i64| StateBatch {
            first: Offset(3 * at),
            last: Offset(3 * at + 1),
            state: DeliveryState::ALL[at as usize % 3],
            delivery_count: 2,
        };
        let progress =
            Progress { start_offset: Some(Offset(0)), batches: (0..i64::from(count)).map(batch).collect() };
        let version = Version { state_epoch: 7, snapshot_epoch: count };
        let snapshot = Snapshot { version, leader_epoch: LeaderEpoch(1), progress };
        let key = ShareKey { group: "g".into(), topic_id: TopicId::NONE, partition: PartitionIndex(0) };
        Record {
            key,
            value: Some(Arc::new(Stored { snapshot, fence: Fence::default(), written_at: Millis(1) })),
        }
    }

    fn for_group(count: i32) -> [ShareRecord; 4] {
        let partitions = Assignment::from([(TopicId::NONE, (0..=count).map(PartitionIndex).collect())]);
        let topic_names = Arc::new((0..count).map(|number| Arc::from(number.to_string())).collect());
        let metadata = MemberMetadata { rack_id: Some("r".into()), topic_names, ..MemberMetadata::default() };
        let current =
            MemberAssignment { epoch: 3, previous_epoch: 2, partitions: Arc::new(partitions.clone()) };
        let names = [(TopicId::NONE, Arc::from("t"))].into();
        let original_counts = [(TopicId::NONE, count)].into();
        let stored = StoredPartitions {
            names,
            initialized: partitions,
            original_counts,
            ..StoredPartitions::default()
        };
        [
            ShareRecord::Member { id: "m".into(), value: Some(Arc::new(metadata)) },
            ShareRecord::Epoch(Some((count, -1))),
            ShareRecord::Assignment { id: "m".into(), value: Some(current) },
            ShareRecord::Stored(Some(Arc::new(stored))),
        ]
    }

    fn value() -> impl Strategy<Value = Vec<u8>> {
        (0..KINDS.len(), 0..5).prop_map(|(selector, count)| {
            let (_, value) = match selector {
                0 => snapshot(count).encode(),
                _ => for_group(count)[selector - 1].encode("g"),
            };
            [&[selector as u8][..], &value.unwrap()[..]].concat()
        })
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_rejected_or_read_back_as_written(nearly_right in nearly(value())) {
            share_record(&nearly_right);
        }
    }
}
