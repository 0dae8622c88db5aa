//! A coordinator with a log that the test commits. Both the scripts and the properties use it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::batch::EndMarker;
use norn_protocol::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId};
use uuid::Uuid;

use super::super::*;
use crate::Millis;
use crate::metadata::RetentionDefaults;
use crate::producer::{Cause, Ending, Verified};

/// Wall time at the start of a test.
const WALL_START_MS: i64 = 1_700_000_000_000;

pub(super) struct World {
    pub(super) config: GroupConfig,
    pub(super) coordinator: Coordinator,
    start: Instant,
    now: Duration,
    /// Pending appends.
    pub(super) pending: BTreeMap<AppendToken, Vec<Record>>,
    /// Number of earlier coordinators.
    pub(super) life: u64,
    /// All committed records, in the order of the log.
    pub(super) log: BTreeMap<(u64, AppendToken), Vec<Record>>,
    /// The appends that are part of a transaction, whether they are in the log or not.
    pub(super) writes: BTreeMap<(u64, AppendToken), TransactionWrite>,
    pub(super) topics: TopicIds,
    /// Jobs that have not run yet.
    pub(super) jobs: Vec<Job>,
    /// Each job of patterns ends after one name.
    pub(super) has_short_slices: bool,
}

/// The ids of topics by name; `None` for a topic that does not exist. Any other topic exists, with an id that matches
/// any. Consumer groups see only the topics that also have a number of partitions. The last field is the brokers' retention.
#[derive(Clone, Default)]
pub(super) struct TopicIds(
    pub(super) BTreeMap<String, Option<TopicId>>,
    BTreeMap<Arc<str>, (TopicId, u32)>,
    pub(super) Option<RetentionDefaults>,
);

impl Topics for TopicIds {
    fn agreed_retention(&self) -> Option<RetentionDefaults> {
        self.2
    }

    fn id_of(&self, name: &str) -> Option<TopicId> {
        self.0.get(name).copied().unwrap_or(Some(TopicId::NONE))
    }

    fn partitions_of(&self, name: &str) -> Option<(TopicId, u32)> {
        self.1.get(name).copied()
    }

    fn name_of(&self, id: TopicId) -> Option<Arc<str>> {
        self.1.iter().find(|(_, shape)| shape.0 == id).map(|(name, _)| name.clone())
    }

    fn is_mirrored(&self, id: TopicId) -> bool {
        self.0.get("mirrored") == Some(&Some(id))
    }

    /// Mirrors work for the first day of a test.
    fn mirrored_at(&self, id: TopicId) -> Option<Millis> {
        self.is_mirrored(id).then_some(Millis(WALL_START_MS + 24 * 3_600_000))
    }

    fn names(&self) -> Vec<Arc<str>> {
        self.1.keys().cloned().collect()
    }
}

pub(super) fn named(topics: &[&str]) -> AffectedTopics {
    topics.iter().copied().map(Arc::from).collect()
}

/// A commit from outside the group's members, and outside of a transaction.
pub(super) fn plain_commit(group: &str, topics: Vec<TopicCommits>) -> CommitRequest {
    CommitRequest {
        group_id: group.into(),
        generation: -1,
        member_id: "".into(),
        instance_id: None,
        retention_ms: None,
        knows_group_id_not_found: true,
        transaction: None,
        topics,
    }
}

/// A transaction of this producer id. Only the partition looks at the other fields.
pub(super) fn transaction(producer: i64) -> Transaction {
    let verified = Verified { since: Offset::ZERO, coordinator_epoch: LeaderEpoch(0), bumps_epoch: false };
    Transaction { producer_id: ProducerId(producer), producer_epoch: ProducerEpoch(0), verified }
}

pub(super) fn ending(producer: i64, is_commit: bool) -> Ending {
    let producer_id = ProducerId(producer);
    let producer_epoch = ProducerEpoch(0);
    let marker = EndMarker { producer_id, producer_epoch, is_commit, coordinator_epoch: LeaderEpoch(0) };
    Ending { marker, cause: Cause::Operator }
}

impl World {
    pub(super) fn new(config: GroupConfig) -> World {
        #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
        let start = Instant::now();
        let coordinator = Loader::new(config.clone()).finish_loading(start, Millis(WALL_START_MS));
        World {
            config,
            coordinator,
            start,
            now: Duration::ZERO,
            pending: BTreeMap::new(),
            life: 0,
            log: BTreeMap::new(),
            writes: BTreeMap::new(),
            topics: TopicIds::default(),
            jobs: Vec::new(),
            has_short_slices: false,
        }
    }

