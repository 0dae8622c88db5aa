//! Loads a coordinator from the records of its partition.
//!
//! Compaction leaves any subset of the older records of a key, so a release of a partition may be missing before its next
//! owner's record. The loader therefore keeps the last value of each key, and builds consumer and share groups at the end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::batch::{self, BatchHeader, EndMarker};
use norn_protocol::{ErrorCode, ProducerId, TopicId};

use super::action::Action;
use super::cleanup_state::Cleanup;
use super::config::GroupConfig;
use super::consumer::ConsumerGroup;
use super::context::StepContext;
use super::coordinator::{Coordinator, add_pending};
use super::groups::Group;
use super::pending::PendingOffsets;
use super::records::{ConsumerRecord, Record, RecordError};
use super::share::{ShareGroup, ShareRecord};
use super::state::{ClassicGroup, State};
use super::timers::Timer;
use super::topics::Topics;
use crate::Millis;

/// Applies the partition's records from first to last, and becomes the coordinator. Until then requests get
/// COORDINATOR_LOAD_IN_PROGRESS ([`Event::rejected`](super::Event::rejected)).
#[derive(Debug, Default)]
pub struct Loader {
    coordinator: Coordinator,
    consumer: LastValues<ConsumerRecord>,
    share: LastValues<ShareRecord>,
}

/// The last value of each key that has one, by group.
#[derive(Debug)]
struct LastValues<R>(BTreeMap<Arc<str>, BTreeMap<Vec<u8>, R>>);

impl<R> Default for LastValues<R> {
    fn default() -> Self {
        LastValues(BTreeMap::new())
    }
}

impl<R> LastValues<R> {
    /// A tombstone removes only its own key. Returns whether the group has no key left.
    fn set(&mut self, group: &Arc<str>, key: &[u8], record: Option<R>) -> bool {
        let keys = self.0.entry(group.clone()).or_default();
        match record {
            Some(record) => keys.insert(key.to_vec(), record),
            None => keys.remove(key),
        };
        keys.is_empty() && self.0.remove(group).is_some()
    }

    fn into_groups(self) -> impl Iterator<Item = (Arc<str>, Vec<R>)> {
        self.0.into_iter().map(|(group, keys)| (group, keys.into_values().collect()))
    }
}

impl Loader {
    pub fn new(config: GroupConfig) -> Loader {
        let cleanup = Cleanup::new(config.cleanup);
        Loader { coordinator: Coordinator { config, cleanup, ..Coordinator::default() }, ..Loader::default() }
    }

    /// Applies the next record of the log, whether it is a marker, part of a transaction, or neither.
    pub fn replay(&mut self, header: &BatchHeader, record: &batch::Record) -> Result<(), RecordError> {
        if let Some(marker) = EndMarker::of_record(header, record) {
            self.apply_marker(marker.producer_id, marker.is_commit);
        }
        if header.is_control() {
            return Ok(());
        }

        let Some(key) = &record.key else { return Ok(()) };
        if header.is_transactional() {
            self.apply_in_transaction(header.producer_id, key, record.value.as_deref())
        } else {
            self.apply_record(key, record.value.as_deref())
        }
    }

    /// Applies the next record. Records of unknown types are skipped.
    pub fn apply_record(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), RecordError> {
        if let Some(record) = Record::decode(key, value)? {
            self.apply(record, key, value.is_some());
        }
        Ok(())
    }

    /// Applies the next record, which is part of the producer's transaction. Compaction takes committed records out of their
    /// transaction, so those come through [`Loader::apply_record`], and their marker finds nothing pending.
    pub fn apply_in_transaction(
        &mut self,
        producer: ProducerId,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        if let Some(record) = Record::decode(key, value)? {
            add_pending(&mut self.coordinator.groups, &mut self.coordinator.offsets, producer, record);
        }
        Ok(())
    }

    pub fn apply_marker(&mut self, producer: ProducerId, is_commit: bool) {
        self.coordinator.offsets.end_transaction(producer, is_commit);
    }

    /// Skips records that no replica has, and drops the pending offsets. The lost records may contain the marker of any open
    /// transaction. Its offsets would then stay unstable forever, or take the outcome of the producer's next transaction.
    /// Dropping them makes consumers reread records, but miss none.
    pub fn skip_lost_records(&mut self) {
        self.coordinator.offsets.pending = PendingOffsets::default();
    }

