//! A model of an application, its cluster and a mirror, in which the source changes between all readings of a round.
//!
//! The application reads the first partition of the first topic. It writes the result of each record to any partition, and commits
//! in the same transaction. After each step, a forced promotion would skip none of its work.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use norn_protocol::types::{Offset, PartitionIndex, TopicId};
use proptest::prelude::*;

use super::holdback::{Ends, Holdback};
use super::progress::{Commit, Copied, Reading};
use super::readiness::Readiness;
use super::replacement::Replacement;

const INPUT: TopicId = TopicId::NONE;
const ROUND: Duration = Duration::from_secs(1);
const QUIET: Duration = Duration::from_secs(2);
const TOLERANCE: Duration = Duration::from_secs(3);
const RETENTION: Duration = Duration::from_secs(4);

#[derive(Clone, Default)]
struct Partition {
    end: i64,
    /// The first offset of a transaction whose marker has not arrived.
    open_from: Option<i64>,
    /// The end of the copy, once that exists.
    copied: Option<i64>,
    is_offline: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Copying,
    Halted,
    Promoted,
}

struct Topic {
    stage: Stage,
    partitions: Vec<Partition>,
}

/// Where the result of one input record is.
struct Output {
    topic: usize,
    partition: usize,
    offset: i64,
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Process,
    Marker,
    Fetch,
    AddTopic,
    AddPartition,
    ToggleLeader,
    Halt,
    Force,
}

/// A change, with numbers that select its topic and partition.
type Step = (Change, usize, usize);

/// What happens before each of a round's readings: of the offsets, the topics, the ends and the copies.
type Gaps = [Vec<Step>; 4];

#[derive(Default)]
struct Supervisor {
    holdback: Holdback<usize>,
    readiness: BTreeMap<usize, Readiness>,
    replacement: Replacement,
}

struct World {
    now: Instant,
    topics: Vec<Topic>,
    /// Their number is the application's offset at the source.
    outputs: Vec<Output>,
    supervisor: Supervisor,
    /// The copied offset, and when it was last written.
    stored: Option<(usize, Instant)>,
    /// When the supervisor or a leader has last reached the true source.
    contact_at: Instant,
    fetched_at: Option<Instant>,
}

impl World {
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    fn new() -> World {
        let now = Instant::now();
        let topic = || Topic { stage: Stage::Copying, partitions: vec![Partition::default()] };
        World {
            now,
            topics: vec![topic(), topic()],
            outputs: vec![],
            supervisor: Supervisor::default(),
            stored: None,
            contact_at: now,
            fetched_at: None,
        }
    }

    fn offset_here(&self) -> usize {
        self.stored.map_or(0, |(offset, _)| offset)
    }

    fn copying(&self) -> Vec<usize> {
        (0..self.topics.len()).filter(|topic| self.topics[*topic].stage == Stage::Copying).collect()
    }

    fn apply(&mut self, steps: &[Step]) {
        for &(change, topic, partition) in steps {
            let topic = topic % self.topics.len();
            let Topic { stage, partitions } = &mut self.topics[topic];
            let partition = partition % partitions.len();
            let log = &mut partitions[partition];
            match change {
                Change::Process => {
                    self.outputs.push(Output { topic, partition, offset: log.end });
                    log.open_from.get_or_insert(log.end);
                    log.end += 1;
                    self.topics[0].partitions[0].end += 1;
                }
                Change::Marker => log.end += i64::from(log.open_from.take().is_some()),
                Change::AddTopic => {
                    self.topics.push(Topic { stage: Stage::Copying, partitions: vec![Partition::default()] })
                }
                Change::AddPartition => partitions.push(Partition::default()),
                Change::ToggleLeader => log.is_offline = !log.is_offline,
                _ if *stage != Stage::Copying || log.copied.is_none() => {}
                Change::Fetch => {
                    log.copied = Some(log.open_from.unwrap_or(log.end));
                    self.fetched_at = Some(self.now);
                    self.contact_at = self.now;
                }
                Change::Halt => *stage = Stage::Halted,
                Change::Force => *stage = Stage::Promoted,
            }
        }
    }

    /// All markers arrive, all partitions get leaders, and the copies that exist catch up.
    fn heal(&mut self) {
        for topic in self.copying() {
            for partition in 0..self.topics[topic].partitions.len() {
                self.topics[topic].partitions[partition].is_offline = false;
                self.apply(&[(Change::Marker, topic, partition), (Change::Fetch, topic, partition)]);
            }
        }
    }

