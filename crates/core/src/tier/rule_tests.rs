//! The rules of tiered storage, alone and in random histories with deposed leaders, late commits and failed puts.

use std::collections::BTreeMap;

use norn_protocol::types::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use proptest::prelude::*;
use uuid::Uuid;

use super::revision_tests::entry;
use super::*;
use crate::metadata::Tier;

fn prefix(cluster: &str) -> Prefix {
    Prefix { cluster: cluster.into(), topic_id: TopicId(Uuid::from_u128(7)), partition: 0 }
}

struct Leader {
    epoch: LeaderEpoch,
    uploads: Uploads,
    /// The tier and the local start, which a deposed leader does not learn any more.
    seen: (Tier, Offset),
    /// It does nothing else until the controller has decided on this.
    sent: Option<TierCommit>,
}

#[derive(Default)]
struct World {
    tier: Tier,
    local_start: Offset,
    /// Objects with records have no value.
    store: BTreeMap<String, Option<Manifest>>,
    /// The last one leads.
    leaders: Vec<Leader>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Put { is_confirmed: bool },
    Publish { is_confirmed: bool },
    Sweep,
    Elect,
    Delete(i64),
    DiscardLocal,
    SwitchOffAndOn,
}

impl World {
    fn manifest_of(&self, tier: &Tier) -> Option<Manifest> {
        let Some(id) = tier.manifest else { return Some(Manifest::new(prefix("c"), Offset::ZERO)) };
        self.store.get(&prefix("c").manifest(id))?.clone()
    }

    /// `age` selects a leader: 0 is the present one.
    fn step(&mut self, step: Step, age: usize) {
        match step {
            Step::Elect => {
                let epoch = LeaderEpoch(self.leaders.len() as i32);
                self.leaders.push(Leader {
                    epoch,
                    uploads: Uploads::new(epoch),
                    seen: (self.tier, self.local_start),
                    sent: None,
                });
            }
            Step::Delete(count) => {
                self.tier = self.tier.starting_at(self.tier.log_start(self.local_start).plus(count))
            }
            Step::DiscardLocal => self.local_start = self.local_start.max(self.tier.end),
            Step::SwitchOffAndOn => self.tier = self.tier.switched_off(),
            _ => self.lead(step, self.leaders.len().saturating_sub(age + 1)),
        }
    }

    fn lead(&mut self, step: Step, at: usize) {
        let is_current = at + 1 == self.leaders.len();
        if let Some(commit) = self.leaders[at].sent.take() {
            let committed = if is_current { self.tier.committed(&commit) } else { None };
            if let Some(tier) = committed {
                self.tier = tier;
                self.leaders[at].uploads.committed();
            }
        }
        if is_current {
            self.leaders[at].seen = (self.tier, self.local_start);
        }

        let (tier, local_start) = self.leaders[at].seen;
        let Some(base) = self.manifest_of(&tier) else { return };
        let leader = &mut self.leaders[at];
        leader.uploads.follow(&tier, local_start);
        let id = leader.uploads.next_id(0);
        match step {
            Step::Put { is_confirmed } => {
                assert_eq!(self.store.insert(base.prefix.records(id), None), None, "a name is used once");
                let first = leader.uploads.next_offset(&tier, local_start);
                if is_confirmed {
                    leader.uploads.add(entry(id, first.0..first.0 + 2 + at as i64), vec![]);
                }
            }
            Step::Publish { is_confirmed } => {
                let next = Manifest { id, ..leader.uploads.next_manifest(&base, &tier, local_start) };
                leader.sent = is_confirmed.then_some(TierCommit {
                    topic: base.prefix.topic_id,
                    partition: PartitionIndex(0),
                    leader_epoch: leader.epoch,
                    generation: tier.generation,
                    change: TierChange::Manifest { base: tier.manifest, written: Tier::of(&next) },
                });
                self.store.insert(base.prefix.manifest(id), Some(Manifest::decode(&next.encode()).unwrap()));
            }
            _ => {
                for name in base.garbage_among(self.store.keys().cloned().collect(), &[]) {
                    self.store.remove(&name);
                }
            }
        }
    }

