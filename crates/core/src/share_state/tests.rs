//! The share coordinator with a log, and random histories of calls that arrive late, twice, or around a failover.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use norn_protocol::types::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId};
use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::Millis;
use crate::group::{AppendToken, Slot};

const TOPIC: TopicId = TopicId(Uuid::from_u128(1));

fn key(partition: i32) -> ShareKey {
    ShareKey { group: "g".into(), topic_id: TOPIC, partition: PartitionIndex(partition) }
}

fn fence(offset: i64) -> Fence {
    Fence { log: TopicId(Uuid::from_u128(9)), epoch: LeaderEpoch(0), offset: Offset(offset) }
}

fn progress(start: i64) -> Progress {
    let first = Offset(start + 1);
    let last = Offset(start + 2);
    let batch = StateBatch { first, last, state: DeliveryState::Acknowledged, delivery_count: 1 };
    Progress { start_offset: Some(Offset(start)), batches: vec![batch] }
}

fn write(replaces: Version, leader_epoch: i32, start: i64) -> Request {
    Request::Write { replaces, leader_epoch: LeaderEpoch(leader_epoch), progress: progress(start) }
}

fn ensure(offset: i64) -> Request {
    Request::Ensure { fence: fence(offset), start_offset: None }
}

struct Rig {
    core: Coordinator,
    now: Instant,
    /// The newest value of each key, as compaction leaves it.
    log: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    appends: VecDeque<(AppendToken, Vec<Record>)>,
    replies: BTreeMap<Slot, Response>,
    checks: Vec<Vec<TopicId>>,
    knows_topic: bool,
    slots: u64,
}

impl Rig {
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    fn new() -> Rig {
        let now = Instant::now();
        let core = Loader::default().finish_loading(now);
        let log = BTreeMap::new();
        let appends = VecDeque::new();
        Rig { core, now, log, appends, replies: BTreeMap::new(), checks: vec![], knows_topic: true, slots: 0 }
    }

    fn step(&mut self, event: Event) {
        let mut actions = vec![];
        let exists = self.knows_topic;
        self.core.step(event, (self.now, Millis(5)), &|_| exists, &mut actions);
        self.perform(actions);
    }

    fn perform(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Reply { slot, response } => assert!(self.replies.insert(slot, response).is_none()),
                Action::Append { token, records } => self.appends.push_back((token, records)),
                Action::CheckTopics { topics } => self.checks.push(topics),
            }
        }
    }

    fn submit(&mut self, requests: Vec<(ShareKey, Request)>) -> Slot {
        self.slots += 1;
        self.step(Event::Requests { slot: Slot(self.slots), requests });
        Slot(self.slots)
    }

    fn store(&mut self, records: &[Record]) {
        for (key, value) in records.iter().map(Record::encode) {
            self.log.insert(key.to_vec(), value.map(|value| value.to_vec()));
        }
    }

    fn end_append(&mut self, result: Result<(), ErrorCode>) {
        let Some((token, records)) = self.appends.pop_front() else { return };
        if result.is_ok() {
            self.store(&records);
        }
        self.step(Event::Appended { token, result });
    }

    fn ask(&mut self, request: Request) -> Outcome {
        let slot = self.submit(vec![(key(0), request)]);
        self.end_append(Ok(()));
        self.replies.remove(&slot).unwrap().unwrap().remove(0)
    }

    fn read(&mut self) -> Option<Snapshot> {
        let slot = self.submit(vec![(key(0), Request::Read)]);
        self.replies.remove(&slot).unwrap().unwrap().remove(0).ok().flatten()
    }

    /// With `keeps`, the appends in flight are in the log of the next coordinator.
    fn fail_over(&mut self, keeps: bool) {
        let in_flight = std::mem::take(&mut self.appends);
        if keeps {
            for (_, records) in in_flight {
                self.store(&records);
            }
        }
        let mut loader = Loader::default();
        let mut actions = vec![];
        for (key, value) in &self.log {
            loader.apply(Record::decode(key, value.as_deref()).unwrap().unwrap());
        }
        std::mem::replace(&mut self.core, loader.finish_loading(self.now)).unload(&mut actions);
        self.perform(actions);
    }

    fn reach_deadline(&mut self) {
        self.now = self.now.max(self.core.next_deadline().expect("a deadline"));
        self.step(Event::DeadlineReached);
    }
}

