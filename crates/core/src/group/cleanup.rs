//! Removes expired offsets (KIP-211), offsets of deleted topics, and groups that are vacant or deleted.
//!
//! A group may have more offsets than the tombstones of one batch, and a coordinator more groups than one step can
//! examine. So a cleanup pass goes over all groups in bounded steps, and appends a few bounded batches at a time. The
//! deletion of a group writes its batches one after the other, with the group's own tombstone last. If the
//! coordinator is lost in between, the next one finds the rest in the log, since each coordinator begins with a pass.
//!
//! After the deletion of a topic, a partial pass visits only the groups with offsets of that topic.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use norn_protocol::{ErrorCode, TopicId};

use super::action::Response;
use super::affected::AffectedTopics;
use super::append::FollowUp;
use super::cleanup_state::{Pass, Progress};
use super::context::StepContext;
use super::event::Slot;
use super::groups::{Group, Groups};
use super::offsets;
use super::records::{OffsetValue, Record};
use super::share;
use super::timers::Timer;
use super::topics::{Partition, is_same};

/// Delay until a pass is repeated whose records could not be written.
pub(super) const RETRY: Duration = Duration::from_secs(10);

/// The outcome of the append of one batch of tombstones.
pub(super) struct BatchOutcome {
    /// The number of tombstones.
    pub(super) records: usize,
    pub(super) result: Result<(), ErrorCode>,
}

