//! What the cache has, what is on its way, and what is evicted first. It has no clock and does no I/O.
//!
//! Entries are found by offset, and none depends on another. So a reader advances even if the cache holds only one of them at a time.
//!
//! Between two requests, a slow reader looks like one that has left. So a chunk is protected only briefly at first, and for long once it
//! has to be loaded again. Readers that leave then hardly delay the others, and slow ones advance at the cost of a second load.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Included},
    sync::{Arc, Weak},
};

use norn_env::clock::{Duration, Instant};
use norn_protocol::{
    types::{LeaderEpoch, Offset, TopicId},
    ErrorCode,
};

use super::unread::Unread;
use crate::partition::ReadySet;

/// How long a new chunk stays for the request that its load has woken.
const OFFERED_FOR: Duration = Duration::from_millis(100);
/// How long an entry stays for the next request of a slow reader. Other loads queue meanwhile if the cache is full.
const PROTECTED_FOR: Duration = Duration::from_secs(10);
/// An entry that nobody uses for so long is dropped.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The pause after a failed load grows by this with each failure, up to the maximum.
const RETRY_STEP: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// After this number of reads with the same invalid bytes, the object is corrupt, and not its transfer.
const CORRUPT_AFTER: u32 = 3;

/// A partition in one leader epoch. Within that, an offset never gets another record, so an older manifest is as good as the latest.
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

/// See [`Table::evict`]. Within a rank, the least recently used entry is evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rank {
    /// A reader has passed its end.
    Spent,
    /// The entry is partly read, or was read ahead.
    Useful,
    /// The reader that has asked for it has not got it yet, and may have left.
    Offered,
    /// As `Offered`, but the entry was evicted unread before. Manifests and footers begin here: they are small, and a chunk's
    /// load needs both.
    Awaited,
}

/// The failed loads of an entry, in a row.
#[derive(Clone, Copy, Debug, Default)]
struct Failures {
    count: u32,
    /// The checksum of the latest invalid bytes, and how often they came.
    invalid: Option<(u32, u32)>,
}

enum State<V> {
    Loading { waiters: Vec<(Weak<ReadySet>, u32)>, asked_at: Option<Instant>, was_evicted_unread: bool },
    Loaded(V),
    Failed { error: ErrorCode, retry_at: Instant },
}

struct Entry<V> {
    state: State<V>,
    bytes: u64,
    failures: Failures,
    /// The entry's rank, with the time of its last use. `None` while it is loading.
    rank: Option<(Rank, Instant)>,
}

impl<V> Entry<V> {
    fn is_reload(&self) -> bool {
        matches!(self.state, State::Loading { was_evicted_unread: true, .. })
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
    Failed(ErrorCode),
    Missing,
}

/// What has preceded a successful load.
#[derive(Default)]
pub(super) struct History {
    pub has_failed: bool,
    pub was_evicted_unread: bool,
}

/// The loaded and loading entries of the cache, and their order of eviction.
pub(super) struct Table<V> {
    entries: BTreeMap<Key, Entry<V>>,
    by_rank: [BTreeSet<(Instant, Key)>; 4],
    unread: Unread<Key>,
    needed_bytes: u64,
}

impl<V: Clone> Table<V> {
    pub fn new() -> Self {
        Table {
            entries: BTreeMap::new(),
            by_rank: Default::default(),
            unread: Unread::new(),
            needed_bytes: 0,
        }
    }

    /// The bytes of the entries that are loading, or that no reader has passed yet.
    pub fn needed_bytes(&self) -> u64 {
        self.needed_bytes
    }

    /// The entries of a kind that end above `offset`.
    fn above(&self, source: Source, kind: Kind, offset: Offset) -> impl Iterator<Item = Key> + '_ {
        let ending_at = |next| Key { source, kind, next, first: Offset(i64::MAX) };
        self.entries
            .range((Excluded(ending_at(offset)), Included(ending_at(Offset(i64::MAX)))))
            .map(|(key, _)| *key)
    }

    /// The entry with `offset`, in any state.
    pub fn key_at(&self, source: Source, kind: Kind, offset: Offset) -> Option<Key> {
        self.above(source, kind, offset).next().filter(|key| key.first <= offset)
    }

    /// Looks up an entry, which counts as a use.
    pub fn get(&mut self, source: Source, kind: Kind, offset: Offset, now: Instant) -> Lookup<V> {
        let Some(key) = self.key_at(source, kind, offset) else { return Lookup::Missing };
        let value = match &self.entries[&key].state {
            State::Loaded(value) => value.clone(),
            State::Loading { .. } => return Lookup::Loading(key),
            State::Failed { error, retry_at } if now < *retry_at => return Lookup::Failed(*error),
            State::Failed { .. } => return Lookup::Missing,
        };
        self.set_rank(key, Rank::Useful, now);
        Lookup::Loaded(value)
    }

    /// Adds `slot` to `set` when the load of this entry ends.
    pub fn watch(&mut self, key: Key, set: &Arc<ReadySet>, slot: u32, now: Instant) {
        let state = self.entries.get_mut(&key).map(|entry| &mut entry.state);
        if let Some(State::Loading { waiters, asked_at, was_evicted_unread }) = state {
            // The load may be queued for longer than its eviction is remembered.
            *was_evicted_unread |= self.unread.take(key, now);
            *asked_at = Some(now);
            let set = Arc::downgrade(set);
            waiters.retain(|(other, its)| other.strong_count() > 0 && !(other.ptr_eq(&set) && *its == slot));
            waiters.push((set, slot));
        }
    }

