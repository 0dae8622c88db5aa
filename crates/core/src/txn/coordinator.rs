//! The coordinator of all transactional ids that belong to one partition of `__transaction_state`.

mod invariants;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use norn_protocol::batch::{self, BatchHeader};
use norn_protocol::types::{ErrorCode, LeaderEpoch, Offset, ProducerId};

use super::action::{Action, TxnReply};
use super::config::TxnConfig;
use super::context::{Appender, Appends, StepContext};
use super::coordinator_state::TxnCoordinatorState;
use super::entry::{self, Entry, from_append};
use super::event::Event;
use super::records::Record;
use super::rules;
use super::state::{Producer, State, TopicPartition, Transaction};
use crate::Millis;
use crate::group::{RecordError, Slot};
use crate::reload::{Logged, Reload, replay, same};
use crate::state_limit::Growth;

/// The maximum number of ids whose deadlines one step handles, since each may request an append.
const DUE_AT_ONCE_MAX: usize = 256;

/// The memory of more ids is not counted again after each change, in builds with debug assertions.
const RECOUNTED_IDS_MAX: usize = 32;

/// Applies the partition's records from first to last, and becomes the coordinator.
#[derive(Debug)]
pub struct Loader {
    config: TxnConfig,
    epoch: LeaderEpoch,
    newest: BTreeMap<Arc<str>, (Transaction, Offset)>,
}

impl Loader {
    /// Creates an empty loader. `epoch` is the leader epoch of the partition, and so the coordinator's epoch.
    pub fn new(config: TxnConfig, epoch: LeaderEpoch) -> Loader {
        Loader { config, epoch, newest: BTreeMap::new() }
    }

    /// Decodes and applies the next record of the log.
    pub fn replay(&mut self, header: &BatchHeader, record: &batch::Record) -> Result<(), RecordError> {
        if header.is_control() {
            return Ok(());
        }
        let Some(key) = &record.key else { return Ok(()) };
        if let Some(decoded) = Record::decode(key, record.value.as_deref())? {
            self.apply(decoded, record.offset);
        }
        Ok(())
    }

    pub fn apply(&mut self, record: Record, offset: Offset) {
        match record.value {
            Some(txn) => self.newest.insert(record.id, (txn, offset)),
            None => self.newest.remove(&record.id),
        };
    }

    /// Creates the coordinator, once all records up to the log end offset are applied and committed. The markers of prepared
    /// transactions are due at once.
    pub fn finish_loading(self, now: Instant, wall: Millis) -> Coordinator {
        let mut ids = Ids::default();
        for (id, (txn, offset)) in self.newest {
            let entry = Entry::loaded(id.clone(), txn, offset, &self.config, now, wall);
            if let Some(at) = entry.deadline() {
                ids.deadlines.insert((at, id.clone()));
            }
            if let Some(producer_id) = entry.open_producer() {
                ids.open.insert((producer_id, id.clone()));
            }
            if let Some(producer_id) = entry.producer() {
                ids.producers.insert((producer_id, id.clone()));
            }
            ids.bytes += entry.bytes();
            ids.entries.insert(id, entry);
        }
        ids.assert_timely(&self.config, now);
        Coordinator { config: self.config, epoch: self.epoch, ids, appends: Appends::default() }
    }
}

/// The loaded ids of one partition. The coordinator does no I/O itself, and the caller must perform its appends in order.
#[derive(Debug)]
pub struct Coordinator {
    config: TxnConfig,
    epoch: LeaderEpoch,
    ids: Ids,
    appends: Appends,
}

impl Coordinator {
    /// Handles one event at `now`. `wall` is the time for records. Adds to `actions`.
    pub fn step(&mut self, event: Event, now: Instant, wall: Millis, actions: &mut Vec<Action>) {
        let before = invariants::Before::new(self, &event, actions);
        let Coordinator { config, epoch, ids, appends } = self;
        let ctx =
            &mut StepContext { now, wall, config: *config, coordinator_epoch: *epoch, appends, actions };
        match event {
            Event::Request { slot, id, request } => match rules::validate(&id, &request, &ctx.config) {
                Ok(()) => ids.change(id, now, |entry| entry.request(slot, request, ctx)),
                Err(error) => ctx.reply(slot, Err(error)),
            },
            Event::FindOpen { slot, producer_id, partition } => {
                ids.find_open(slot, producer_id, &partition, ctx)
            }
            Event::Appended { token, result } => match ctx.appends.pending.remove(&token) {
                Some(Appender::Id(id)) => ids.change(id, now, |entry| entry.appended(result, ctx)),
                Some(Appender::Search(slot)) => {
                    ctx.reply(slot, result.map(|_| TxnReply::IsOpen(false)).map_err(from_append))
                }
                None => {}
            },
            Event::ProducerIdAllocated { id, producer_id } => {
                ids.change(id, now, |entry| entry.id_allocated(producer_id, ctx))
            }
            Event::MarkersWritten { id } => ids.change(id, now, |entry| entry.markers_written(ctx)),
            Event::DeadlineReached => {
                for id in ids.due(now) {
                    ids.change(id, now, |entry| entry.advance(ctx));
                }
            }
        }
        ids.assert_timely(config, now);
        if cfg!(debug_assertions) {
            self.check_step(before, actions, now);
        }
    }