impl StepContext<'_> {
    /// Begins a partial pass over the groups with offsets of these topics, or schedules one after the current pass.
    pub(super) fn topics_deleted(&mut self, topics: &AffectedTopics) {
        let AffectedTopics::Named(names) = topics else { return self.begin_cleanup(false) };
        let groups = self.offsets.groups_with(names);
        if groups.is_empty() {
            return;
        }

        self.cleanup.affected.extend(groups);
        let pass = self.cleanup.pass.get_or_insert_with(Pass::partial);
        if matches!(pass.progress, Progress::Start) {
            self.set(Timer::Cleanup, Duration::ZERO);
        }
    }

    /// Begins a full pass, or schedules one after the current pass.
    pub(super) fn begin_cleanup(&mut self, expires: bool) {
        match &mut self.cleanup.pass {
            Some(Pass { progress: Progress::After(_) | Progress::Within(..), .. }) => {
                self.cleanup.again = Some(expires || self.cleanup.again.unwrap_or(false));
                return;
            }
            // The pass has not started yet, or is waiting for a retry, so it runs now.
            Some(pass) => *pass = Pass::full(expires || pass.expires),
            None => self.cleanup.pass = Some(Pass::full(expires)),
        }
        self.set(Timer::Cleanup, Duration::ZERO);
    }

    /// Continues the pass for one step.
    pub(super) fn continue_cleanup(&mut self, groups: &mut Groups) {
        let Some(mut pass) = self.cleanup.pass.take() else { return };
        let mut keys = self.cleanup.limits.keys_per_step;
        while keys > 0 && self.cleanup.appends < self.cleanup.limits.appends {
            let Some((group_id, after)) = self.next_group(groups, &pass) else {
                return self.end_cleanup();
            };
            let vacant = groups.get(&group_id).is_some_and(Group::is_vacant);
            if pass.expires && vacant && after.is_some() && self.cleanup.appends > 0 {
                // Whether the group can be removed completely is known once its first tombstones are in the log.
                self.cleanup.pass = Some(pass);
                return;
            }
            let (examined, progress) = self.clean_group(groups, group_id, after, pass.expires, keys);
            pass.progress = progress;
            keys = keys.saturating_sub(examined.max(1));
        }
        self.cleanup.pass = Some(pass);
        if self.cleanup.appends < self.cleanup.limits.appends {
            self.set(Timer::Cleanup, Duration::ZERO);
        }
    }

    fn end_cleanup(&mut self) {
        if let Some(expires) = self.cleanup.again.take() {
            self.begin_cleanup(expires);
        } else if !self.cleanup.affected.is_empty() {
            self.cleanup.pass = Some(Pass::partial());
            self.set(Timer::Cleanup, Duration::ZERO);
        } else if std::mem::take(&mut self.cleanup.needs_recheck) {
            self.cleanup.pass = Some(Pass::full(false));
            self.set(Timer::Cleanup, RETRY);
        }
    }

    /// The next group to clean, and the partition of it to continue after. A group whose first commit is pending
    /// counts.
    fn next_group(&mut self, groups: &Groups, pass: &Pass) -> Option<(Arc<str>, Option<Partition>)> {
        let after = match &pass.progress {
            Progress::Within(group, partition) => return Some((group.clone(), Some(partition.clone()))),
            _ if pass.is_partial => return Some((self.cleanup.affected.pop_first()?, None)),
            Progress::After(group) => Bound::Excluded(group.clone()),
            Progress::Start => Bound::Unbounded,
        };
        let known = groups.starting_at(after.as_ref()).next().map(|(group, _)| group);
        let next = known.into_iter().chain(self.offsets.next_in_flight(after)).min()?.clone();
        self.cleanup.affected.remove(&next);
        Some((next, None))
    }

    /// Appends tombstones for up to `keys` offsets of a group, in one batch at most. Returns how many offsets were
    /// examined.
    fn clean_group(
        &mut self,
        groups: &mut Groups,
        group_id: Arc<str>,
        after: Option<Partition>,
        expires: bool,
        keys: usize,
    ) -> (usize, Progress) {
        let group = groups.get_mut(&group_id);
        if group.as_ref().is_some_and(|group| group.is_dead()) {
            self.cleanup.needs_recheck = true;
            return (1, Progress::After(group_id));
        }

        let partitions = self.offsets.written_after(&group_id, after.as_ref(), keys);
        let mut is_whole = partitions.len() < keys;
        let mut batch = TombstoneBatch::new(self.cleanup.limits.batch_bytes);
        let mut examined = 0;
        let mut last = after;
        let mut topic: Option<(Arc<str>, Option<TopicId>)> = None;
        for partition in partitions {
            if batch.is_full() {
                is_whole = false;
                break;
            }
            examined += 1;
            let id = match &topic {
                Some((name, id)) if *name == partition.0 => *id,
                _ => topic.insert((partition.0.clone(), self.topics.id_of(&partition.0))).1,
            };
            if self.is_obsolete(group.as_deref(), &group_id, &partition, id, expires) {
                batch.push(&group_id, partition.clone());
            } else {
                self.keep(&group_id, &partition, id);
            }
            last = Some(partition);
        }

        let mut records = batch.records;
        let progress = match last {
            Some(partition) if !is_whole => Progress::Within(group_id.clone(), partition),
            _ => Progress::After(group_id.clone()),
        };

        // A vacant group is removed with its last offsets, in the same batch.
        let removes_all = is_whole && expires && self.removes_all_offsets(&group_id, &records);
        match group {
            Some(group) if removes_all && group.is_vacant() => {
                group.set_dead(true);
                records.extend(group.tombstones());
                self.cleanup.appends += 1;
                self.append(records, None, FollowUp::Cleaned { expires, vacant: Some(group_id) });
            }
            _ if !records.is_empty() => {
                self.cleanup.appends += 1;
                self.append(records, None, FollowUp::Cleaned { expires, vacant: None });
            }
            _ => {}
        }
        (examined, progress)
    }

    fn keep(&mut self, group_id: &Arc<str>, partition: &Partition, topic: Option<TopicId>) {
        let is_stale = |id: TopicId| !is_same(id, topic);
        let mut in_flight = self.offsets.in_flight(group_id, partition).iter();
        let committed = self.offsets.get(group_id, &partition.0, partition.1);
        let mut pending = self.offsets.pending.for_key(group_id, partition).iter();
        if committed.is_some_and(|value| is_stale(value.topic_id))
            || pending.any(|pending| is_stale(pending.value.topic_id))
            || in_flight.any(|record| record.topic_id.is_some_and(is_stale))
        {
            self.cleanup.needs_recheck = true;
        } else if let Some(id) = topic {
            self.offsets.identify(group_id, partition, id);
        }
    }

    /// Whether these tombstones remove all offsets that the log has of the group.
    fn removes_all_offsets(&self, group_id: &Arc<str>, tombstones: &[Record]) -> bool {
        self.offsets.written_after(group_id, None, tombstones.len() + 1).len() == tombstones.len()
    }

    fn is_obsolete(
        &self,
        group: Option<&Group>,
        group_id: &Arc<str>,
        partition: &Partition,
        topic: Option<TopicId>,
        expires: bool,
    ) -> bool {
        let pending = self.offsets.pending.for_key(group_id, partition).last();
        // A tombstone would also remove the offsets of open transactions.
        let expires = expires && pending.is_none();
        let in_transaction =
            pending.filter(|pending| !pending.is_replaced).map(|pending| Some(pending.value.topic_id));
        match self
            .offsets
            .in_flight(group_id, partition)
            .last()
            .map(|record| record.topic_id)
            .or(in_transaction)
        {
            // The offset's tombstone is pending.
            Some(None) => false,
            // A pending commit renews the offset, unless its topic was deleted.
            Some(Some(id)) => !is_same(id, topic),
            None => self.offsets.get(group_id, &partition.0, partition.1).is_some_and(|value| {
                let expired = || group.is_some_and(|group| self.is_expired(group, &partition.0, value));
                let is_of_mirror =
                    || self.may_be_at_source(value) && self.offsets.mark(group_id, partition).is_some();
                !value.is_of(topic) || (expires && expired() && !is_of_mirror())
            }),
        }
    }

    /// Returns whether the mirror's source may still have this copied offset. A mirror renews such offsets, so they age only
    /// while the mirror is working, and survive any outage or halt.
    fn may_be_at_source(&self, value: &OffsetValue) -> bool {
        let retention_ms = self.topics.offsets_retention_ms(self.config.offsets_retention);
        self.topics.mirrored_at(value.topic_id).is_some_and(|at| at.since(value.committed_at) < retention_ms)
    }

    fn is_expired(&self, group: &Group, topic: &Arc<str>, value: &OffsetValue) -> bool {
        let retention_ms = self.topics.offsets_retention_ms(self.config.offsets_retention);
        let due = match (value.expires_at, group.unused_since(value)) {
            (_, None) => false,
            (Some(expires_at), Some(_)) => self.wall >= expires_at,
            (None, Some(since)) => self.wall.since(since) >= retention_ms,
        };
        due && !group.is_subscribed_to(topic)
    }

    /// Handles the outcome of a pass's tombstones. If they were rejected, the pass begins again.
    pub(super) fn cleaned(
        &mut self,
        groups: &mut Groups,
        outcome: BatchOutcome,
        expires: bool,
        vacant: Option<Arc<str>>,
    ) {
        let BatchOutcome { records, result } = outcome;
        self.cleanup.appends -= 1;
        let Err(error) = result else {
            if let Some(group_id) = vacant {
                self.remove_group(groups, &group_id);
            }
            if self.cleanup.pass.is_some() {
                self.set(Timer::Cleanup, Duration::ZERO);
            }
            return;
        };
        if let Some(group) = vacant.and_then(|group_id| groups.get_mut(&group_id)) {
            group.set_dead(false);
        }

        let expires = expires || self.cleanup.pass.as_ref().is_some_and(|pass| pass.expires);
        self.cleanup.pass = Some(Pass::full(expires));
        let delay = if self.cleanup.shrink_batches(records, error) { Duration::ZERO } else { RETRY };
        self.set(Timer::Cleanup, delay);
    }

    /// DeleteGroups, for one group. A share group first deletes the state of its partitions.
    pub(super) fn delete_group(&mut self, groups: &mut Groups, slot: Slot, group_id: Arc<str>) {
        match groups.get(&group_id) {
            Some(Group::Share(_)) => share::delete_group(groups, slot, group_id, self),
            _ => self.write_deletion(groups, slot, &group_id),
        }
    }

    /// Deletes a group without members, with all its offsets. The reply is sent after the last batch.
    pub(super) fn write_deletion(&mut self, groups: &mut Groups, slot: Slot, group_id: &Arc<str>) {
        let result = match groups.get_mut(group_id) {
            None => Err(ErrorCode::GroupIdNotFound),
            Some(group) if group.is_dead() => Err(ErrorCode::CoordinatorNotAvailable),
            Some(group) if !group.is_empty() => Err(ErrorCode::NonEmptyGroup),
            Some(group) if !group.is_idle() => Err(ErrorCode::CoordinatorNotAvailable),
            Some(group) => Ok(group),
        };
        match result {
            Err(error) => self.reply(slot, Response::DeleteGroup(Err(error))),
            Ok(group) => {
                if let Group::Classic(group) = &mut *group {
                    group.forget_pending_joins(self);
                }
                group.set_dead(true);
                self.delete_next_batch(groups, group_id.clone(), Some((slot, Response::DeleteGroup(Ok(())))));
            }
        }
    }

    /// Removes a group whose tombstones are committed.
    fn remove_group(&mut self, groups: &mut Groups, group_id: &Arc<str>) {
        self.subscribers.forget(group_id);
        groups.remove(group_id);
    }

    /// Appends the next batch of a deleted group's tombstones.
    fn delete_next_batch(&mut self, groups: &Groups, group: Arc<str>, reply: Option<(Slot, Response)>) {
        let keys = self.cleanup.limits.keys_per_step;
        let partitions = self.offsets.written_after(&group, None, keys);
        let mut is_last = partitions.len() < keys;
        let mut batch = TombstoneBatch::new(self.cleanup.limits.batch_bytes);
        for partition in partitions {
            if batch.is_full() {
                is_last = false;
                break;
            }
            batch.push(&group, partition);
        }

        let mut records = batch.records;
        if is_last {
            records.extend(groups.get(&group).into_iter().flat_map(Group::tombstones));
        }
        self.append(records, reply, FollowUp::GroupDeleted { group, is_last });
    }

    /// Handles the outcome of a batch of a deleted group's tombstones. The next batch takes over the reply.
    pub(super) fn group_deleted(
        &mut self,
        groups: &mut Groups,
        outcome: BatchOutcome,
        group: Arc<str>,
        is_last: bool,
        reply: &mut Option<(Slot, Response)>,
    ) {
        let BatchOutcome { records, result } = outcome;
        let goes_on = match result {
            Ok(()) => !is_last,
            Err(error) => self.cleanup.shrink_batches(records, error),
        };
        if goes_on {
            self.delete_next_batch(groups, group, reply.take());
        } else if result.is_ok() {
            self.remove_group(groups, &group);
        } else if let Some(group) = groups.get_mut(&group) {
            group.set_dead(false);
        }
    }
}

/// A batch of tombstones of up to `bytes_max` bytes. It always has space for at least one tombstone.
struct TombstoneBatch {
    records: Vec<Record>,
    bytes: usize,
    bytes_max: usize,
}

impl TombstoneBatch {
    fn new(bytes_max: usize) -> TombstoneBatch {
        TombstoneBatch { records: Vec::new(), bytes: 0, bytes_max }
    }

    fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    fn push(&mut self, group: &Arc<str>, partition: Partition) {
        self.bytes += offsets::tombstone_bytes(group, &partition.0);
        self.records.push(offsets::tombstone(group, partition));
    }
}