    /// A round in which the operator asks for the planned promotion of `ordered`.
    fn round(&mut self, gaps: &Gaps, ordered: &[usize]) {
        self.now += ROUND;
        self.contact_at = self.now;
        self.supervisor.replacement.source_answered();
        for log in self.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            log.copied.get_or_insert(0);
        }
        let processed_before = self.outputs.len();

        self.apply(&gaps[0]);
        let offset = self.outputs.len();
        self.apply(&gaps[1]);
        let listed: Vec<_> =
            self.copying().into_iter().map(|topic| (topic, self.topics[topic].partitions.len())).collect();
        self.apply(&gaps[2]);
        let mut source = Ends::new();
        for (topic, count) in listed {
            let logs = self.topics[topic].partitions[..count].iter();
            let mut ends: Vec<_> = logs.map(|log| (!log.is_offline).then_some(Offset(log.end))).collect();
            // A topic without any leader is not described.
            if ends.iter().all(Option::is_none) {
                ends.clear();
            }
            source.insert(topic.to_string(), ends);
        }
        self.apply(&gaps[3]);
        let mut copied = Ends::new();
        for topic in self.copying() {
            let ends = self.topics[topic].partitions.iter().filter_map(|log| log.copied);
            copied.insert(topic.to_string(), ends.map(|end| Some(Offset(end))).collect());
        }

        self.supervisor.holdback.observe([(INPUT, offset)].into(), &source, &copied, self.now);
        self.store();
        let ready = self.ready(offset, &source, &copied);
        if !ordered.is_empty() && ordered.iter().all(|topic| ready.contains(topic)) {
            self.promote(ordered, offset, processed_before);
        }
    }

    fn store(&mut self) {
        if self.topics[0].stage != Stage::Copying {
            return;
        }
        // Without released offsets the supervisor notes no progress, so the stored ones do not age.
        let Some(&offset) = self.supervisor.holdback.released().get(&INPUT) else { return };
        assert!(offset >= self.offset_here(), "an older offset replaces a newer one");
        self.stored = Some((offset, self.now));
        self.assert_has_outputs(offset, &self.copying());
    }

    fn assert_has_outputs(&self, offset: usize, topics: &[usize]) {
        for output in self.outputs[..offset].iter().filter(|output| topics.contains(&output.topic)) {
            let copied = self.topics[output.topic].partitions[output.partition].copied;
            assert!(
                copied > Some(output.offset),
                "the group is ahead of its results in topic {}",
                output.topic
            );
        }
    }

    fn ready(&mut self, offset: usize, source: &Ends, copied: &Ends) -> Vec<usize> {
        let since_fetch = self.fetched_at.map(|at| self.now - at);
        let mut ready = vec![];
        for topic in self.copying() {
            let name = topic.to_string();
            let Some(ends) = source.get(&name).filter(|ends| !ends.is_empty()) else { continue };
            let mut reading = Reading { ends: ends.clone(), ..Reading::default() };
            if topic == 0 {
                let offset = Offset(offset as i64);
                let partition = PartitionIndex(0);
                reading.commits.push(Commit {
                    group: "app".into(),
                    partition,
                    offset,
                    metadata: String::new(),
                });
            }
            let report =
                |end: &Option<Offset>| end.map(|end| Copied { end, since_fetch, ..Copied::default() });
            let reports: Vec<_> = copied[&name].iter().map(report).collect();

            let readiness = self.supervisor.readiness.entry(topic).or_default();
            readiness.observe(reading, self.now);
            if readiness.check(&reports, self.now, QUIET).is_ok() {
                ready.push(topic);
            }
        }
        ready
    }

    fn promote(&mut self, ordered: &[usize], offset: usize, processed_before: usize) {
        self.assert_has_outputs(offset, ordered);
        if ordered.contains(&0) {
            assert_eq!(offset, processed_before, "the application is still at work");
            self.supervisor.holdback.release_last(INPUT, offset);
            self.stored = Some((self.supervisor.holdback.released()[&INPUT], self.now));
        }
        for topic in ordered {
            self.topics[*topic].stage = Stage::Promoted;
        }
    }

    /// A round in which another cluster answers.
    fn meet_other_cluster(&mut self, steps: &[Step]) {
        self.now += ROUND;
        self.apply(steps);
        let since_fetch = self.fetched_at.map(|at| self.now - at);
        if self.supervisor.replacement.other_answered(self.now, since_fetch, TOLERANCE) {
            assert!(self.now - self.contact_at >= TOLERANCE, "topics halt although their source answers");
            for topic in self.copying() {
                self.topics[topic].stage = Stage::Halted;
            }
        }
    }

    fn after(history: &[(u8, Gaps)]) -> World {
        let mut world = World::new();
        for (event, gaps) in history {
            match event {
                0 => world.supervisor = Supervisor::default(),
                1 => {
                    for steps in gaps {
                        world.meet_other_cluster(steps);
                    }
                }
                2..10 => world.heal(),
                10..13 => world.round(gaps, &world.copying()),
                13..15 => world.round(gaps, &[usize::from(event % 2)]),
                15..21 => world.round(&Gaps::default(), &[]),
                _ => world.round(gaps, &[]),
            }
        }
        world
    }
}

