//! A coordinator with its log and a clock. Its appends and calls stay pending until a test ends them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::types::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId};

use crate::Millis;
use crate::group::{AppendToken, Slot};
use crate::txn::{
    Action, Coordinator, Event, Loader, Marker, Record, Request, Response, TopicPartition, Transaction,
    TxnConfig,
};

pub const ID: &str = "id";
pub const TIMEOUT: Duration = Duration::from_secs(10);
pub const EXPIRATION: Duration = Duration::from_secs(100);

pub fn partition(index: i32) -> TopicPartition {
    ("t".into(), PartitionIndex(index))
}

pub struct Rig {
    pub coordinator: Coordinator,
    config: TxnConfig,
    epoch: LeaderEpoch,
    now: Instant,
    pub wall: Millis,
    pub log: Vec<Record>,
    pub appends: VecDeque<(AppendToken, Vec<Record>)>,
    pub markers: Option<(Marker, Arc<BTreeSet<TopicPartition>>)>,
    pub needs_id: bool,
    /// `None` while a request has no reply.
    pub replies: BTreeMap<Slot, Option<Response>>,
    next_id: i64,
}

impl Rig {
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    pub fn new(first_epoch: i16) -> Rig {
        let config = TxnConfig {
            id_expiration: EXPIRATION,
            first_epoch: ProducerEpoch(first_epoch),
            ..TxnConfig::default()
        };
        let now = Instant::now();
        let wall = Millis(1_000_000);
        let epoch = LeaderEpoch(0);
        Rig {
            coordinator: Loader::new(config, epoch).finish_loading(now, wall),
            config,
            epoch,
            now,
            wall,
            log: vec![],
            appends: VecDeque::new(),
            markers: None,
            needs_id: false,
            replies: BTreeMap::new(),
            next_id: 0,
        }
    }

    pub fn state(&self) -> Option<&Transaction> {
        self.coordinator.describe(ID)
    }

    pub fn send(&mut self, request: Request) -> Slot {
        self.submit(|slot| Event::Request { slot, id: ID.into(), request })
    }

    pub fn submit(&mut self, event: impl FnOnce(Slot) -> Event) -> Slot {
        let slot = Slot(self.replies.len() as u64);
        self.replies.insert(slot, None);
        self.step(event(slot));
        slot
    }

    /// Commits the oldest pending append.
    pub fn commit(&mut self) {
        if let Some((token, records)) = self.appends.pop_front() {
            let first = Offset(self.log.len() as i64);
            self.log.extend(records);
            self.step(Event::Appended { token, result: Ok(first) });
        }
    }

    pub fn reject(&mut self) {
        if let Some((token, _)) = self.appends.pop_front() {
            self.step(Event::Appended { token, result: Err(ErrorCode::NotEnoughReplicas) });
        }
    }

    pub fn allocate(&mut self, succeeds: bool) {
        if std::mem::take(&mut self.needs_id) {
            self.next_id += 1;
            let producer_id = succeeds.then_some(ProducerId(self.next_id));
            self.step(Event::ProducerIdAllocated { id: ID.into(), producer_id });
        }
    }

    pub fn finish_markers(&mut self) {
        if self.markers.take().is_some() {
            self.step(Event::MarkersWritten { id: ID.into() });
        }
    }

    /// Ends all appends and calls, but for the markers.
    pub fn write_all(&mut self) {
        while self.needs_id || !self.appends.is_empty() {
            self.allocate(true);
            self.commit();
        }
    }

    pub fn finish_all(&mut self) {
        self.write_all();
        while self.markers.is_some() {
            self.finish_markers();
            self.write_all();
        }
    }

    pub fn pass(&mut self, time: Duration) {
        self.now += time;
        self.wall.0 += time.as_millis() as i64;
        if self.coordinator.next_deadline().is_some_and(|at| at <= self.now) {
            self.step(Event::DeadlineReached);
        }
        assert!(self.coordinator.next_deadline().is_none_or(|at| at > self.now), "a deadline stays due");
    }

    /// Replaces the coordinator by one that loads the log, which has the first `kept` pending appends.
    pub fn fail_over(&mut self, kept: usize, has_new_epoch: bool) {
        self.log.extend(self.appends.drain(..).take(kept).flat_map(|(_, records)| records));
        self.markers = None;
        self.needs_id = false;
        self.epoch.0 += i32::from(has_new_epoch);
        let mut loader = Loader::new(self.config, self.epoch);
        for (offset, record) in self.log.iter().enumerate() {
            let (key, value) = record.encode();
            let decoded = Record::decode(&key, value.as_deref()).unwrap().unwrap();
            assert_eq!(&decoded, record);
            loader.apply(decoded, Offset(offset as i64));
        }

        let mut actions = vec![];
        std::mem::replace(&mut self.coordinator, loader.finish_loading(self.now, self.wall))
            .unload(&mut actions);
        self.perform(actions);
        assert!(self.replies.values().all(Option::is_some), "the end of a coordinator answers all requests");
    }

    fn step(&mut self, event: Event) {
        let mut actions = vec![];
        self.coordinator.step(event, self.now, self.wall, &mut actions);
        self.perform(actions);
    }

    fn perform(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Reply { slot, response } => {
                    assert_eq!(
                        self.replies.insert(slot, Some(response)),
                        Some(None),
                        "one reply for each request"
                    );
                }
                Action::Append { token, records } => self.appends.push_back((token, records)),
                Action::AllocateProducerId { .. } => assert!(!std::mem::replace(&mut self.needs_id, true)),
                Action::WriteMarkers { marker, partitions, .. } => {
                    let decided = self.log[marker.prepare_offset.0 as usize].value.as_ref().unwrap().state;
                    assert!(decided.is_prepared(), "markers name a committed decision");
                    assert_eq!(decided.is_commit(), Some(marker.is_commit));
                    assert_eq!(self.markers.replace((marker, partitions)), None);
                }
                Action::Note { .. } => {}
            }
        }
    }
}
