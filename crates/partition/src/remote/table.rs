//! Tracks the loaded and loading entries of the cache, and their eviction order. This module has no clock and does no I/O.
//!
//! Entries are found by offset, and none depends on another. A reader therefore makes progress even if the cache holds only one
//! of them at a time.
//!
//! Between two requests, a slow reader looks like one that has disconnected. A chunk is therefore protected from eviction only
//! briefly at first, and for longer once it has to be loaded again. Readers that disconnect then barely delay the others, and
//! slow readers make progress at the cost of a second load. These longer protections (*reservations*) take at most half of the
//! cache, so the other half serves fast readers.

mod invariants;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Included},
};

use norn_core::tier::ObjectId;
use norn_env::clock::{Duration, Instant};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, Offset, TopicId},
};

use super::{
    unread::Unread,
    waiters::{OFFERED_FOR, Waiter, Waiters},
};

/// How long an entry is protected from eviction for the next request of a slow reader.
const PROTECTED_FOR: Duration = Duration::from_secs(10);
/// An entry is dropped after it has been unused for this long.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The backoff after a failed load grows by this step with each failure, up to the maximum.
const RETRY_STEP: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Once this many reads have returned the same invalid bytes, the stored object counts as corrupt, rather than the transfer.
const CORRUPT_AFTER: u32 = 3;
/// An entry fails after this many consecutive redirects, because two unusable objects may be listed as each other's
/// replacement.
const REDIRECTS_MAX: u32 = 3;

/// A partition in one leader epoch. Within an epoch, the record at an offset never changes, so an older manifest can be used
/// until an object turns out to be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub topic_id: TopicId,
    pub partition: i32,
    pub epoch: LeaderEpoch,
    /// The generation of the partition's tier, which resets when it is switched off or recovered.
    pub generation: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Manifest,
    Footer,
    /// A chunk, or a small object.
    Chunk,
}

/// An entry for the offsets `first..next`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub source: Source,
    pub kind: Kind,
    pub next: Offset,
    pub first: Offset,
}

/// The eviction priority of an entry; see [`Table::evict`]. Within a rank, the least recently used entry is evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rank {
    /// A reader has read past the entry's end.
    Spent,
    /// The entry is partly read, or was read ahead.
    Useful,
    /// The reader that requested the entry has not received it yet, and may have disconnected.
    Offered,
    /// Like `Offered`, but for a manifest or a footer. These stay longer, because they are small and loading a chunk needs
    /// both.
    Awaited,
    /// Like `Offered`, but the chunk was evicted unread before, and has a reservation.
    Reserved,
}

/// The consecutive failed loads of an entry.
#[derive(Clone, Copy, Debug, Default)]
struct Failures {
    count: u32,
    /// The checksum of the latest invalid bytes, and how many reads returned them.
    invalid: Option<(u32, u32)>,
    /// The number of loads since the last failure that were redirected to a replacement object.
    redirects: u32,
}

/// The protection of a chunk that is loaded again, since it was evicted unread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reload {
    /// For a fast reader, the load may start without a reservation.
    Unreserved,
    /// The last load ran without a reservation, and the chunk was evicted unread again.
    NeedsReservation,
    Reserved,
}

enum State<V> {
    Loading {
        waiters: Waiters,
        reload: Option<Reload>,
    },
    Loaded(V),
    Failed {
        error: ErrorCode,
        manifest: ObjectId,
        retry_at: Instant,
    },
    /// Another object has the offsets. The entry only keeps its count of failures.
    Redirected,
}

struct Entry<V> {
    state: State<V>,
    bytes: u64,
    failures: Failures,
    /// The entry's rank, with the time of its last use. `None` while it is loading.
    rank: Option<(Rank, Instant)>,
}

impl<V> Entry<V> {
    fn reload(&self) -> Option<Reload> {
        match self.state {
            State::Loading { reload, .. } => reload,
            _ => None,
        }
    }

    fn reserved_bytes(&self) -> u64 {
        if self.reload() == Some(Reload::Reserved) || matches!(self.rank, Some((Rank::Reserved, _))) {
            self.bytes
        } else {
            0
        }
    }

    fn needed_bytes(&self) -> u64 {
        match self.rank {
            Some((Rank::Spent, _)) => 0,
            _ => self.bytes,
        }
    }
}

#[derive(Debug, PartialEq)]
pub(super) enum Lookup<V> {
    Loaded(V),
    Loading(Key),
    /// The load failed with this error while this manifest was the committed one.
    Failed(ErrorCode, ObjectId),
    Missing,
}

