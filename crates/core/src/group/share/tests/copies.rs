//! Start offsets that a mirror copies, among delayed copies, resets and the writes of leaders.

use norn_protocol::types::{LeaderEpoch, Offset, PartitionId, PartitionIndex};
use proptest::prelude::*;

use super::rig::{GROUP, Rig, alter, done};
use crate::group::share::ShareEvent;
use crate::group::{Event, LocalOffset};
use crate::mirror::starts::{copy, is_substitute, local_offset};
use crate::share_state::{Progress, Request, Snapshot, Version};

/// The start offset of members and operators here. The copies are lower.
const OWN: Offset = Offset(100);

fn add(rig: &mut Rig, key: PartitionId) {
    let response = rig.ask(|slot| Event::Share(ShareEvent::add_partitions(slot, GROUP.into(), &[key])));
    assert_eq!(response, done());
}

fn state(rig: &mut Rig, key: PartitionId) -> Snapshot {
    rig.ask_states(key, Request::Read).unwrap().unwrap()
}

#[test]
fn only_a_state_without_a_state_epoch_and_a_leader_is_a_substitute() {
    for (state_epoch, leader_epoch, expected) in [(-1, -1, true), (0, -1, false), (-1, 0, false)] {
        let state = Snapshot {
            version: Version { state_epoch, snapshot_epoch: 0 },
            leader_epoch: LeaderEpoch(leader_epoch),
            progress: Progress { start_offset: Some(Offset::ZERO), batches: vec![] },
        };
        assert_eq!(is_substitute(&state), expected, "{state:?}");
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn the_last_copy_stays_unless_the_group_has_a_start_of_its_own(
        steps in prop::collection::vec((0..16_u8, 0..3_i64), 0..12),
        last in 0..3_i64,
    ) {
        let mut rig = Rig::new();
        let key = PartitionId::new(rig.set_topic("jobs", 1), PartitionIndex(0));
        add(&mut rig, key);
        prop_assert!(rig.core.share_partitions(GROUP).contains(key));

        let mut expected = LocalOffset::Copied(Offset(last));
        let mut delayed = vec![];
        for (step, start) in steps {
            let before = state(&mut rig, key);
            match step {
                0 => {
                    prop_assert_eq!(rig.ask(alter(key.topic, 0, OWN.0)), done());
                    expected = LocalOffset::Own(OWN);
                }
                1 => {
                    let progress = Progress { start_offset: Some(OWN), batches: vec![] };
                    let write = Request::Write { replaces: before.version, leader_epoch: LeaderEpoch(0), progress };
                    rig.ask_states(key, write).unwrap();
                    expected = LocalOffset::Own(OWN);
                }
                2..10 => delayed.extend(copy(&before, Offset(start), false)),
                _ => {
                    if let Some(write) = delayed.pop() {
                        let _ = rig.ask_states(key, write);
                    }
                }
            }
        }

        if let Some(write) = copy(&state(&mut rig, key), Offset(last), true) {
            rig.ask_states(key, write).unwrap();
        }
        add(&mut rig, key);
        for write in delayed {
            let _ = rig.ask_states(key, write);
        }
        prop_assert_eq!(local_offset(&state(&mut rig, key)), expected);
    }
}