    pub(super) fn instant(&self) -> Instant {
        self.start + self.now
    }

    pub(super) fn wall(&self) -> Millis {
        Millis(WALL_START_MS + self.now.as_millis() as i64)
    }

    /// Passes an event to the coordinator. Returns its actions.
    pub(super) fn step(&mut self, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        let now = self.instant();
        let wall = self.wall();
        self.coordinator.step(event, now, wall, &self.topics, &mut actions);
        self.remember_appends(&actions);
        actions
    }

    fn remember_appends(&mut self, actions: &[Action]) {
        for action in actions {
            if let Action::Run(job) = action {
                self.jobs.push(job.clone());
            }
            if let Action::Append { token, records, transaction } = action {
                self.writes.extend(transaction.map(|write| ((self.life, *token), write)));
                self.pending.insert(*token, records.clone());
            }
        }
    }

    /// Completes an append: commits or rejects its records.
    pub(super) fn end_append(&mut self, token: AppendToken, result: Result<(), ErrorCode>) -> Vec<Action> {
        let records = self.pending.remove(&token).expect("a pending append");
        if result.is_ok() {
            self.log.insert((self.life, token), records);
        }
        self.step(Event::Appended { token, result })
    }

    /// Runs the oldest job, if there is one.
    pub(super) fn run_job(&mut self) -> Vec<Action> {
        if self.jobs.is_empty() {
            return Vec::new();
        }
        let event = self.jobs.remove(0).run_until(&self.topics, &|| self.has_short_slices);
        self.step(event)
    }

    /// Runs jobs, meets deadlines and commits appends, until only time could change anything.
    pub(super) fn drain(&mut self) -> Vec<Action> {
        let mut actions = self.advance(Duration::ZERO);
        for _ in 0..10_000 {
            match self.pending.keys().next().copied() {
                _ if !self.jobs.is_empty() => actions.extend(self.run_job()),
                Some(token) => actions.extend(self.end_append(token, Ok(()))),
                None => return actions,
            }
            actions.extend(self.advance(Duration::ZERO));
        }
        panic!("the coordinator never stops writing");
    }

    /// Gives a topic this id and number of partitions, or deletes it. Returns the event that reports it.
    pub(super) fn set_topic(&mut self, name: &str, shape: Option<(u128, u32)>) -> Event {
        let shape = shape.map(|(id, partitions)| (TopicId(Uuid::from_u128(id)), partitions));
        self.topics.0.insert(name.to_owned(), shape.map(|(id, _)| id));
        match shape {
            Some(shape) => self.topics.1.insert(name.into(), shape),
            None => self.topics.1.remove(name),
        };
        Event::TopicsChanged(TopicChanges {
            names: vec![name.into()],
            deleted: AffectedTopics::default(),
            for_patterns: named(&[name]),
        })
    }

    /// Advances the time, and reports every deadline at its time.
    pub(super) fn advance(&mut self, by: Duration) -> Vec<Action> {
        let end = self.now + by;
        let mut actions = Vec::new();
        let mut steps = 0;
        while let Some(deadline) = self.coordinator.next_deadline().filter(|at| *at <= self.start + end) {
            self.now = self.now.max(deadline - self.start);
            actions.extend(self.step(Event::DeadlineReached));
            steps += 1;
            assert!(steps < 100_000, "time stands still: a deadline is set again and again for now");
        }
        self.now = end;
        actions
    }

    /// A new coordinator, loaded from the committed records.
    pub(super) fn loaded(&self) -> Coordinator {
        let mut loader = Loader::new(self.config.clone());
        for (at, records) in &self.log {
            let write = self.writes.get(at);
            if let Some(TransactionWrite::Marker(ending)) = write {
                loader.apply_marker(ending.marker.producer_id, ending.marker.is_commit);
            }
            for (key, value) in records.iter().map(Record::encode) {
                let applied = match write {
                    Some(TransactionWrite::Offsets(of)) => {
                        loader.apply_in_transaction(of.producer_id, &key, value.as_deref())
                    }
                    _ => loader.apply_record(&key, value.as_deref()),
                };
                applied.expect("the coordinator's own record");
            }
        }
        loader.finish_loading(self.instant(), self.wall())
    }

    /// Unloads the coordinator, loses its uncommitted records, and loads a new one.
    pub(super) fn reload(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        let loaded = self.loaded();
        std::mem::replace(&mut self.coordinator, loaded).unload(&mut actions);
        self.pending.clear();
        self.jobs.clear();
        self.life += 1;
        actions
    }
}
