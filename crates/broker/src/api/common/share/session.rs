//! One share session: the partitions that a member fetches from on this broker, and its links to their share-partition tasks.
//!
//! A request polls only the partitions that may have records. The others wake the session when records arrive.

mod invariants;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_coordinators::share::{Link, Waker};
use norn_core::{controller::Failure, metadata::GroupSettings};
use norn_env::{
    budget::Permit,
    clock::{Duration, Instant},
};
use norn_partition::partition::ReadySet;
use norn_protocol::{ErrorCode, types::PartitionId};

use super::sessions::{FINAL_EPOCH, SessionId};
use crate::api::common::partitions::sessions::{Kind, Sessions};

/// The maximum number of partitions in one session.
const PARTITIONS_MAX: usize = 100_000;

/// The memory of a session without its ids and partitions, and that of each partition.
const SESSION_BYTES: usize = 2048;
const SLOT_BYTES: usize = 256;

pub(super) struct Slot {
    pub id: PartitionId,
    pub link: Option<Link>,
    /// The time at which the last lock acquired through the link expires.
    pub locked_until: Option<Instant>,
    /// The error in the last response.
    pub reported: Option<ErrorCode>,
    _permit: Permit,
}

pub(crate) type ShareSessions = Sessions<Session>;

pub(crate) struct Session {
    next_epoch: i32,
    /// The time at which the member's quota wait ends. It is set by the first quota debt after the last delivery, and later debts
    /// do not extend it.
    pub(super) turn: Option<Instant>,
    slots: BTreeMap<u32, Slot>,
    by_id: BTreeMap<PartitionId, u32>,
    next_slot: u32,
    /// The slots from which the member no longer fetches. It may still acknowledge their records.
    forgotten: BTreeSet<u32>,
    /// The slots to ask for records.
    pending: BTreeSet<u32>,
    /// The slot to poll first, for round-robin fairness.
    cursor: u32,
    ready: Arc<ReadySet>,
    /// The group's settings during the last long poll that ran to its end.
    settings: Option<GroupSettings>,
    _memory: Permit,
}

impl Kind for Session {
    type Id = SessionId;

    /// A closing client may drop the connection of its long poll first, and open another for its last acknowledgements. The
    /// records of a crashed member also stay locked for this long.
    const ORPHAN_TIMEOUT: Duration = Duration::from_secs(3);

    fn needed_until(&self) -> Option<Instant> {
        self.slots.values().filter_map(|slot| slot.locked_until).max()
    }

    /// Does nothing: only a dropped long poll loses state, and [`begin_poll`](Self::begin_poll) restores it.
    fn change_connection(&mut self) {}
}

impl Session {
    pub(super) fn new(id: &SessionId, table: &ShareSessions) -> Result<Self, Failure> {
        let memory = reserve(table, SESSION_BYTES + id.group.len() + id.member.len())?;
        Ok(Session {
            next_epoch: 1,
            turn: None,
            slots: BTreeMap::new(),
            by_id: BTreeMap::new(),
            next_slot: 0,
            forgotten: BTreeSet::new(),
            pending: BTreeSet::new(),
            cursor: 0,
            ready: Arc::default(),
            settings: None,
            _memory: memory,
        })
    }

    /// Checks the epoch of a request that continues or closes the session, and increments the expected epoch.
    pub(super) fn advance_epoch(&mut self, epoch: i32) -> Result<(), Failure> {
        let expected = self.next_epoch;
        if epoch != expected && epoch != FINAL_EPOCH {
            let message = format!("The share session expects epoch {expected}, not {epoch}.");
            return Err(Failure { code: ErrorCode::InvalidShareSessionEpoch, message });
        }
        self.next_epoch = expected.checked_add(1).unwrap_or(1);
        Ok(())
    }

    /// Adds a partition, with memory from `table`.
    pub fn add(&mut self, id: PartitionId, table: &ShareSessions) -> Result<(), Failure> {
        if let Some(slot) = self.by_id.get(&id) {
            if self.forgotten.remove(slot) {
                self.pending.insert(*slot);
            }
            return Ok(());
        }
        if self.slots.len() >= PARTITIONS_MAX {
            let message = format!("A share session has at most {PARTITIONS_MAX} partitions.");
            return Err(Failure { code: ErrorCode::InvalidRequest, message });
        }

        let permit = reserve(table, SLOT_BYTES)?;
        while self.slots.contains_key(&self.next_slot) {
            self.next_slot = self.next_slot.wrapping_add(1);
        }

        let slot = Slot { id, link: None, locked_until: None, reported: None, _permit: permit };
        self.slots.insert(self.next_slot, slot);
        self.by_id.insert(id, self.next_slot);
        self.pending.insert(self.next_slot);
        Ok(())
    }