fn history() -> impl Strategy<Value = Vec<(u8, Gaps)>> {
    let change = (0..100_u8).prop_map(|number| match number {
        0..25 => Change::Process,
        25..45 => Change::Marker,
        45..84 => Change::Fetch,
        84..89 => Change::AddTopic,
        89..94 => Change::AddPartition,
        94..98 => Change::ToggleLeader,
        98 => Change::Halt,
        _ => Change::Force,
    });
    let steps = prop::collection::vec((change, 0..12_usize, 0..6_usize), 0..3);
    prop::collection::vec((0..36_u8, prop::array::uniform4(steps)), 0..25)
}

/// The application processes a record before the round reads its offset.
fn busy() -> Gaps {
    [vec![(Change::Process, 1, 0)], vec![], vec![], vec![]]
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn offsets_follow_a_busy_source_and_a_quiet_one_is_promoted_with_the_last(history in history()) {
        let mut world = World::after(&history);
        let follows = world.topics[0].stage == Stage::Copying;
        let processed = world.outputs.len();
        for _ in 0..4 {
            world.heal();
            world.round(&busy(), &[]);
        }
        prop_assert!(!follows || world.offset_here() > processed);

        for _ in 0..4 {
            world.heal();
            world.round(&Gaps::default(), &world.copying());
        }
        prop_assert!(world.copying().is_empty());
        prop_assert!(!follows || world.offset_here() == world.outputs.len());
    }

    #[test]
    fn a_lasting_replacement_of_the_source_halts_all_topics(history in history()) {
        let mut world = World::after(&history);
        for _ in 0..5 {
            world.meet_other_cluster(&[]);
        }
        prop_assert!(world.copying().is_empty());
    }
}

/// The offset 1 is stored, and later ones wait for a marker in the second topic.
fn held_back() -> World {
    let mut world = World::new();
    world.round(&busy(), &[]);
    world.heal();
    let until = world.now + 2 * RETENTION;
    while world.now < until {
        world.round(&busy(), &[]);
        world.apply(&[(Change::Fetch, 0, 0), (Change::Fetch, 1, 0)]);
    }
    world
}

#[test]
fn a_stored_offset_is_renewed_while_later_ones_wait_and_a_halt_ends_the_wait() {
    let mut world = held_back();
    assert_eq!(world.stored, Some((1, world.now)));
    world.apply(&[(Change::Halt, 1, 0)]);
    world.round(&Gaps::default(), &[]);
    assert_eq!(world.offset_here(), world.outputs.len());
}

#[test]
fn a_planned_promotion_waits_for_no_other_topic_and_no_older_offset_follows_it() {
    let mut world = held_back();
    for _ in 0..3 {
        world.round(&Gaps::default(), &[0]);
    }
    let last = world.outputs.len();
    assert_eq!((world.topics[0].stage, world.offset_here()), (Stage::Promoted, last));

    world.heal();
    world.round(&busy(), &[]);
    assert_eq!(world.supervisor.holdback.released()[&INPUT], last);
}

#[test]
fn results_in_a_topic_or_partition_that_appears_during_the_round_hold_the_offset_back() {
    for (change, topic, partition) in [(Change::AddTopic, 2, 0), (Change::AddPartition, 1, 1)] {
        let mut world = World::new();
        let steps = vec![(change, 1, 0), (Change::Process, topic, partition), (Change::Fetch, 0, 0)];
        world.round(&[steps, vec![], vec![], vec![]], &[]);
        assert_eq!(world.stored, None);
    }
}
