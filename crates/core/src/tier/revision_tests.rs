//! Manifests in random histories of one owner, and the decisions about the manifests of other writers.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use norn_protocol::types::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::metadata::{ConfigLayers, ConfigMap, Tier};

const TOPIC: TopicId = TopicId(Uuid::from_u128(7));
const STORE: Uuid = Uuid::from_u128(9);
const DELAY_MS: i64 = 100;

pub(super) fn prefix() -> Prefix {
    Prefix { cluster: "c".into(), topic_id: TOPIC, partition: 0 }
}

pub(super) fn id(sequence: u64) -> ObjectId {
    ObjectId { sequence, epoch: LeaderEpoch(0), nonce: 0 }
}

pub(super) fn entry(id: ObjectId, offsets: Range<i64>) -> ObjectEntry {
    ObjectEntry {
        id,
        origin: 0,
        first: Offset(offsets.start),
        next: Offset(offsets.end),
        bytes: 10,
        footer_bytes: 1,
        max_timestamp: offsets.end,
        copied_ms: 0,
    }
}

/// A manifest whose objects have these sequences and ends.
fn manifest(sequence: u64, objects: &[(u64, i64)]) -> Manifest {
    let mut manifest =
        Manifest { id: id(sequence), written_ms: 1000, ..Manifest::new(prefix(), Offset::ZERO) };
    for &(sequence, next) in objects {
        let object = entry(id(sequence), manifest.end.0..next);
        manifest.add(object, &[EpochStart { epoch: LeaderEpoch(0), start: object.first }]);
    }
    manifest
}

fn delay_at(now_ms: i64, purged_ms: Option<i64>) -> Delay {
    Delay::new(Duration::from_millis(DELAY_MS as u64), purged_ms, now_ms)
}

fn description() -> Description {
    Description::default().with_cluster(STORE, ConfigMap::new())
}

fn committed(tier: &Tier, change: TierChange) -> Option<Tier> {
    let generation = tier.generation;
    tier.committed(&TierCommit {
        topic: TOPIC,
        partition: PartitionIndex(0),
        leader_epoch: LeaderEpoch(0),
        generation,
        change,
    })
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Upload,
    Merge,
    Publish { is_committed: bool },
    Sweep,
    Trim(i64),
    Wait(i64),
    Purge,
    Elect,
    SwitchOffAndOn,
}

struct World {
    now_ms: i64,
    purged_ms: Option<i64>,
    tier: Tier,
    epoch: i32,
    uploads: Uploads,
    amendments: Amendments,
    /// Objects with records have no value.
    store: BTreeMap<String, Option<Manifest>>,
    /// The last time at which readers needed each object.
    needed_ms: BTreeMap<String, i64>,
}

impl World {
    fn new() -> World {
        World {
            now_ms: 0,
            purged_ms: None,
            tier: Tier::default(),
            epoch: 0,
            uploads: Uploads::new(LeaderEpoch(0)),
            amendments: Amendments::default(),
            store: BTreeMap::new(),
            needed_ms: BTreeMap::new(),
        }
    }

    fn base(&self) -> Manifest {
        let stored = match self.tier.manifest {
            Some(id) => self.store[&prefix().manifest(id)].as_ref(),
            None => self.store.values().flatten().max_by_key(|manifest| manifest.id),
        };
        let mut base = stored.cloned().unwrap_or_else(|| Manifest::empty(&prefix()));
        self.amendments.apply(&mut base);
        base
    }

