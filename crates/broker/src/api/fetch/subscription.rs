//! The partitions that a fetcher reads, and which of them have changed since its last response.
//!
//! A partition that changes adds its slot to the [`ReadySet`] once. The cost of a response is therefore proportional to the
//! number of changed partitions, not of subscribed ones.
//!
//! For clients that name topics by id, a subscription also remembers the topic's name, as Kafka's `FetchSession` does. After
//! a deletion, the error then tells the client that the topic is deleted, or that its name belongs to a new topic.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_partition::partition::{Partition, PartitionTable, ReadySet};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, Offset, TopicId},
};

use crate::api::common::authorization::access::Rules;

/// Debug builds check up to this number of slots for each response.
const CHECKED_SLOTS_MAX: usize = 32;

/// The memory of one subscription in all maps of its session, without the name of its topic.
const SUBSCRIPTION_BYTES: usize = 512;

/// A partition as the client names it: by topic name up to version 12, by topic id from 13 on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartitionKey {
    pub name: Option<Arc<str>>,
    pub id: TopicId,
    pub index: i32,
}

impl PartitionKey {
    /// The memory of a subscription with this key.
    fn bytes(&self) -> usize {
        SUBSCRIPTION_BYTES + self.name.as_ref().map_or(0, |name| name.len())
    }
}

/// The client's fetch parameters for one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartitionRequest {
    pub offset: Offset,
    pub max_bytes: u64,
    /// The leader epoch that the client knows, or -1 (KIP-320).
    pub leader_epoch: LeaderEpoch,
    /// Whether a follower may answer.
    pub reads_followers: bool,
    /// Whether the client reads only the records of committed transactions.
    pub reads_committed: bool,
    /// Whether the client gets batches, and not messages of an old format, whose conversion skips empty batches by itself.
    pub reads_batches: bool,
    /// Whether the client is known to hide the markers of transactions from its application.
    pub hides_markers: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Subscription {
    pub key: PartitionKey,
    pub request: PartitionRequest,
    pub partition: Result<Arc<Partition>, ErrorCode>,
    /// The state in the last response. An incremental response contains only partitions whose state differs from it.
    pub reported: Option<ReportedState>,
    /// The topic's name, if the client names topics by id and the topic has existed.
    name: Option<Arc<str>>,
    /// Whether the client may read the topic, cached for the ACL rules that the subscriptions currently use.
    pub is_granted: bool,
}

impl Subscription {
    /// The name of the topic, if the client or the partition table has stated it.
    pub fn topic_name(&self) -> Option<&Arc<str>> {
        self.partition
            .as_ref()
            .ok()
            .map(|partition| partition.topic())
            .or(self.key.name.as_ref())
            .or(self.name.as_ref())
    }

    /// Whether the client has received this error since it last changed its request.
    pub fn has_reported(&self, error: ErrorCode) -> bool {
        self.reported.is_some_and(|reported| reported.error == Some(error))
    }
}

/// The state of a partition in a response, without records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReportedState {
    pub error: Option<ErrorCode>,
    pub high_watermark: Offset,
    pub last_stable: Offset,
    pub log_start: Offset,
}

/// The subscriptions of one fetcher. Each has a slot, by which the ready set refers to it.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    pub(super) table: Arc<PartitionTable>,
    by_key: BTreeMap<PartitionKey, u32>,
    slots: BTreeMap<u32, Subscription>,
    /// Slots whose partitions are not in the table.
    unresolved: BTreeSet<u32>,
    next_slot: u32,
    /// The memory of all subscriptions.
    bytes: usize,
    ready: Arc<ReadySet>,
    /// Slots to read next: their partition or request changed, or they may have more data.
    pub(super) pending: BTreeSet<u32>,
    /// The slots with records in the latest response, and their available bytes. While that response waits, they become pending
    /// again only if they change.
    pub(super) collected: BTreeMap<u32, u64>,
    /// The sum of the bytes in `collected`.
    available_bytes: u64,
    /// The slot with which the next response starts, so that a busy partition does not starve those after it.
    pub(super) cursor: u32,
    pub(super) rules: Option<Rules>,
}

impl Subscriptions {
    pub fn new(table: Arc<PartitionTable>) -> Self {
        Subscriptions {
            table,
            by_key: BTreeMap::new(),
            slots: BTreeMap::new(),
            unresolved: BTreeSet::new(),
            next_slot: 0,
            bytes: 0,
            ready: Arc::default(),
            pending: BTreeSet::new(),
            collected: BTreeMap::new(),
            available_bytes: 0,
            cursor: 0,
            rules: None,
        }
    }

    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn slots(&self) -> &BTreeMap<u32, Subscription> {
        &self.slots
    }

    pub fn ready(&self) -> Arc<ReadySet> {
        self.ready.clone()
    }

    /// Sets the isolation level of all partitions. Each request of a session specifies the level again.
    pub fn set_isolation(&mut self, reads_committed: bool) {
        if self.slots.values().next().is_some_and(|first| first.request.reads_committed != reads_committed) {
            for subscription in self.slots.values_mut() {
                subscription.request.reads_committed = reads_committed;
            }
            self.pending.extend(self.slots.keys());
        }
    }