/// What happened to an entry before its load ended.
#[derive(Default)]
pub(super) struct History {
    pub has_failed: bool,
    pub was_evicted_unread: bool,
}

/// The loaded and loading entries of the cache, and their order of eviction.
pub(super) struct Table<V> {
    entries: BTreeMap<Key, Entry<V>>,
    by_rank: [BTreeSet<(Instant, Key)>; 5],
    unread: Unread<Key>,
    /// The chunks that were loaded again without a reservation, and have not been read since.
    unreserved: Unread<Key>,
    needed_bytes: u64,
    reserved_bytes: u64,
    reserved_bytes_max: u64,
}

impl<V: Clone> Table<V> {
    pub fn new(cache_bytes: u64) -> Self {
        Table {
            entries: BTreeMap::new(),
            by_rank: Default::default(),
            unread: Unread::new(),
            unreserved: Unread::new(),
            needed_bytes: 0,
            reserved_bytes: 0,
            reserved_bytes_max: cache_bytes / 2,
        }
    }

    /// Returns the bytes of the entries that are loading, or that no reader has read to the end yet.
    pub fn needed_bytes(&self) -> u64 {
        self.needed_bytes
    }

    /// The entries of a kind that end above `offset`.
    fn above(&self, source: Source, kind: Kind, offset: Offset) -> impl Iterator<Item = Key> {
        let ending_at = |next| Key { source, kind, next, first: Offset(i64::MAX) };
        self.entries
            .range((Excluded(ending_at(offset)), Included(ending_at(Offset(i64::MAX)))))
            .map(|(key, _)| *key)
    }

    /// Returns the key of the entry that contains `offset`, whether it is loading, loaded or failed.
    pub fn key_at(&self, source: Source, kind: Kind, offset: Offset) -> Option<Key> {
        let key = self.above(source, kind, offset).next().filter(|key| key.first <= offset)?;
        let is_redirected = matches!(self.entries[&key].state, State::Redirected);
        (!is_redirected).then_some(key)
    }

    /// Returns the loaded entry that contains `offset`, without ending its protection.
    pub fn peek(&self, source: Source, kind: Kind, offset: Offset) -> Option<&V> {
        self.value(self.key_at(source, kind, offset)?)
    }

    fn value(&self, key: Key) -> Option<&V> {
        match &self.entries.get(&key)?.state {
            State::Loaded(value) => Some(value),
            _ => None,
        }
    }

    pub fn is_loading(&self, key: Key) -> bool {
        self.entries.get(&key).is_some_and(|entry| entry.rank.is_none())
    }

    /// Looks up an entry, which counts as a use.
    pub fn get(&mut self, source: Source, kind: Kind, offset: Offset, now: Instant) -> Lookup<V> {
        let Some(key) = self.key_at(source, kind, offset) else { return Lookup::Missing };
        let value = match &self.entries[&key].state {
            State::Loaded(value) => value.clone(),
            State::Loading { .. } => return Lookup::Loading(key),
            State::Failed { error, manifest, retry_at } if now < *retry_at => {
                return Lookup::Failed(*error, *manifest);
            }
            State::Failed { .. } | State::Redirected => return Lookup::Missing,
        };
        self.unreserved.take(key, now);
        self.set_rank(key, Rank::Useful, now);
        Lookup::Loaded(value)
    }

    /// Wakes `waiter` when the load of this entry ends.
    pub fn watch(&mut self, key: Key, waiter: Waiter, now: Instant) {
        let state = self.entries.get_mut(&key).map(|entry| &mut entry.state);
        let Some(State::Loading { waiters, reload }) = state else { return };
        waiters.add(waiter, now);
        // The load may be queued for longer than its eviction is remembered.
        if self.unread.take(key, now) && reload.is_none() {
            let was_in_vain = self.unreserved.take(key, now);
            *reload = Some(if was_in_vain { Reload::NeedsReservation } else { Reload::Unreserved });
        }
    }

    /// Whether this chunk is loading again, since it was evicted unread.
    pub fn is_reload(&self, key: Key) -> bool {
        self.entries.get(&key).is_some_and(|entry| entry.reload().is_some())
    }

    /// Returns whether this chunk's load should start without waiting for a reservation.
    pub fn is_urgent(&self, key: Key, now: Instant) -> bool {
        match self.entries.get(&key).map(|entry| &entry.state) {
            Some(State::Loading { waiters, reload: Some(Reload::Unreserved) }) => {
                waiters.has_fast_reader(now)
            }
            _ => false,
        }
    }