    fn apply(&mut self, record: Record, key: &[u8], has_value: bool) {
        let Coordinator { groups, offsets, .. } = &mut self.coordinator;
        let ended = match record {
            Record::Offset { group, topic, partition, value } => {
                if value.is_some() {
                    groups.ensure(&group);
                }
                return offsets.apply(group, (topic, partition), value);
            }
            Record::CopiedOffset { group, topic, partition, value, mark } => {
                groups.ensure(&group);
                return offsets.apply_copy(group, (topic, partition), value, mark);
            }
            Record::Group { group, value: Some(value) } => {
                let loaded = ClassicGroup::loaded(group.clone(), value);
                return groups.insert(group, Group::Classic(Box::new(loaded)));
            }
            Record::Group { group, value: None } => {
                groups.insert(group.clone(), Group::simple(group.clone()));
                Some(group)
            }
            Record::Consumer { group, record } => {
                self.consumer.set(&group, key, has_value.then_some(record)).then_some(group)
            }
            Record::Share { group, record } => {
                self.share.set(&group, key, has_value.then_some(record)).then_some(group)
            }
        };
        // After a migration the group keeps its offsets. After a deletion it has none.
        if let Some(group) = ended.filter(|group| !offsets.has_stored(group))
            && groups.classic_mut(&group).is_some_and(|classic| classic.is_untouched())
        {
            groups.remove(&group);
        }
    }

    /// Creates the coordinator, once all records up to the log end offset are applied and committed. All members get
    /// a full session timeout. The coordinator begins with a pass that removes the offsets of topics that were
    /// deleted before.
    pub fn finish_loading(mut self, now: Instant, wall: Millis) -> Coordinator {
        let mut actions = Vec::new();
        let (groups, ctx) = &mut self.coordinator.context(now, wall, &NeverQueried, &mut actions);
        for (id, records) in self.share.into_groups() {
            groups.insert(id.clone(), Group::Share(Box::new(ShareGroup::loaded(id, records))));
        }
        for (id, records) in self.consumer.into_groups() {
            groups.insert(id.clone(), Group::Consumer(Box::new(ConsumerGroup::loaded(id, &records))));
        }
        for (id, group) in groups.iter_mut() {
            match group {
                Group::Classic(group) => group.resume(ctx),
                // Consumer and share groups need the topics and their own settings.
                Group::Consumer(_) | Group::Share(_) => {
                    ctx.set(Timer::Resume { group: id.clone() }, Duration::ZERO)
                }
            }
        }
        ctx.set(Timer::Retention, ctx.config.retention_check_interval);
        ctx.begin_cleanup(false);
        assert!(actions.is_empty(), "no request is pending while the coordinator is loaded");
        self.coordinator.groups.measure_changed();
        self.coordinator
    }
}

/// A placeholder for the topics, since finishing the load never queries them.
struct NeverQueried;

impl Topics for NeverQueried {
    fn id_of(&self, _name: &str) -> Option<TopicId> {
        None
    }
}

impl ClassicGroup {
    /// Begins to serve a group that was loaded, converted or suspended. Its members get a full session timeout.
    pub(super) fn resume(&mut self, ctx: &mut StepContext) {
        for member in self.members.iter() {
            ctx.set_session(&self.id, &member.id, member.session_timeout());
        }
        // If the limit was lowered, the members that rejoin first stay.
        let is_too_large = self.members.len() > ctx.config.members_max;
        if self.members.is_empty() {
            self.state = State::Empty;
        } else if is_too_large || self.leader.is_none() || !self.is_stable() {
            self.state = State::Stable;
            self.rebalance(ctx);
        }
    }

    /// Stops serving the group, since it becomes a consumer group. Members with a pending request join again.
    pub(super) fn suspend(&mut self, ctx: &mut StepContext) {
        self.reject_all(ErrorCode::RebalanceInProgress, ctx.actions);
        self.forget_pending_joins(ctx);
        self.pending_sync.clear();
        ctx.timers.cancel(&Timer::Join { group: self.id.clone() });
        ctx.timers.cancel(&Timer::Sync { group: self.id.clone() });
    }

    /// Forgets the ids that were assigned and not used yet.
    pub(super) fn forget_pending_joins(&mut self, ctx: &mut StepContext) {
        for member_id in std::mem::take(&mut self.pending_join).iter() {
            ctx.cancel_session(&self.id, member_id);
        }
    }

    /// Rejects all pending requests of the group's members.
    pub(super) fn reject_all(&mut self, error: ErrorCode, actions: &mut Vec<Action>) {
        use super::action::{JoinResponse, Response, SyncResponse};
        self.members.update_all(|member| {
            if let Some(pending) = member.awaiting_join.take() {
                let response = Response::Join(JoinResponse::rejected(member.id.clone(), error));
                actions.push(Action::Reply { slot: pending.slot, response });
            }
            if let Some(slot) = member.awaiting_sync.take() {
                actions.push(Action::Reply { slot, response: Response::Sync(SyncResponse::rejected(error)) });
            }
        });
    }
}