    /// Adopts the current ACL rules. If they have changed, every partition is authorized again, even one without new records.
    pub fn follow(&mut self, rules: Option<Rules>) {
        if self.rules != rules {
            self.rules = rules;
            self.check_all();
        }
    }

    /// Makes the next request authorize and read every partition.
    pub fn check_all(&mut self) {
        for subscription in self.slots.values_mut() {
            subscription.is_granted = false;
        }
        self.pending.extend(self.slots.keys());
    }

    /// Caches a granted permission, unless the ACL rules changed during its check. Otherwise a permission granted in audit mode,
    /// for example, would survive a return to the former rules.
    pub fn set_granted(&mut self, slot: u32, rules: Option<Rules>) {
        if self.rules != rules {
            self.follow(rules);
        } else if let Some(subscription) = self.slots.get_mut(&slot) {
            subscription.is_granted = true;
        }
    }

    /// Subscribes to a partition, or changes its request.
    pub fn set(&mut self, key: PartitionKey, request: PartitionRequest) {
        if let Some(slot) = self.by_key.get(&key) {
            if let Some(subscription) = self.slots.get_mut(slot) {
                let before = std::mem::replace(&mut subscription.request, request);
                if (before.offset, before.leader_epoch) != (request.offset, request.leader_epoch) {
                    // The reported error belongs to the previous request.
                    subscription.reported =
                        subscription.reported.map(|reported| ReportedState { error: None, ..reported });
                }
                self.pending.insert(*slot);
            }
            return;
        }

        let slot = self.next_slot;
        self.next_slot += 1;
        self.bytes += key.bytes();
        self.by_key.insert(key.clone(), slot);
        let partition = Err(ErrorCode::UnknownTopicOrPartition);
        self.slots.insert(
            slot,
            Subscription { key, request, partition, reported: None, name: None, is_granted: false },
        );
        self.resolve(slot);
        self.pending.insert(slot);
    }

    pub fn remove(&mut self, key: &PartitionKey) {
        norn_env::sometimes!("fetch session forgets a partition");
        if let Some(slot) = self.by_key.remove(key) {
            self.bytes -= key.bytes();
            self.pending.remove(&slot);
            self.unresolved.remove(&slot);
            if let Some(Subscription { partition: Ok(partition), .. }) = self.slots.remove(&slot) {
                partition.unwatch(&self.ready, slot);
            }
        }
    }

    /// Replaces the partition table. Returns the slots to [`resolve`](Self::resolve): those of partitions that were opened
    /// or closed since the previous table, and all unresolved ones.
    pub fn update_table(&mut self, table: Arc<PartitionTable>) -> Vec<u32> {
        if Arc::ptr_eq(&table, &self.table) {
            return vec![];
        }
        let mut slots = self.unresolved.clone();
        for partition in table.changed_since(&self.table) {
            slots.extend(keys_of(partition).iter().filter_map(|key| self.by_key.get(key)));
        }
        self.table = table;
        slots.into_iter().collect()
    }

    /// As [`update_table`](Self::update_table), while a request waits. Returns only the unresolved slots: a closed partition
    /// publishes that it is unavailable, and [`current`](Self::current) resolves it again.
    pub fn update_table_while_waiting(&mut self, table: Arc<PartitionTable>) -> Vec<u32> {
        self.table = table;
        self.unresolved.iter().copied().collect()
    }

    pub fn has_unresolved(&self) -> bool {
        !self.unresolved.is_empty()
    }

    /// Looks up the partition of `slot` in the table. If it differs from the previous one, the slot becomes pending.
    pub fn resolve(&mut self, slot: u32) {
        let Some(subscription) = self.slots.get_mut(&slot) else { return };
        let PartitionKey { name, id, index } = &subscription.key;
        let now = match (self.table.resolve(name.as_deref(), *id, *index), &subscription.name) {
            (Err(ErrorCode::UnknownTopicId), Some(name)) => Err(self.table.deleted_topic_error(name, *index)),
            (now, _) => now,
        };
        if name.is_none() && subscription.name.is_none() {
            subscription.name = self.table.name_of(*id);
        }

        let same = match (&now, &subscription.partition) {
            (Ok(now), Ok(before)) => Arc::ptr_eq(now, before),
            (Err(now), Err(before)) => now == before,
            _ => false,
        };
        if let Ok(partition) = &now {
            self.unresolved.remove(&slot);
            if !same {
                partition.watch(&self.ready, slot);
            }
        } else {
            self.unresolved.insert(slot);
        }
        if !same {
            subscription.partition = now;
            self.pending.insert(slot);
        }
    }

    /// Removes and returns the pending slots, starting after the end of the last response.
    pub fn take_pending(&mut self) -> Vec<u32> {
        self.pending.extend(self.ready.take());
        let pending = std::mem::take(&mut self.pending);
        let (before, after): (Vec<u32>, Vec<u32>) = pending
            .into_iter()
            .filter(|slot| self.slots.contains_key(slot))
            .partition(|slot| *slot < self.cursor);
        after.into_iter().chain(before).collect()
    }