    pub fn forget(&mut self, id: PartitionId) {
        if let Some(slot) = self.by_id.get(&id) {
            self.pending.remove(slot);
            self.forgotten.insert(*slot);
        }
    }

    /// Removes the forgotten partitions whose locks have expired.
    pub fn remove_forgotten(&mut self, now: Instant) {
        let slots = &mut self.slots;
        let by_id = &mut self.by_id;
        self.forgotten.retain(|slot| {
            let is_locked = slots[slot].locked_until.is_some_and(|until| now < until);
            if !is_locked {
                by_id.remove(&slots[slot].id);
                slots.remove(slot);
            }
            is_locked
        });
    }

    pub(super) fn fetches_nothing(&self) -> bool {
        self.slots.len() == self.forgotten.len()
    }

    /// Marks all slots as pending in two cases. After a settings change, an unchanged partition may have records. And a long poll
    /// that was dropped with its connection has not recorded which partitions still need polling.
    pub(super) fn begin_poll(&mut self, settings: GroupSettings) {
        if self.settings.take() != Some(settings) {
            self.add_pending(self.slots.keys().copied().collect::<Vec<_>>());
        }
    }

    pub(super) fn end_poll(&mut self, settings: GroupSettings, to_ask: impl IntoIterator<Item = u32>) {
        self.settings = Some(settings);
        self.add_pending(to_ask);
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// The next request asks this slot first, if it is pending.
    pub(super) fn begin_with(&mut self, slot: u32) {
        self.cursor = slot;
    }

    pub(super) fn ready(&self) -> Arc<ReadySet> {
        self.ready.clone()
    }

    pub(super) fn add_pending(&mut self, slots: impl IntoIterator<Item = u32>) {
        let is_fetched = |slot: &u32| self.slots.contains_key(slot) && !self.forgotten.contains(slot);
        self.pending.extend(slots.into_iter().filter(is_fetched));
    }

    /// Removes and returns the next pending slot in round-robin order.
    pub(super) fn next_pending(&mut self) -> Option<(Waker, &mut Slot)> {
        let slot = *self.pending.range(self.cursor..).next().or(self.pending.first())?;
        self.pending.remove(&slot);
        self.cursor = slot.wrapping_add(1);
        Some((Waker { ready: self.ready.clone(), slot }, self.slots.get_mut(&slot)?))
    }

    /// Keeps the session and this partition while renewed locks last, even if the member has forgotten the partition.
    pub(super) fn keep_until(&mut self, id: PartitionId, until: Instant) {
        if let Some(slot) = self.by_id.get(&id).and_then(|slot| self.slots.get_mut(slot)) {
            slot.locked_until = slot.locked_until.map(|before| before.max(until));
        }
    }

    pub(super) fn link(&self, id: PartitionId) -> Option<&Link> {
        self.slots.get(self.by_id.get(&id)?)?.link.as_ref().filter(|link| !link.is_closed())
    }
}

fn reserve(table: &ShareSessions, bytes: usize) -> Result<Permit, Failure> {
    table.reserve(bytes).ok_or_else(|| Failure {
        code: ErrorCode::ShareSessionLimitReached,
        message: "The share sessions of this broker have used up their memory: raise queued.max.request.bytes, or add \
                  brokers."
            .to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use norn_env::budget::Budget;
    use norn_protocol::types::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn sessions_share_one_limit_on_their_memory() {
        let memory = Budget::new("memory", 2 * (SESSION_BYTES + SLOT_BYTES) as u64);
        let table = ShareSessions::new(Budget::new("sessions", 2), memory);
        let id = SessionId { group: "".into(), member: "".into() };
        let add = |session: &mut Session, index: i32| {
            let id = PartitionId::new(TopicId::NONE, PartitionIndex(index));
            session.add(id, &table).err().map(|failure| failure.code)
        };
        let mut first = Session::new(&id, &table).unwrap();
        let mut second = Session::new(&id, &table).unwrap();
        assert_eq!([add(&mut first, 0), add(&mut first, 0), add(&mut second, 0)], [None; 3]);
        assert_eq!(add(&mut second, 1), Some(ErrorCode::ShareSessionLimitReached));
        drop(first);
        assert_eq!(add(&mut second, 1), None);
    }

    #[test]
    fn a_repeated_or_skipped_epoch_is_rejected_and_leaves_the_session_usable() {
        let table =
            ShareSessions::new(Budget::new("sessions", 1), Budget::new("memory", SESSION_BYTES as u64));
        let mut session = Session::new(&SessionId { group: "".into(), member: "".into() }, &table).unwrap();
        let outcomes = [1, 1, 3, 2, FINAL_EPOCH]
            .map(|epoch| session.advance_epoch(epoch).map_err(|failure| failure.code));
        let invalid = Err(ErrorCode::InvalidShareSessionEpoch);
        assert_eq!(outcomes, [Ok(()), invalid, invalid, Ok(()), Ok(())]);
    }
}