    /// Reserves memory for a reloaded chunk, so that it stays until its reader returns. Returns false if the load has to wait
    /// for the reservation.
    pub fn reserve(&mut self, key: Key, now: Instant) -> bool {
        while let Some(&(wanted_at, oldest)) = self.by_rank[Rank::Reserved as usize].first() {
            if now < wanted_at + PROTECTED_FOR {
                break;
            }
            self.set_rank(oldest, Rank::Useful, wanted_at);
        }

        let Some(entry) = self.entries.get_mut(&key) else { return true };
        let State::Loading { reload: Some(reload), .. } = &mut entry.state else { return true };
        // A single chunk may exceed the limit, or it would never be read.
        let fits = self.reserved_bytes == 0 || self.reserved_bytes + entry.bytes <= self.reserved_bytes_max;
        if fits && *reload != Reload::Reserved {
            *reload = Reload::Reserved;
            self.reserved_bytes += entry.bytes;
        }
        *reload == Reload::Reserved
    }

    /// Adds a loading entry, and removes the entries that would hide it from a reader at `offset`.
    pub fn begin(&mut self, key: Key, offset: Offset, bytes: u64) {
        self.drop_predecessors(key.source);
        let hiding = self.above(key.source, key.kind, offset).take_while(|other| other.next <= key.next);
        let replaced =
            hiding.into_iter().collect::<Vec<_>>().into_iter().filter_map(|other| self.remove(other));
        let failures = replaced
            .map(|entry| entry.failures)
            .max_by_key(|failures| (failures.count, failures.redirects))
            .unwrap_or_default();
        let state = State::Loading { waiters: Waiters::default(), reload: None };
        self.insert(key, Entry { state, bytes, failures, rank: None });
        if cfg!(debug_assertions) {
            invariants::check_begun(self, key, offset);
        }
    }

    /// Drops the entries of the partition's earlier epochs and generations, which no new request looks for.
    fn drop_predecessors(&mut self, source: Source) {
        let lowest =
            |source| Key { source, kind: Kind::Manifest, next: Offset(i64::MIN), first: Offset::ZERO };
        let earliest = Source { epoch: LeaderEpoch(i32::MIN), generation: 0, ..source };
        let earlier = self.entries.range(lowest(earliest)..lowest(source));
        // A search that began before the change still waits for its load.
        for key in earlier.filter(|(_, entry)| entry.rank.is_some()).map(|(key, _)| *key).collect::<Vec<_>>()
        {
            self.remove(key);
        }
    }

    /// Completes a load successfully.
    pub fn loaded(&mut self, key: Key, value: V, bytes: u64, now: Instant) -> History {
        let Some(before) = self.remove(key) else { return History::default() };
        let wanted_at = match &before.state {
            State::Loading { waiters, .. } => waiters.wanted_at(now),
            _ => None,
        };
        let was_evicted_unread = before.reload().is_some();
        let is_reserved = before.reload() == Some(Reload::Reserved);
        if was_evicted_unread && !is_reserved {
            self.unreserved.add(key, now);
        }
        let rank = Some(match wanted_at {
            Some(at) if key.kind != Kind::Chunk => (Rank::Awaited, at),
            Some(at) if is_reserved => (Rank::Reserved, at),
            Some(at) => (Rank::Offered, at),
            None => (Rank::Useful, now),
        });
        self.insert(key, Entry { state: State::Loaded(value), bytes, failures: Failures::default(), rank });
        History { has_failed: before.failures.count > 0, was_evicted_unread }
    }

    /// Adds a manifest that readers will need, and removes all entries that would hide it.
    pub fn replace(&mut self, key: Key, value: V, bytes: u64, now: Instant) {
        self.begin(key, key.first, bytes);
        self.loaded(key, value, bytes, now);
        self.set_rank(key, Rank::Awaited, now);
    }

    /// Ends a load whose object was replaced, so that its readers retry at once. Returns `None` if the load has to fail
    /// instead.
    pub fn redirect(&mut self, key: Key, now: Instant) -> Option<History> {
        let mut failures = self.entries.get(&key)?.failures;
        if !self.is_loading(key) || failures.redirects >= REDIRECTS_MAX {
            return None;
        }
        failures.redirects += 1;
        self.remove(key);
        self.insert(
            key,
            Entry { state: State::Redirected, bytes: 0, failures, rank: Some((Rank::Useful, now)) },
        );
        Some(History { has_failed: failures.count > 0, was_evicted_unread: false })
    }