    pub fn add_pending(&mut self, slot: u32) {
        self.pending.insert(slot);
    }

    /// Makes the slots with records in the previous response pending, whether it was sent or not.
    pub fn begin_response(&mut self) {
        self.check_invariants();
        self.pending.extend(std::mem::take(&mut self.collected).into_keys());
        self.available_bytes = 0;
    }

    fn check_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        assert_eq!(self.by_key.len(), self.slots.len(), "each subscribed partition has one slot");
        let available: u64 = self.collected.values().sum();
        assert_eq!(self.available_bytes, available, "the available bytes must equal the sum over all slots");
        if self.slots.len() <= CHECKED_SLOTS_MAX {
            let missing = self.slots.iter().filter(|(_, subscription)| subscription.partition.is_err());
            assert!(
                missing.map(|(slot, _)| slot).eq(&self.unresolved),
                "exactly the slots without a partition are looked up again"
            );
        }
    }

    /// Notes the available bytes of a slot that was read, or `None` if the response has no records of it.
    pub fn set_collected(&mut self, slot: u32, available: Option<u64>) {
        let before = match available {
            Some(bytes) => self.collected.insert(slot, bytes),
            None => self.collected.remove(&slot),
        };
        self.available_bytes = self.available_bytes - before.unwrap_or(0) + available.unwrap_or(0);
    }

    /// Returns the total readable bytes of the slots with records in the response.
    pub fn available_bytes(&self) -> u64 {
        self.available_bytes
    }

    /// Lets the next response start after the last slot with records in this one, counted from the cursor.
    pub fn start_after_collected(&mut self) {
        let last = self.collected.range(..self.cursor).next_back().or(self.collected.last_key_value());
        if let Some((&slot, _)) = last {
            self.start_after(slot);
        }
    }

    /// Lets the next response start after `slot`.
    pub fn start_after(&mut self, slot: u32) {
        self.cursor = slot + 1;
    }

    /// The subscription of `slot`. If its partition is unavailable, it is resolved again first, as the table may already
    /// contain another one.
    pub fn current(&mut self, slot: u32) -> Option<Subscription> {
        let partition = self.slots.get(&slot)?.partition.as_ref();
        if partition.is_ok_and(|partition| partition.view().unavailable.is_some()) {
            self.resolve(slot);
            self.pending.remove(&slot);
        }
        self.slots.get(&slot).cloned()
    }

    /// Adds the records in a response to the traffic of their partition.
    pub fn count_fetched(&self, slot: u32, bytes: u64) {
        if bytes == 0 {
            return;
        }
        if let Some(Subscription { partition: Ok(partition), .. }) = self.slots.get(&slot) {
            partition.traffic().fetched(bytes);
        }
    }

    /// Adds an error in a response to the traffic of its partition.
    pub fn count_failure(&self, slot: u32) {
        if let Some(Subscription { partition: Ok(partition), .. }) = self.slots.get(&slot) {
            partition.traffic().fetch_failed();
        }
    }

    /// Remembers the state in a response. The next request reads a partition with an error again.
    pub fn set_reported(&mut self, slot: u32, reported: ReportedState) {
        if let Some(subscription) = self.slots.get_mut(&slot) {
            subscription.reported = Some(reported);
            if reported.error.is_some() {
                self.pending.insert(slot);
            }
        }
    }
}

/// The keys by which clients may subscribe to a partition.
fn keys_of(partition: &Partition) -> [PartitionKey; 2] {
    let id = partition.topic_id();
    let index = partition.index();
    [
        PartitionKey { name: Some(partition.topic().clone()), id: TopicId::NONE, index },
        PartitionKey { name: None, id, index },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_with_records_is_read_again_only_after_a_change_or_for_the_next_response() {
        let mut subscriptions = Subscriptions::new(Arc::default());
        let request = PartitionRequest {
            offset: Offset::ZERO,
            max_bytes: 100,
            leader_epoch: LeaderEpoch::NONE,
            reads_followers: false,
            reads_committed: false,
            reads_batches: true,
            hides_markers: true,
        };
        for index in 0..4 {
            subscriptions.set(PartitionKey { name: Some("t".into()), id: TopicId::NONE, index }, request);
        }
        for slot in subscriptions.take_pending() {
            subscriptions.set_collected(slot, (slot < 3).then_some(10));
        }
        subscriptions.start_after(2);

        subscriptions.ready().add(0);
        assert_eq!(subscriptions.take_pending(), [0]);
        subscriptions.set_collected(0, Some(25));
        assert_eq!(subscriptions.available_bytes(), 45);

        // This slot loses its space in the response, so the next response begins with it.
        subscriptions.set_collected(2, None);
        subscriptions.add_pending(2);
        subscriptions.start_after_collected();
        assert_eq!(subscriptions.available_bytes(), 35);
        subscriptions.begin_response();
        assert_eq!(subscriptions.take_pending(), [2, 0, 1]);
        assert_eq!(subscriptions.available_bytes(), 0);
    }
}