    fn step(&mut self, step: Step) {
        self.now_ms += 1;
        self.uploads.follow(&self.tier, Offset::ZERO);
        match step {
            Step::Upload => {
                let first = self.uploads.next_offset(&self.tier, Offset::ZERO).0;
                let object = self.put(first..first + 3);
                self.uploads.add(object, vec![]);
            }
            Step::Merge => self.merge(),
            Step::Publish { is_committed } => self.publish(is_committed),
            Step::Sweep => self.sweep(),
            Step::Trim(count) => self.tier = self.tier.starting_at(self.tier.start.plus(count)),
            Step::Wait(ms) => self.now_ms += ms,
            Step::Purge => self.purged_ms = Some(self.now_ms),
            Step::Elect => {
                self.epoch += 1;
                self.uploads = Uploads::new(LeaderEpoch(self.epoch));
                self.amendments = Amendments::default();
            }
            Step::SwitchOffAndOn => {
                // Otherwise the result of an uncommitted merge would wait in place of its sources.
                self.publish(true);
                self.tier = self.tier.switched_off();
            }
        }

        let manifest = self.base();
        for offset in self.tier.start.0..self.tier.end.0 {
            let name =
                manifest.name_of(manifest.object_at(Offset(offset)).expect("each offset has an object"));
            assert!(self.store.contains_key(&name), "readers need {name}");
            self.needed_ms.insert(name, self.now_ms);
        }
    }

    fn put(&mut self, offsets: Range<i64>) -> ObjectEntry {
        let object = entry(self.uploads.next_id(0), offsets);
        self.store.insert(prefix().records(object.id), None);
        object
    }

    fn merge(&mut self) {
        let manifest = self.base();
        let &[.., one, other] = manifest.objects_within(self.tier.start..self.tier.end) else { return };
        if !self.amendments.has_replacements() {
            let merged = self.put(one.first.max(self.tier.start).0..other.next.0);
            self.amendments.replace(&[one, other], vec![merged], &self.tier);
        }
    }

    fn publish(&mut self, is_committed: bool) {
        let base = self.base();
        let revision =
            Revision::begin(&base, &self.uploads, &self.amendments, &self.tier, Offset::ZERO).unwrap();
        let (next, names) =
            revision.finish(self.uploads.next_id(0), description(), &delay_at(self.now_ms, self.purged_ms));
        self.store.insert(prefix().manifest(next.id), Some(Manifest::decode(&next.encode()).unwrap()));
        if is_committed {
            let change = TierChange::Manifest { base: self.tier.manifest, written: Tier::of(&next) };
            self.tier = committed(&self.tier, change).unwrap();
            self.uploads.committed();
            self.amendments = Amendments::default();
            self.delete(next.garbage_among(names, &[]));
        }
    }

    fn sweep(&mut self) {
        if self.tier.manifest.is_none() {
            return;
        }
        let mut base = self.base();
        let garbage = base.garbage_among(self.store.keys().cloned().collect(), &[]);
        self.delete(garbage);
        let due = base.due_objects(&delay_at(self.now_ms, self.purged_ms));
        self.delete(due.iter().map(|object| base.name_of(object)).collect());
        self.amendments.forget(&due, &mut base);
    }

    fn delete(&mut self, names: Vec<String>) {
        for name in names {
            let has_waited = |ms: &i64| ms + DELAY_MS <= self.now_ms || Some(*ms) <= self.purged_ms;
            assert!(self.needed_ms.get(&name).is_none_or(has_waited), "{name} goes too early");
            self.store.remove(&name);
        }
    }
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => Just(Step::Upload),
        4 => Just(Step::Merge),
        8 => prop::bool::weighted(0.8).prop_map(|is_committed| Step::Publish { is_committed }),
        5 => Just(Step::Sweep),
        2 => (1..8_i64).prop_map(Step::Trim),
        3 => (1..DELAY_MS).prop_map(Step::Wait),
        1 => Just(Step::Purge),
        1 => Just(Step::Elect),
        1 => Just(Step::SwitchOffAndOn),
    ]
}