    /// The time of the next [`Event::DeadlineReached`].
    pub fn next_deadline(&self) -> Option<Instant> {
        self.ids.deadlines.first().map(|(at, _)| *at)
    }

    /// Returns the number of pending appends whose result is awaited.
    pub fn uncommitted(&self) -> usize {
        self.appends.pending.len()
    }

    /// Returns the estimated memory of all ids. See [`crate::state_limit`].
    pub fn memory_bytes(&self) -> usize {
        self.ids.bytes
    }

    /// Returns the memory that the event would add.
    pub fn growth(&self, event: &Event) -> Growth {
        match event {
            Event::Request { id, request, .. } => entry::growth(self.ids.entries.get(id), id, request),
            _ => Growth::NONE,
        }
    }

    /// Handles a request in place of [`Coordinator::step`], if the node has no memory for its growth. Producers retry this
    /// error, and can still end their transactions.
    pub fn refuse(&self, event: &Event, actions: &mut Vec<Action>) {
        let Event::Request { slot, .. } = event else { unreachable!("only a request has a growth") };
        actions.push(Action::Reply { slot: *slot, response: Err(ErrorCode::CoordinatorNotAvailable) });
    }

    pub fn id_count(&self) -> usize {
        self.ids.entries.len()
    }

    /// The number of transactions that are ongoing or prepared.
    pub fn open_count(&self) -> usize {
        self.ids.open.len()
    }

    /// The committed state of an id.
    pub fn describe(&self, id: &str) -> Option<&Transaction> {
        self.ids.entries.get(id)?.state()
    }

    /// Returns the coordinator's committed state for a producer's transactions in a partition, or `None` if no id has that
    /// producer.
    pub fn coordinator_state(
        &self,
        producer_id: ProducerId,
        partition: &TopicPartition,
    ) -> Option<TxnCoordinatorState> {
        let (found, id) = self.ids.producers.range((producer_id, Arc::<str>::from(""))..).next()?;
        if *found != producer_id {
            return None;
        }
        let txn = self.describe(id)?;
        Some(TxnCoordinatorState::new(txn, partition))
    }

    /// The id whose ongoing transaction is of this producer.
    pub fn ongoing_id(&self, producer: Producer) -> Option<Arc<str>> {
        let (_, id) = self.ids.open.range((producer.id, Arc::<str>::from(""))..).next()?;
        let txn = self.describe(id)?;
        let is_ongoing = txn.state == State::Ongoing && txn.producer == producer;
        is_ongoing.then(|| id.clone())
    }