    /// Adds an entry that is loading, in place of those that would hide it from a reader at `offset`.
    pub fn begin(&mut self, key: Key, offset: Offset, bytes: u64) {
        self.drop_predecessors(key.source);
        let hiding = self.above(key.source, key.kind, offset).take_while(|other| other.next <= key.next);
        let replaced =
            hiding.into_iter().collect::<Vec<_>>().into_iter().filter_map(|other| self.remove(other));
        let failures =
            replaced.map(|entry| entry.failures).max_by_key(|failures| failures.count).unwrap_or_default();
        let state = State::Loading { waiters: vec![], asked_at: None, was_evicted_unread: false };
        self.insert(key, Entry { state, bytes, failures, rank: None });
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

    /// Ends a load.
    pub fn loaded(&mut self, key: Key, value: V, bytes: u64, now: Instant) -> History {
        let Some(before) = self.remove(key) else { return History::default() };
        let wanted_at = match &before.state {
            State::Loading { waiters, .. } if waiters.iter().any(|(set, _)| set.strong_count() > 0) => {
                Some(now)
            }
            // The protection counts from the request, since the reader may have left. Otherwise its queued loads would fill the
            // cache again and again.
            State::Loading { asked_at, .. } => *asked_at,
            _ => None,
        };
        let was_evicted_unread = before.is_reload();
        let rank = Some(match wanted_at {
            Some(at) if was_evicted_unread || key.kind != Kind::Chunk => (Rank::Awaited, at),
            Some(at) => (Rank::Offered, at),
            None => (Rank::Useful, now),
        });
        self.insert(key, Entry { state: State::Loaded(value), bytes, failures: Failures::default(), rank });
        History { has_failed: before.failures.count > 0, was_evicted_unread }
    }

    /// Ends a load, which may have returned invalid bytes with this checksum. Returns how many have failed in a row.
    pub fn failed(&mut self, key: Key, checksum: Option<u32>, now: Instant) -> u32 {
        let Some(before) = self.remove(key) else { return 0 };
        if before.is_reload() {
            self.unread.add(key, now);
        }

        let mut failures = before.failures;
        failures.count = failures.count.saturating_add(1);
        let repeats =
            failures.invalid.filter(|(before, _)| Some(*before) == checksum).map_or(0, |(_, times)| times);
        failures.invalid = checksum.map(|checksum| (checksum, repeats.saturating_add(1)));
        let error = match failures.invalid {
            Some((_, CORRUPT_AFTER..)) => ErrorCode::CorruptMessage,
            _ => ErrorCode::KafkaStorageError,
        };
        let state =
            State::Failed { error, retry_at: now + (RETRY_STEP * failures.count).min(RETRY_PAUSE_MAX) };
        self.insert(key, Entry { state, bytes: 0, failures, rank: Some((Rank::Useful, now)) });
        failures.count
    }

    /// A reader has passed the end of this entry.
    pub fn spend(&mut self, key: Key, now: Instant) {
        self.set_rank(key, Rank::Spent, now);
    }

    /// Drops the loaded manifests and footers that lead to this entry, since they name an object that no longer exists.
    pub fn forget_way_to(&mut self, key: Key) {
        for kind in [Kind::Manifest, Kind::Footer] {
            let found = self.key_at(key.source, kind, key.first);
            if let Some(found) = found.filter(|found| matches!(self.entries[found].state, State::Loaded(_))) {
                self.remove(found);
            }
        }
    }

    /// Drops the entry that is needed least. Returns false if all are loading or protected.
    pub fn evict(&mut self, now: Instant) -> bool {
        let [spent, useful, offered, awaited] =
            self.by_rank.each_ref().map(|entries| entries.first().copied());
        let abandoned = awaited.filter(|(loaded, _)| *loaded + PROTECTED_FOR <= now);
        let unclaimed = offered.filter(|(loaded, _)| *loaded + OFFERED_FOR <= now);
        let victim = spent.or(abandoned).or(useful.into_iter().chain(unclaimed).min());
        let Some((_, key)) = victim else { return false };
        if victim == unclaimed {
            norn_env::sometimes!("a chunk is evicted before its reader comes");
            self.unread.add(key, now);
        }
        self.remove(key).is_some()
    }

    /// Drops the oldest entry that a reader has passed. Returns false if there is none.
    pub fn evict_spent(&mut self) -> bool {
        let oldest = self.by_rank[Rank::Spent as usize].first().copied();
        oldest.and_then(|(_, key)| self.remove(key)).is_some()
    }

    /// Drops idle entries. Returns when the next one will be idle.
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
        if let Some((rank, used)) = entry.rank {
            self.by_rank[rank as usize].insert((used, key));
        }
        assert!(self.entries.insert(key, entry).is_none(), "an entry is removed before it is replaced");
    }

    /// Removes an entry, and wakes its waiters.
    fn remove(&mut self, key: Key) -> Option<Entry<V>> {
        let entry = self.entries.remove(&key)?;
        self.needed_bytes -= entry.needed_bytes();
        if let Some((rank, used)) = entry.rank {
            self.by_rank[rank as usize].remove(&(used, key));
        }
        if let State::Loading { waiters, .. } = &entry.state {
            let present = waiters.iter().filter_map(|(set, slot)| Some((set.upgrade()?, *slot)));
            for (set, slot) in present {
                set.add(slot);
            }
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests;
