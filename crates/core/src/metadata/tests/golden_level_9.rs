//! The bytes of the records about placement that feature level 9 adds.

use super::*;

#[test]
fn wanted_placements_and_drains_keep_their_bytes_and_survive_a_snapshot() {
    let placement = WantedPlacement { factor: 3, factor_min: 2, manual: [0, 2].map(PartitionIndex).into() };
    let changes = NodeChanges { drained: [1, 2].map(NodeId).into(), ..NodeChanges::default() };
    let records = vec![Record::TopicPlacement { id: id(1), placement }, Record::NodeChanges(changes)];
    let expected: [&[u8]; 4] = [
        &[0, 2, 25, 1, 26, 10, 16],
        &1_u128.to_be_bytes(),
        &[16, 3, 24, 2, 34, 2, 0, 2],
        &[40, 1, 4, 42, 2, 1, 2],
    ];
    assert_eq!(Batch { records: records.clone() }.encode(), expected.concat());

    let mut log = Log::with_brokers(2);
    log.apply([topic(1, "urd")]).unwrap();
    log.apply(records).unwrap();
    assert_eq!(State::restore(log.state.snapshot(100)).unwrap(), log.state);
    assert!(log.image().is_drained(NodeId(2)));
}