    /// Readers use the committed manifest, and a restore the newest.
    fn assert_complete(&self) {
        let committed = self.manifest_of(&self.tier).expect("the committed manifest exists");
        let newest = self.store.values().flatten().max_by_key(|manifest| manifest.id);
        for manifest in newest.into_iter().chain([&committed]) {
            for offset in self.tier.start.0..self.tier.end.0 {
                let object = manifest.object_at(Offset(offset)).expect("each tiered offset has an object");
                assert!(self.store.contains_key(&manifest.name_of(object)));
            }
        }
        assert!(!self.tier.has_records() || self.tier.end >= self.local_start, "the tier reaches the log");
    }
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => prop::bool::weighted(0.8).prop_map(|is_confirmed| Step::Put { is_confirmed }),
        6 => prop::bool::weighted(0.8).prop_map(|is_confirmed| Step::Publish { is_confirmed }),
        4 => Just(Step::Sweep),
        2 => Just(Step::Elect),
        2 => (1..8_i64).prop_map(Step::Delete),
        2 => Just(Step::DiscardLocal),
        1 => Just(Step::SwitchOffAndOn),
    ]
}

proptest! {
    #![proptest_config(norn_test_size::config(200))]

    #[test]
    fn no_history_loses_a_tiered_record_or_leaves_an_orphan(steps in prop::collection::vec((step(), 0..6_usize), 0..80)) {
        let mut world = World::default();
        world.step(Step::Elect, 0);
        for (step, age) in steps {
            world.step(step, age.saturating_sub(3));
            world.assert_complete();
        }
        world.step(Step::Publish { is_confirmed: true }, 0);
        world.step(Step::Sweep, 0);
        world.assert_complete();
        let manifest = world.manifest_of(&world.tier).unwrap();
        prop_assert_eq!(world.store.len(), manifest.objects_from(world.tier.start).len() + 1);
    }
}

#[test]
fn a_leader_takes_neither_its_pending_uploads_nor_those_of_a_successor_for_orphans() {
    let [earlier, later] = [2, 4].map(|epoch| Uploads::new(LeaderEpoch(epoch)).next_id(0));
    let mut uploads = Uploads::new(LeaderEpoch(3));
    let failed = uploads.next_id(0);
    let pending = uploads.next_id(0);
    uploads.add(entry(pending, 0..5), vec![]);
    assert_eq!(
        [earlier, failed, pending, later].map(|id| uploads.passes_over(id)),
        [true, true, false, false]
    );
}

#[test]
fn objects_of_a_restores_origin_are_garbage_only_if_it_was_taken_over() {
    let mut uploads = Uploads::new(LeaderEpoch(3));
    let kept = uploads.next_id(0);
    let expired = uploads.next_id(0);
    let origin = prefix("old");
    let mut manifest = Manifest::new(origin.clone(), Offset(5));
    manifest.add(entry(kept, 5..9), &[]);

    let foreign = format!("{}/notes.txt", origin.folder());
    let names = vec![
        origin.records(kept),
        origin.records(expired),
        origin.manifest(kept),
        prefix("other").records(expired),
        foreign,
    ];
    assert!(manifest.moved_to(prefix("new"), false).garbage_among(names.clone(), &[]).is_empty());
    assert_eq!(
        manifest.moved_to(prefix("new"), true).garbage_among(names, &[]),
        [origin.manifest(kept), origin.records(expired)]
    );
}

#[test]
fn retention_keeps_at_least_its_size_and_stops_at_the_first_young_span() {
    let spans = [(10, 100), (20, 900), (30, 100)].map(|(next, newest_ms)| Span {
        next: Offset(next),
        bytes: 10,
        newest_ms,
    });
    let expired =
        |ms, bytes, limit| Retention { ms, bytes }.expired(&spans, 1000, Offset(limit)).map(|start| start.0);
    assert_eq!(
        [None, Some(21), Some(20), Some(0)].map(|bytes| expired(None, bytes, 30)),
        [None, None, Some(10), Some(30)]
    );
    assert_eq!([900, 500, 99].map(|ms| expired(Some(ms), None, 30)), [None, Some(10), Some(30)]);
    assert_eq!(expired(Some(0), Some(0), 29), Some(20));
}
