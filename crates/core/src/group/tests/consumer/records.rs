//! Compares the records of consumer groups to the bytes that Kafka 4.3's own classes produce for the same values.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::{PartitionId, PartitionIndex, TopicId};
use uuid::Uuid;

use crate::Millis;
use crate::assignor::Assignment;
use crate::group::*;

const TOPIC: TopicId = TopicId(Uuid::from_u128(1));
const WALL: Millis = Millis(1_700_000_000_000);

fn unhex(text: &str) -> Bytes {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

#[track_caller]
fn assert_golden(record: ConsumerRecord, key: &str, value: &str) {
    let key = unhex(key);
    let value = unhex(value);
    let tombstone = Record::Consumer { group: "g".into(), record: record.clone().into_tombstone() };
    let record = Record::Consumer { group: "g".into(), record };
    assert_eq!(record.encode(), (key.clone(), Some(value.clone())));
    assert_eq!(Record::decode(&key, Some(&value)), Ok(Some(record)));
    assert_eq!(tombstone.encode(), (key.clone(), None));
    assert_eq!(Record::decode(&key, None), Ok(Some(tombstone)));
}

#[test]
fn epochs_and_patterns_are_kafkas_bytes() {
    let epoch = ConsumerRecord::Epoch(Some(GroupEpoch { epoch: 7, metadata_hash: 9 }));
    assert_golden(epoch, "0003000167", "0000000000070100080000000000000009");
    let target = ConsumerRecord::TargetEpoch(Some(TargetEpoch { epoch: 6, assigned_at: WALL }));
    assert_golden(target, "0006000167", "0000000000060100080000018bcfe56800");
    let resolved = ResolvedPattern { topics: BTreeSet::from(["t1".into()]), resolved_at: WALL };
    let pattern = ConsumerRecord::Pattern("t.*".into(), Some(Arc::new(resolved)));
    assert_golden(pattern, "00100001670003742e2a", "00000203743100000000000000000000018bcfe5680000");
}

#[test]
fn members_are_kafkas_bytes() {
    let consumer = MemberMetadata {
        instance_id: Some("i".into()),
        rack_id: None,
        client_id: "c".into(),
        client_host: "/h".into(),
        topic_names: Arc::new(BTreeSet::from(["a".into(), "b".into()])),
        pattern: Some("t.*".into()),
        rebalance_timeout_ms: 300_000,
        assignor: Some("range".into()),
        classic: None,
    };
    let protocols = vec![Protocol { name: "range".into(), metadata: Bytes::from_static(&[1, 2]) }];
    let classic = Some(ClassicMetadata { session_timeout_ms: 45_000, protocols });
    let classic = MemberMetadata { classic, ..consumer.clone() };
    for (metadata, tags) in [(consumer, "01000100"), (classic, "010011010000afc8020672616e67650301020000")] {
        let value = format!("00000269000263032f68030261026204742e2a000493e00672616e6765{tags}");
        assert_golden(
            ConsumerRecord::Member("m".into(), Some(Arc::new(metadata))),
            "000500016700016d",
            &value,
        );
    }
}

#[test]
fn assignments_are_kafkas_bytes() {
    let id = |index| PartitionId::new(TOPIC, PartitionIndex(index));
    let target = Assignment::from([(TOPIC, BTreeSet::from([PartitionIndex(0), PartitionIndex(2)]))]);
    let value = "000002000000000000000000000000000000010300000000000000020000";
    assert_golden(ConsumerRecord::Target("m".into(), Some(Arc::new(target))), "000700016700016d", value);
    let current = CurrentAssignment {
        epoch: 6,
        previous_epoch: 5,
        state: MemberState::Unrevoked,
        assigned: Owned::from([(id(0), 3), (id(2), 6)]),
        revoking: Owned::from([(id(1), 4)]),
    };
    let value = "00000000000600000005010200000000000000000000000000000001030000000000000002010009030000000300000006\
                 02000000000000000000000000000000010200000001010005020000000400";
    assert_golden(ConsumerRecord::Current("m".into(), Some(Arc::new(current))), "000800016700016d", value);
}
