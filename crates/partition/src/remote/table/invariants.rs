//! Invariants of the cache's table. Only debug builds check them.

use norn_core::tier::ObjectId;
use norn_env::clock::Instant;
use norn_protocol::types::Offset;

use super::{Entry, IDLE_MAX, Key, Kind, OFFERED_FOR, PROTECTED_FOR, REDIRECTS_MAX, Rank, State, Table};

/// A check reads all entries, so it skips a larger table.
const CHECKED_ENTRIES_MAX: usize = 128;

impl<V> Table<V> {
    /// Returns whether each entry is either loading or still protected for a reader that has not received it.
    pub fn is_all_protected(&self, now: Instant) -> bool {
        self.entries
            .values()
            .filter_map(|entry| entry.rank)
            .all(|(rank, since)| is_protected(rank, since, now))
    }

    /// Checks that the `counted` bytes of the cache include all loaded entries.
    pub fn check_memory(&self, counted: u64) {
        let ended = self.entries.values().take(CHECKED_ENTRIES_MAX).filter(|entry| entry.rank.is_some());
        let loaded: u64 = ended.map(|entry| entry.bytes).sum();
        assert!(
            loaded <= counted,
            "the cache must account for all loaded entries, but counts {counted} of {loaded} bytes"
        );
    }

    /// Checks a table whose idle entries were dropped at `now`. `has_loads` says whether any load is queued or running.
    pub fn check_invariants(&self, has_loads: bool, now: Instant) {
        if self.entries.len() > CHECKED_ENTRIES_MAX {
            return;
        }

        let mut ranked = 0;
        for (key, entry) in &self.entries {
            let is_loading = matches!(entry.state, State::Loading { .. });
            assert!(!is_loading || has_loads, "a loading entry must have a queued or running load: {key:?}");
            assert_eq!(
                is_loading,
                entry.rank.is_none(),
                "an entry must have an eviction rank unless it is loading: {key:?}"
            );
            assert!(entry.failures.redirects <= REDIRECTS_MAX, "redirects are bounded: {key:?}");

            let is_counted = match entry.state {
                State::Loading { .. } => true,
                State::Loaded(_) => entry.failures.count == 0,
                State::Failed { .. } => entry.failures.count > 0,
                State::Redirected => entry.failures.redirects > 0,
            };
            assert!(
                is_counted,
                "a failed or redirected entry must have a nonzero count of such loads: {key:?}"
            );
            assert!(entry.reload().is_none() || key.kind == Kind::Chunk, "only chunks are reserved: {key:?}");
            let Some((rank, used)) = entry.rank else { continue };
            ranked += 1;
            assert!(self.by_rank[rank as usize].contains(&(used, *key)), "an entry can be evicted: {key:?}");
            assert!(
                now < used + IDLE_MAX,
                "an entry must be evicted once it exceeds the idle limit: {key:?}"
            );
            let fits_kind = match rank {
                Rank::Spent | Rank::Useful => true,
                Rank::Offered | Rank::Reserved => key.kind == Kind::Chunk,
                Rank::Awaited => key.kind != Kind::Chunk,
            };
            assert!(fits_kind, "an entry's eviction rank must suit its kind: {key:?} is {rank:?}");
        }

        let indexed: usize = self.by_rank.iter().map(|keys| keys.len()).sum();
        assert_eq!(indexed, ranked, "the eviction index must contain exactly the ranked entries");
        let needed: u64 = self.entries.values().map(Entry::needed_bytes).sum();
        assert_eq!(self.needed_bytes, needed, "needed_bytes must equal the sum over all entries");
        let reserved: u64 = self.entries.values().map(Entry::reserved_bytes).sum();
        assert_eq!(self.reserved_bytes, reserved, "reserved_bytes must equal the sum over all entries");
    }
}

impl<V: Clone> Table<V> {
    /// Checks that a reader at `offset`, who knows the manifest `committed`, has a reason to ask the store for `key`.
    pub fn check_needed(&self, key: Key, offset: Offset, committed: ObjectId, now: Instant) {
        let present = self.key_at(key.source, key.kind, offset).and_then(|found| self.entries.get(&found));
        let is_needed = present.is_none_or(|entry| match entry.state {
            State::Loading { .. } | State::Loaded(_) => false,
            State::Failed { manifest, retry_at, .. } => retry_at <= now || manifest < committed,
            State::Redirected => true,
        });
        assert!(
            is_needed,
            "a load is repeated only after a failure, once its backoff has elapsed or a new manifest \
             exists: {key:?}"
        );
    }
}

fn is_protected(rank: Rank, since: Instant, now: Instant) -> bool {
    match rank {
        Rank::Spent | Rank::Useful => false,
        Rank::Offered => now < since + OFFERED_FOR,
        Rank::Awaited | Rank::Reserved => now < since + PROTECTED_FOR,
    }
}

/// Checks a table in which a reader at `offset` has just begun a load.
pub(super) fn check_begun<V: Clone>(table: &Table<V>, key: Key, offset: Offset) {
    let source = key.source;
    if (key.first..key.next).contains(&offset) {
        assert_eq!(
            table.key_at(source, key.kind, offset),
            Some(key),
            "a lookup of the reader's offset must find the load started for it"
        );
    }
    for (other, entry) in table.entries.range(..key).rev().take(CHECKED_ENTRIES_MAX) {
        if other.source.topic_id != source.topic_id || other.source.partition != source.partition {
            break;
        }
        assert!(other.source == source || entry.rank.is_none(), "no entry outlasts its epoch: {other:?}");
    }
}

/// Checks the entry that is about to be evicted.
pub(super) fn check_victim<V>(table: &Table<V>, key: Key, now: Instant) {
    let rank = table.entries.get(&key).and_then(|entry| entry.rank);
    assert!(
        rank.is_some_and(|(rank, since)| !is_protected(rank, since, now)),
        "a protected entry stays for its reader and must not be evicted: {key:?}"
    );
    let [spent, ..] = &table.by_rank;
    assert!(
        spent.is_empty() || matches!(rank, Some((Rank::Spent, _))),
        "fully read entries must be evicted first: {key:?}"
    );
}