proptest! {
    #![proptest_config(norn_test_size::config(100))]

    #[test]
    fn each_object_that_readers_needed_waits_for_its_time_and_then_goes(steps in prop::collection::vec(step(), 0..60)) {
        let mut world = World::new();
        let publish = Step::Publish { is_committed: true };
        for step in steps.into_iter().chain([publish, Step::Wait(DELAY_MS), Step::Sweep, publish]) {
            world.step(step);
        }
        let last = world.base();
        prop_assert!(last.extension.dropped.is_empty());
        prop_assert_eq!(world.store.len(), last.objects.len() + 1);
    }

    /// The log and the manifest have the same records below `parted`.
    #[test]
    fn an_adoption_replaces_no_local_record_and_takes_all_of_the_same_history(
        tiered in 1..6_i64, untiered in 0..4_i64, stored in 1..12_i64, parted in 0..12_i64,
    ) {
        let tier = Tier::of(&manifest(2, &[(1, tiered)])).outdated();
        let newest = manifest(4, &[(3, stored)]);
        let log_end = tiered + untiered;
        let adoption = Adoption::new(&tier, &newest, Offset::ZERO..Offset(log_end));
        let response = |offset: Offset| (offset, if offset.0 < parted { Comparison::Same } else { Comparison::Different });
        let adopted = adoption.decide(&adoption.questions().into_iter().map(response).collect());
        prop_assert!(adopted.end.0.min(log_end) <= parted);
        prop_assert_eq!(adopted.end.0 == stored, log_end.min(stored) <= parted);
    }
}

#[test]
fn records_that_cannot_be_compared_yield_only_if_they_are_older_than_the_others() {
    let tier = Tier::of(&manifest(2, &[(1, 3)]));
    let mut newest = manifest(5, &[(1, 3), (3, 10), (4, 20)]);
    newest.trim(Offset(10));
    let adopted = |tier: &Tier, epoch: i32, newest_ms: i64| {
        let adoption = Adoption::new(tier, &newest, Offset::ZERO..Offset(5))
            .with_retention(Retention { ms: Some(1), bytes: None }, 1000);
        let unknown = Comparison::Unknown { epoch: Some(LeaderEpoch(epoch)), newest_ms };
        let adopted =
            adoption.decide(&adoption.questions().into_iter().map(|offset| (offset, unknown)).collect());
        [adopted.start.0, adopted.end.0]
    };
    assert_eq!(adopted(&tier, 0, 5), [10, 20]);
    assert_eq!(adopted(&tier, 0, 21), [3, 3]);
    assert_eq!(adopted(&tier, 1, 5), [3, 3]);
    assert_eq!(adopted(&newest.tier_up_to(Offset(3)), 0, 5), [3, 3]);
}

#[test]
fn records_that_cannot_be_compared_stay_unless_retention_would_delete_them() {
    let tier = Tier::of(&manifest(2, &[(1, 3)]));
    let unknown = Comparison::Unknown { epoch: Some(LeaderEpoch(0)), newest_ms: 5 };
    for (start, ms, bytes, end) in [
        (10, None, None, 3),
        (10, Some(995), Some(20), 3),
        (10, Some(994), None, 20),
        (10, None, Some(10), 20),
        (0, Some(994), Some(10), 3),
    ] {
        let mut newest = manifest(5, &[(1, 3), (3, 10), (4, 20)]);
        newest.trim(Offset(start));
        let adoption = Adoption::new(&tier, &newest, Offset::ZERO..Offset(5))
            .with_retention(Retention { ms, bytes }, 1000);
        let responses = adoption.questions().into_iter().map(|offset| (offset, unknown)).collect();
        assert_eq!(adoption.decide(&responses).end, Offset(end), "{start} {ms:?} {bytes:?}");
    }
}

#[test]
fn an_empty_tier_adopts_no_records_that_end_before_the_log_starts() {
    let newest = manifest(3, &[(1, 5), (2, 9)]);
    let adopted = |tier: Tier, local_start: i64| {
        let tier = tier.outdated();
        let adoption = Adoption::new(&tier, &newest, Offset(local_start)..Offset(20));
        let found = TierChange::Found { newest: adoption.decide(&BTreeMap::new()), is_continued: true };
        committed(&tier, found).unwrap()
    };
    // The second tier has followed the store since it was switched on again.
    for empty in [Tier::default().switched_off(), newest.tier_up_to(Offset::ZERO)] {
        let tier = adopted(empty, 10);
        assert_eq!(tier.log_start(Offset(10)), Offset(10));
        assert_eq!(Uploads::new(LeaderEpoch(0)).next_offset(&tier, Offset(10)), Offset(10));
        assert_eq!(adopted(empty, 9).end, Offset(9));
    }
    assert_eq!(adopted(newest.tier_up_to(Offset(5)), 10).end, Offset(9));
}