    /// Returns the ids after `after` with their committed states, in ascending order.
    pub fn list(&self, after: Option<Arc<str>>) -> impl Iterator<Item = (&Arc<str>, &Transaction)> {
        let range: (Bound<Arc<str>>, Bound<Arc<str>>) =
            (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.ids.entries.range(range).filter_map(|(id, entry)| Some((id, entry.state()?)))
    }

    /// Ends the coordinator, since its partition has another leader or its log has failed. All pending requests are answered with
    /// NOT_COORDINATOR.
    pub fn unload(self, actions: &mut Vec<Action>) {
        let searches = self.appends.pending.into_values().filter_map(|appender| match appender {
            Appender::Search(slot) => Some(slot),
            Appender::Id(_) => None,
        });
        let slots = self.ids.entries.into_values().flat_map(Entry::into_slots).chain(searches);
        actions.extend(slots.map(|slot| Action::Reply { slot, response: Err(ErrorCode::NotCoordinator) }));
    }
}

impl Reload for Coordinator {
    fn compare_with_log(&self, log: &[Logged], now: Instant) -> Result<(), String> {
        let Coordinator {
            config,
            epoch,
            ids: Ids { entries, deadlines: _, open, producers, bytes },
            appends: _,
        } = self;
        let mut loader = Loader::new(*config, *epoch);
        replay(log, |header, record| loader.replay(header, record))?;
        for (id, (stored, _)) in &mut loader.newest {
            let Some(live) = self.describe(id) else { continue };
            // The record of a completion is written later, and may be rejected.
            if !live.state.is_open() && stored.state.is_prepared() {
                stored.complete(live.updated_at);
            }
        }

        let loaded = loader.finish_loading(now, Millis(0)).ids;
        for id in entries.keys().chain(loaded.entries.keys()) {
            let live = entries.get(id).and_then(Entry::stored);
            let stored = loaded.entries.get(id).and_then(Entry::stored);
            same("a transaction", id, live, stored)?;
        }
        same("the memory", "all transactional ids", *bytes, entries.values().map(Entry::bytes).sum())?;
        same("an index", "the open transactions", open, &loaded.open)?;
        same("an index", "the producers", producers, &loaded.producers)
    }
}

/// The entries, and indexes of them.
#[derive(Debug, Default)]
struct Ids {
    entries: BTreeMap<Arc<str>, Entry>,
    deadlines: BTreeSet<(Instant, Arc<str>)>,
    /// The ids with an open transaction, by its producer id.
    open: BTreeSet<(ProducerId, Arc<str>)>,
    /// All ids with a state, by their producer id.
    producers: BTreeSet<(ProducerId, Arc<str>)>,
    /// The estimated memory of all entries.
    bytes: usize,
}

impl Ids {
    /// Changes the entry of an id, and keeps the indexes right.
    fn change(&mut self, id: Arc<str>, now: Instant, change: impl FnOnce(&mut Entry)) {
        self.bytes -= self.entries.get(&id).map_or(0, Entry::bytes);
        let entry = self.entries.entry(id.clone()).or_insert_with(|| Entry::new(id.clone(), now));
        let deadline = entry.deadline();
        let open = entry.open_producer();
        let producer = entry.producer();
        change(entry);
        entry.assert_advanced(now);
        reindex(&mut self.deadlines, &id, deadline, entry.deadline());
        reindex(&mut self.open, &id, open, entry.open_producer());
        reindex(&mut self.producers, &id, producer, entry.producer());
        debug_assert!(
            entry.deadline().is_none_or(|at| self.deadlines.contains(&(at, id.clone()))),
            "a transactional id's deadline must be in the index"
        );
        if entry.is_vacant() {
            self.entries.remove(&id);
        } else {
            self.bytes += entry.bytes();
        }
        debug_assert!(
            self.entries.len() > RECOUNTED_IDS_MAX
                || self.bytes == self.entries.values().map(Entry::bytes).sum::<usize>(),
            "the memory of all transactional ids must be the sum of each id's"
        );
        debug_assert!(
            !self.entries.get(&id).is_some_and(Entry::is_vacant),
            "a transactional id without state must be removed"
        );
        debug_assert!(self.deadlines.len() <= self.entries.len(), "an id has at most one deadline");
    }

    fn due(&self, now: Instant) -> Vec<Arc<str>> {
        let due = self.deadlines.iter().take_while(|(at, _)| *at <= now).take(DUE_AT_ONCE_MAX);
        due.map(|(_, id)| id.clone()).collect()
    }

    /// Answers whether the producer has an open transaction in the partition. A deposed coordinator might not know
    /// the transaction. So before it denies one, it commits a record: a tombstone of the empty id, which no
    /// producer has.
    fn find_open(
        &self,
        slot: Slot,
        producer_id: ProducerId,
        partition: &TopicPartition,
        ctx: &mut StepContext,
    ) {
        let none: Arc<str> = Arc::from("");
        let open =
            self.open.range((producer_id, none.clone())..).take_while(|(other, _)| *other == producer_id);
        let mut open = open.filter_map(|(_, id)| self.entries.get(id)?.state());
        if open.any(|txn| txn.partitions.contains(partition)) {
            ctx.reply(slot, Ok(TxnReply::IsOpen(true)))
        } else {
            ctx.append(vec![Record { id: none, value: None }], Some(Appender::Search(slot)))
        }
    }
}

fn reindex<K: Ord>(index: &mut BTreeSet<(K, Arc<str>)>, id: &Arc<str>, old: Option<K>, new: Option<K>) {
    if old != new {
        if let Some(old) = old {
            index.remove(&(old, id.clone()));
        }
        if let Some(new) = new {
            index.insert((new, id.clone()));
        }
    }
}