    /// Records a failed load, which may have returned invalid bytes with this checksum. Returns the number of consecutive
    /// failures.
    pub fn failed(&mut self, key: Key, checksum: Option<u32>, manifest: ObjectId, now: Instant) -> u32 {
        if !self.is_loading(key) {
            return 0;
        }
        let before = self.remove(key).expect("the entry is loading");
        if before.reload().is_some() {
            self.unread.add(key, now);
        }

        let mut failures = Failures { redirects: 0, ..before.failures };
        failures.count = failures.count.saturating_add(1);
        let repeats =
            failures.invalid.filter(|(before, _)| Some(*before) == checksum).map_or(0, |(_, times)| times);
        failures.invalid = checksum.map(|checksum| (checksum, repeats.saturating_add(1)));
        let error = match failures.invalid {
            Some((_, CORRUPT_AFTER..)) => ErrorCode::CorruptMessage,
            _ => ErrorCode::KafkaStorageError,
        };
        let state = State::Failed {
            error,
            manifest,
            retry_at: now + (RETRY_STEP * failures.count).min(RETRY_PAUSE_MAX),
        };
        self.insert(key, Entry { state, bytes: 0, failures, rank: Some((Rank::Useful, now)) });
        failures.count
    }

    /// Records that a reader has read past the end of this entry.
    pub fn spend(&mut self, key: Key, now: Instant) {
        self.set_rank(key, Rank::Spent, now);
    }

    /// Drops those loaded entries of a kind for which `is_stale` holds.
    pub fn drop_loaded(&mut self, source: Source, kind: Kind, is_stale: impl Fn(&V) -> bool) {
        let all = self.above(source, kind, Offset::ZERO);
        let stale: Vec<_> = all.filter(|key| self.value(*key).is_some_and(&is_stale)).collect();
        for key in stale {
            self.remove(key);
        }
    }

    /// Drops the entry that is needed least. Returns false if all are loading or protected.
    pub fn evict(&mut self, now: Instant) -> bool {
        let [spent, useful, offered, awaited, reserved] =
            self.by_rank.each_ref().map(|entries| entries.first().copied());
        let protected = awaited.into_iter().chain(reserved).min();
        let abandoned = protected.filter(|(loaded, _)| *loaded + PROTECTED_FOR <= now);
        let unclaimed = offered.filter(|(loaded, _)| *loaded + OFFERED_FOR <= now);
        let victim = spent.or(abandoned).or(useful.into_iter().chain(unclaimed).min());
        let Some((_, key)) = victim else { return false };
        if cfg!(debug_assertions) {
            invariants::check_victim(self, key, now);
        }
        if victim == unclaimed {
            norn_env::sometimes!("a chunk is evicted before its reader comes");
            self.unread.add(key, now);
        }
        self.remove(key).is_some()
    }

    /// Evicts the oldest entry that a reader has read to the end. Returns false if there is none.
    pub fn evict_spent(&mut self) -> bool {
        let oldest = self.by_rank[Rank::Spent as usize].first().copied();
        oldest.and_then(|(_, key)| self.remove(key)).is_some()
    }

    /// Drops idle entries. Returns the time at which the next entry becomes idle.
    pub fn expire(&mut self, now: Instant) -> Option<Instant> {
        loop {
            let (used, key) = *self.by_rank.iter().filter_map(BTreeSet::first).min()?;
            if now < used + IDLE_MAX {
                return Some(used + IDLE_MAX);
            }
            self.remove(key);
        }
    }

    fn set_rank(&mut self, key: Key, rank: Rank, now: Instant) {
        let is_ranked = self.entries.get(&key).is_some_and(|entry| entry.rank.is_some());
        if let Some(entry) = is_ranked.then(|| self.remove(key)).flatten() {
            self.insert(key, Entry { rank: Some((rank, now)), ..entry });
        }
    }

    fn insert(&mut self, key: Key, entry: Entry<V>) {
        self.needed_bytes += entry.needed_bytes();
        self.reserved_bytes += entry.reserved_bytes();
        if let Some((rank, used)) = entry.rank {
            self.by_rank[rank as usize].insert((used, key));
        }
        assert!(self.entries.insert(key, entry).is_none(), "an entry must be removed before it is replaced");
    }

    /// Removes an entry, and wakes its waiters.
    fn remove(&mut self, key: Key) -> Option<Entry<V>> {
        let entry = self.entries.remove(&key)?;
        self.needed_bytes -= entry.needed_bytes();
        self.reserved_bytes -= entry.reserved_bytes();
        if let Some((rank, used)) = entry.rank {
            self.by_rank[rank as usize].remove(&(used, key));
        }
        if let State::Loading { waiters, .. } = &entry.state {
            waiters.wake();
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests;