#[test]
fn a_fork_keeps_its_objects_until_its_purge_and_its_writer_finds_its_way_back() {
    let foreign = manifest(3, &[(1, 5), (2, 9)]);
    let tier = foreign.tier_up_to(Offset(3));
    let start = |log_end: i64, last: Comparison| {
        foreign.fork_start(&foreign, &tier, Offset::ZERO..Offset(log_end), last, true)
    };
    assert_eq!(start(9, Comparison::Same), None);
    assert_eq!([start(9, Comparison::Different), start(8, Comparison::Same)], [Some(Offset(3)); 2]);

    let fork_topic = fork_id(TOPIC, 1);
    assert!(is_fork_of(fork_topic, TOPIC) && !is_fork_of(fork_topic, TopicId(STORE)) && !is_fork(TOPIC));
    let fork = foreign.to_fork(fork_topic, Offset(3));
    let mut base = foreign.clone();
    let mut amendments = Amendments::default();
    amendments.preserve(foreign.needed_by(&fork, 0), &mut base);
    let uploads = Uploads::new(LeaderEpoch(0));
    assert!(Revision::begin(&base, &uploads, &amendments, &tier, Offset::ZERO).is_none());
    amendments.replace(&foreign.objects[..1], vec![entry(id(4), 0..3)], &tier);
    let purged = delay_at(10 * DELAY_MS, Some(10 * DELAY_MS));
    let revision = Revision::begin(&base, &uploads, &amendments, &tier, Offset::ZERO).unwrap();
    let (mut own, _) = revision.finish(id(5), description(), &purged);

    let names: Vec<_> = fork.objects.iter().map(|object| fork.name_of(object)).collect();
    assert_eq!(names.len(), 2);
    assert!(own.due_objects(&purged).is_empty() && own.garbage_among(names.clone(), &[]).is_empty());
    assert!(own.purged(id(6)).garbage_among(names.clone(), &[]).is_empty());

    let writer = Tier::of(&foreign);
    assert!(fork.is_fork_with(&writer) && !fork.is_fork_with(&tier));
    assert_eq!(
        foreign.fork_start(&own, &writer, Offset(9)..Offset(9), Comparison::Same, true),
        Some(Offset::ZERO)
    );

    Amendments::default().release(fork_topic, &mut own);
    assert_eq!(own.garbage_among(names.clone(), &[]), names);
}

#[test]
fn a_purge_covers_the_deletions_before_it_that_no_manifest_has_yet() {
    let base = manifest(3, &[(1, 5), (2, 9)]);
    let at_purge = Tier::of(&base).starting_at(Offset(5));
    let tier = at_purge.starting_at(Offset(9));
    let delay = delay_at(20, Some(10));
    let revision =
        Revision::begin(&base, &Uploads::new(LeaderEpoch(0)), &Amendments::default(), &tier, Offset::ZERO)
            .unwrap();
    let (next, _) = revision.finish(id(4), description(), &delay.with_purged_tier(&at_purge, &tier));
    assert_eq!(next.extension.dropped.len(), 2);
    assert_eq!(next.due_objects(&delay), [base.objects[0]]);

    let off = tier.switched_off();
    assert_eq!(delay.with_purged_tier(&at_purge, &off).retirement(None, false), Retirement::PutTombstone);
    assert_eq!(delay.with_purged_tier(&off, &off).retirement(None, false), Retirement::Purge);
    let off_again = off.switched_off();
    assert_eq!(delay.with_purged_tier(&off, &off_again).retirement(None, false), Retirement::PutTombstone);
}

