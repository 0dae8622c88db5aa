//! A group that copies one topic into another, with uploads that lag.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_protocol::types::{Offset, PartitionIndex, TopicId};
use proptest::prelude::*;
use uuid::Uuid;

use super::{history::BETWEEN_MAX, *};

const INPUT: TopicId = TopicId(Uuid::from_u128(1));
const OUTPUT: TopicId = TopicId(Uuid::from_u128(2));
const INPUT_END: i64 = 1000;

fn ends(output: i64) -> Ends {
    Ends::from([(INPUT, vec![Offset(INPUT_END)]), (OUTPUT, vec![Offset(output)])])
}

/// The group has processed this number of records.
fn snapshot(processed: i64) -> OffsetSnapshot {
    let stored = StoredOffset {
        group: "g".into(),
        is_share: false,
        topic: INPUT,
        partition: PartitionIndex(0),
        offset: Offset(processed),
        metadata: "m".into(),
    };
    OffsetSnapshot { ends: Arc::new(ends(processed)), offsets: vec![stored], ..OffsetSnapshot::default() }
}

#[derive(Default)]
struct World {
    history: History,
    store: BTreeMap<SnapshotName, OffsetSnapshot>,
    owner_epoch: u64,
    restorable: BTreeSet<TopicId>,
}

impl World {
    fn round(&mut self, snapshot: OffsetSnapshot, tiers: &Ends) {
        if self.history.lacks(&snapshot, tiers) {
            let name = self.history.next_name(self.owner_epoch, 0);
            self.history.add(name, &snapshot);
            self.store.insert(name, snapshot);
        }
        for name in self.history.obsolete(tiers, &self.restorable, self.owner_epoch) {
            self.store.remove(&name);
        }
        self.history.retain(|name| self.store.contains_key(name));
    }

    fn restart(&mut self) {
        self.history = History::default();
        for (name, snapshot) in &self.store {
            self.history.add(*name, snapshot);
        }
    }

    /// The group's offset, and whether the topics had reached it.
    fn restore(&self, restored: &Ends) -> Option<(i64, bool)> {
        let mut choice = Choice::new(restored);
        for snapshot in self.store.values().rev() {
            choice.add(snapshot.clone());
        }
        let is_reached = choice.groups_ahead().is_empty();
        choice.into_offsets().first().map(|stored| (stored.offset.0, is_reached))
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(32))]

    #[test]
    fn a_restore_skips_no_lost_result_and_the_history_stays_short(steps in prop::collection::vec(0..40_u8, 0..90)) {
        let mut world = World::default();
        let mut processed = 0;
        let mut uploaded = 0;
        world.round(snapshot(0), &ends(0));
        for step in steps {
            match step {
                0 => uploaded += (processed - uploaded) / 2,
                1 => world.restart(),
                _ => processed += 1,
            }
            world.round(snapshot(processed), &ends(uploaded));
            let (offset, is_reached) = world.restore(&ends(uploaded)).unwrap();
            prop_assert!(is_reached && offset <= uploaded);
            prop_assert!(world.store.len() <= BETWEEN_MAX + 2);
        }

        world.round(snapshot(processed), &ends(processed));
        prop_assert_eq!(world.restore(&ends(processed)), Some((processed, true)));
        prop_assert_eq!(world.store.len(), 1);
    }
}

#[test]
fn the_offsets_in_a_deleted_topic_stay_while_it_can_be_restored() {
    let mut world = World::default();
    world.round(snapshot(5), &ends(5));
    world.restorable.insert(INPUT);
    let tiers = Ends::from([(OUTPUT, vec![Offset(5)])]);
    let mut later = OffsetSnapshot { ends: Arc::new(tiers.clone()), ..snapshot(3) };
    later.offsets[0].topic = OUTPUT;
    world.restart();
    world.round(later, &tiers);
    assert_eq!(world.restore(&Ends::from([(INPUT, vec![Offset(INPUT_END)])])), Some((5, true)));

    world.restorable.clear();
    world.round(OffsetSnapshot::default(), &Ends::new());
    assert!(world.store.is_empty());
}

#[test]
fn a_deleted_group_does_not_come_back_and_leaves_nothing() {
    let mut world = World::default();
    world.round(snapshot(5), &ends(5));
    for _ in 0..3 {
        world.round(OffsetSnapshot { offsets: vec![], ..snapshot(9) }, &ends(5));
        assert_eq!(world.restore(&ends(5)), None);
    }
    assert!(world.store.is_empty());
}

#[test]
fn a_group_without_a_reached_snapshot_gets_its_oldest_offset_up_to_the_restored_end() {
    let mut world = World::default();
    for processed in [5, 9] {
        world.round(snapshot(processed), &ends(0));
    }
    assert_eq!(world.restore(&ends(0)), Some((5, false)));
    assert_eq!(world.restore(&Ends::from([(INPUT, vec![Offset(2)])])), Some((2, false)));
}

#[test]
fn a_cluster_from_a_backup_spares_the_snapshots_of_its_original() {
    let mut world = World::default();
    world.round(snapshot(9), &ends(9));
    world.owner_epoch = 1;
    world.round(snapshot(2), &ends(9));
    assert_eq!(world.store.len(), 2);
    assert_eq!(world.history.obsolete(&ends(9), &BTreeSet::new(), 0).len(), 1);
}