#[test]
fn a_write_needs_the_newest_version_and_no_earlier_leader() {
    let mut rig = Rig::new();
    assert_eq!(rig.ask(Request::Read), Err(StateError::Missing));
    rig.ask(ensure(10)).unwrap();
    let first = rig.read().unwrap().version;
    assert_eq!(rig.ask(write(first, 3, 100)), Ok(None));
    assert_eq!(rig.ask(write(first, 3, 100)), Ok(None), "a repeat");
    assert_eq!(rig.ask(write(first, 3, 101)), Err(StateError::Stale));
    assert_eq!(rig.ask(write(first.next(), 2, 102)), Err(StateError::Deposed));
    assert_eq!(rig.ask(write(first.next(), 3, -5)), Err(StateError::Invalid));
    let summary = rig.ask(Request::Summarize).unwrap().unwrap();
    assert_eq!(summary.progress, Progress { start_offset: Some(Offset(100)), batches: vec![] });
}

#[test]
fn a_reset_fences_leaders_and_a_check_fences_late_resets() {
    let mut rig = Rig::new();
    let reset = |offset| Request::Initialize { fence: fence(offset), start_offset: Some(Offset(7)) };
    rig.ask(reset(10)).unwrap();
    let first = rig.read().unwrap().version;
    rig.ask(write(first, 3, 100)).unwrap();
    rig.ask(Request::Ensure { fence: fence(30), start_offset: Some(Offset::ZERO) }).unwrap();
    rig.fail_over(true);
    assert_eq!(rig.ask(reset(20)), Err(StateError::Stale));
    assert_eq!(rig.ask(Request::Delete { fence: fence(20) }), Err(StateError::Stale));
    assert_eq!(rig.read().map(|state| (state.version, state.progress)), Some((first.next(), progress(100))));
    rig.ask(Request::Delete { fence: fence(40) }).unwrap();
    rig.ask(reset(50)).unwrap();
    assert_eq!(rig.ask(write(first, 3, 100)), Err(StateError::Stale));
    assert_eq!(rig.read().unwrap().leader_epoch, LeaderEpoch::NONE);
}

#[test]
fn a_reset_fences_leaders_at_any_offset_of_a_recreated_offsets_topic() {
    for offset in 9..=11 {
        let mut rig = Rig::new();
        rig.ask(ensure(10)).unwrap();
        let first = rig.read().unwrap().version;
        let fence = Fence { log: TopicId(Uuid::from_u128(8)), ..fence(offset) };
        rig.ask(Request::Initialize { fence, start_offset: None }).unwrap();
        assert_eq!(rig.ask(write(first, 3, 100)), Err(StateError::Stale), "offset {offset}");
    }
}

#[test]
fn a_late_call_does_not_create_a_recently_deleted_state_again() {
    let mut rig = Rig::new();
    rig.ask(ensure(20)).unwrap();
    rig.ask(Request::Delete { fence: fence(30) }).unwrap();
    rig.ask(Request::Delete { fence: fence(10) }).unwrap();
    for late in [ensure(20), Request::Initialize { fence: fence(20), start_offset: None }] {
        assert_eq!(rig.ask(late), Err(StateError::Stale));
    }
    assert_eq!(rig.read(), None);

    rig.ask(ensure(40)).unwrap();
    assert!(rig.read().is_some());
}

#[test]
fn only_the_latest_deletions_are_remembered() {
    let mut deletions = deletions::Deletions::default();
    for partition in 0..=2_000 {
        deletions.add(&key(partition), fence(30));
    }
    assert!(!deletions.has_overtaken(&key(0), &ensure(20)));
    assert!(deletions.has_overtaken(&key(1_000), &ensure(20)));
}

#[test]
fn after_lost_records_no_leader_chooses_a_start_offset_again() {
    let mut rig = Rig::new();
    rig.ask(ensure(10)).unwrap();
    let newest = |rig: &Rig| {
        let (key, value) = rig.log.first_key_value().unwrap();
        Record::decode(key, value.as_deref()).unwrap()
    };
    let undecided = newest(&rig);
    let version = rig.read().unwrap().version;
    rig.ask(write(version, 3, 100)).unwrap();

    let decided = newest(&rig);
    for (before, after, start) in [
        (&None, &None, Some(0)),
        (&undecided, &None, Some(0)),
        (&decided, &None, Some(100)),
        (&None, &undecided, None),
    ] {
        let mut loader = Loader::default();
        if let Some(record) = before {
            loader.apply(record.clone());
        }
        loader.skip_lost_records();
        if let Some(record) = after {
            loader.apply(record.clone());
        }
        rig.core = loader.finish_loading(rig.now);

        let found = rig.read().unwrap();
        assert_eq!(found.progress.start_offset, start.map(Offset));
        assert_eq!(rig.ask(write(found.version, 4, 200)), Ok(None));
        assert_eq!(rig.ask(write(found.version, 4, 201)), Err(StateError::Stale));
        rig.ask(ensure(20)).unwrap();
        assert_eq!(rig.read().unwrap().progress, progress(200));
    }
}