#[test]
fn after_a_take_over_only_a_tombstone_lets_a_folder_be_purged() {
    let delay = delay_at(DELAY_MS, None);
    let steps = [None, Some(1), Some(0)].map(|deleted_ms| delay.retirement(deleted_ms, true));
    assert_eq!(steps, [Retirement::Forget, Retirement::Wait, Retirement::Purge]);
    assert_eq!(Delay::new(Duration::ZERO, None, 0).retirement(None, true), Retirement::Forget);

    let cleared = committed(&Tier::default().switched_off().outdated(), TierChange::Cleared).unwrap();
    assert!(cleared.is_outdated && !cleared.is_trimmed);
}

#[test]
fn nothing_of_an_origin_is_due_unless_it_is_owned() {
    for is_owned in [false, true] {
        let moved =
            manifest(3, &[(1, 5), (2, 9)]).moved_to(Prefix { cluster: "new".into(), ..prefix() }, is_owned);
        let tombstone = moved.tombstone(id(4), STORE, Offset(5), 0);
        assert_eq!(tombstone.description(), None);
        assert_eq!(tombstone.due_objects(&delay_at(DELAY_MS, None)).len(), usize::from(is_owned));
        assert_eq!(tombstone.waiting_bytes(Offset(9)), 20 * u64::from(is_owned));
    }
}

#[test]
fn only_a_longer_retention_is_adopted_whether_own_or_inherited() {
    let none = &ConfigMap::new();
    let cluster = &ConfigMap::from([("log.retention.ms".to_owned(), "50".to_owned())]);
    let defaults = Description::defaults(&ConfigLayers { topic: none, broker: none, cluster, file: none });
    assert_eq!(defaults.keys().collect::<Vec<_>>(), ["retention.bytes", "retention.ms"]);

    let mut stored = manifest(1, &[]);
    stored.describe(Description::default().with_cluster(STORE, defaults));
    let own = Retention { ms: Some(40), bytes: Some(1) };
    assert_eq!(stored.longer_retention(own), [("retention.ms", 50), ("retention.bytes", -1)]);
    stored.configs.insert("retention.ms".to_owned(), "40".to_owned());
    assert!(stored.longer_retention(Retention { bytes: None, ..own }).is_empty());
}

#[test]
fn a_rebuild_takes_the_latest_objects_and_needs_the_disks_for_a_gap() {
    let tier = Tier::of(&manifest(9, &[(5, 6), (7, 9), (8, 12)]));
    let found = vec![entry(id(3), 3..6), entry(id(5), 0..6), entry(id(8), 9..12), entry(id(10), 0..12)];
    let older = manifest(2, &[(1, 3)]);
    assert_eq!(older.clone().rebuilt(found.clone(), &tier, Offset(7), 0), None);

    let rebuilt = older.rebuilt(found, &tier, Offset(6), 0).unwrap();
    assert_eq!(rebuilt.objects, [entry(id(5), 0..6)]);
    let dropped: BTreeSet<_> =
        rebuilt.extension.dropped.iter().map(|dropped| dropped.object.id.sequence).collect();
    assert_eq!(dropped, BTreeSet::from([1, 3, 8, 10]));
}

#[test]
fn a_later_manifest_is_rebuilt_only_from_objects_without_a_gap() {
    let tier = Tier::of(&manifest(2, &[(1, 3)]));
    let offsets = |found: Vec<ObjectEntry>| {
        let manifest = Manifest::empty(&prefix()).rebuilt_as(id(9), found, &tier, 0)?;
        Some(manifest.start.0..manifest.end.0)
    };
    assert_eq!(offsets(vec![entry(id(1), 0..3), entry(id(3), 3..6), entry(id(10), 6..9)]), Some(0..6));
    assert_eq!(offsets(vec![entry(id(5), 6..9)]), Some(6..9));
    assert_eq!(offsets(vec![entry(id(1), 0..3), entry(id(5), 6..9)]), None);
    assert_eq!(offsets(vec![entry(id(1), 0..2)]), None);
}