#[test]
fn a_new_state_is_no_lost_one() {
    let mut rig = Rig::new();
    let mut loader = Loader::default();
    loader.skip_lost_records();
    rig.core = loader.finish_loading(rig.now);
    let substitute = rig.read().unwrap();
    rig.ask(ensure(10)).unwrap();
    assert_eq!(rig.ask(write(substitute.version, 3, 100)), Err(StateError::Stale));
    assert_eq!(rig.read().unwrap().progress.start_offset, None);
}

#[test]
fn the_state_of_a_topic_goes_only_once_its_deletion_is_confirmed() {
    let mut rig = Rig::new();
    let mut open: Vec<_> = (0..1500).map(|partition| (key(partition), ensure(1))).collect();
    while !open.is_empty() {
        let slot = rig.submit(open.clone());
        assert!(rig.appends[0].1.len() < 1000, "one append takes only a part");
        rig.end_append(Ok(()));
        let mut outcomes = rig.replies.remove(&slot).unwrap().unwrap().into_iter();
        open.retain(|_| outcomes.next() == Some(Err(StateError::Unavailable)));
    }
    rig.knows_topic = false;
    for deleted in [vec![], vec![TOPIC]] {
        rig.reach_deadline();
        assert_eq!((rig.checks.pop(), rig.core.partition_count()), (Some(vec![TOPIC]), 1500));
        rig.step(Event::TopicsChecked { deleted });
    }
    rig.reach_deadline();
    rig.end_append(Err(ErrorCode::NotEnoughReplicas));
    while rig.core.next_deadline().is_some() {
        rig.reach_deadline();
        rig.end_append(Ok(()));
    }
    assert_eq!(rig.core.partition_count(), 0);
    assert!(rig.log.values().all(Option::is_none));
}

proptest! {
    #![proptest_config(norn_test_size::config(300))]

    /// Each new write and reset has a higher start offset than all before it. So a start offset that falls shows a call that has
    /// overwritten a later one.
    #[test]
    fn no_late_call_undoes_a_confirmed_one(steps in proptest::collection::vec((0..12_u8, 0..1000_usize), 0..200)) {
        let mut rig = Rig::new();
        rig.ask(Request::Initialize { fence: fence(0), start_offset: Some(Offset(0)) }).unwrap();
        let mut sent = Vec::<(i64, Request)>::new();
        let mut requested = BTreeMap::new();
        let mut floor = 0;
        let mut replaced = BTreeSet::new();
        for (number, (kind, choice)) in (1_i64..).zip(steps) {
            let seen = rig.read().unwrap();
            let start = seen.progress.start_offset.unwrap().0;
            prop_assert!(start >= floor, "{start} after {floor}");
            floor = start;
            match kind {
                0..=2 => sent.push((number, write(seen.version, (number / 20) as i32, number))),
                3 => {
                    // The group is empty at a reset, and is checked before members use it again.
                    let reset = Request::Initialize { fence: fence(2 * number), start_offset: Some(Offset(number)) };
                    sent.push((number, reset));
                    rig.fail_over(true);
                    let request = match choice % 2 {
                        0 => sent[sent.len() - 1].1.clone(),
                        _ => ensure(2 * number + 1),
                    };
                    prop_assert_eq!(rig.ask(request), Ok(None));
                }
                4..=7 if !sent.is_empty() => {
                    let call = sent[sent.len() - 1 - choice % sent.len().min(4)].clone();
                    requested.insert(rig.submit(vec![(key(0), call.1.clone())]), call);
                }
                8..=9 => rig.end_append(Ok(())),
                10 => rig.end_append(Err(ErrorCode::NotEnoughReplicas)),
                _ => rig.fail_over(choice.is_multiple_of(2)),
            }
            for (slot, response) in std::mem::take(&mut rig.replies) {
                let (start, request) = requested.remove(&slot).unwrap();
                if response == Ok(vec![Ok(None)]) {
                    floor = floor.max(start);
                    if let Request::Write { replaces: Version { state_epoch, snapshot_epoch }, .. } = request {
                        replaced.insert(((state_epoch, snapshot_epoch), start));
                    }
                }
            }
        }
        let versions: BTreeSet<_> = replaced.iter().map(|(version, _)| version).collect();
        prop_assert_eq!(versions.len(), replaced.len(), "two writes have replaced one version");
    }
}
