//! What must hold of the cache's table. Only debug builds ask.

use norn_core::tier::ObjectId;
use norn_env::clock::Instant;
use norn_protocol::types::Offset;

use super::{Entry, Key, Kind, Rank, State, Table, IDLE_MAX, OFFERED_FOR, PROTECTED_FOR, REDIRECTS_MAX};

/// A check reads all entries, so it skips a larger table.
const CHECKED_ENTRIES_MAX: usize = 128;

impl<V> Table<V> {
    /// Whether each entry is loading, or is still kept for a reader that has not got it.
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
        assert!(loaded <= counted, "the cache counts what it holds: {counted} of {loaded} bytes");
    }

    /// Checks a table whose idle entries were dropped at `now`. `has_loads` says whether any load is queued or running.
    pub fn check_invariants(&self, has_loads: bool, now: Instant) {
        if self.entries.len() > CHECKED_ENTRIES_MAX {
            return;
        }

        let mut ranked = 0;
        for (key, entry) in &self.entries {
            let is_loading = matches!(entry.state, State::Loading { .. });
            assert!(!is_loading || has_loads, "a loading entry has a load that will end it: {key:?}");
            assert_eq!(is_loading, entry.rank.is_none(), "only a loading entry has no rank: {key:?}");
            assert!(entry.failures.redirects <= REDIRECTS_MAX, "redirects are bounded: {key:?}");

            let is_counted = match entry.state {
                State::Loading { .. } => true,
                State::Loaded(_) => entry.failures.count == 0,
                State::Failed { .. } => entry.failures.count > 0,
                State::Redirected => entry.failures.redirects > 0,
            };
            assert!(is_counted, "an entry counts its vain loads since the last success: {key:?}");
            assert!(entry.reload().is_none() || key.kind == Kind::Chunk, "only chunks are reserved: {key:?}");
            let Some((rank, used)) = entry.rank else { continue };
            ranked += 1;
            assert!(self.by_rank[rank as usize].contains(&(used, *key)), "an entry can be evicted: {key:?}");
            assert!(now < used + IDLE_MAX, "no idle entry stays: {key:?}");
            let fits_kind = match rank {
                Rank::Spent | Rank::Useful => true,
                Rank::Offered | Rank::Reserved => key.kind == Kind::Chunk,
                Rank::Awaited => key.kind != Kind::Chunk,
            };
            assert!(fits_kind, "an entry has the protection of its kind: {key:?} is {rank:?}");
        }

        let indexed: usize = self.by_rank.iter().map(|keys| keys.len()).sum();
        assert_eq!(indexed, ranked, "the order of eviction has only present entries");
        let needed: u64 = self.entries.values().map(Entry::needed_bytes).sum();
        assert_eq!(self.needed_bytes, needed, "the needed bytes are the sum of the entries");
        let reserved: u64 = self.entries.values().map(Entry::reserved_bytes).sum();
        assert_eq!(self.reserved_bytes, reserved, "the reserved bytes are the sum of the entries");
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
        assert!(is_needed, "only a failed load is repeated, after its pause or a new manifest: {key:?}");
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
        assert_eq!(table.key_at(source, key.kind, offset), Some(key), "a reader finds its own load");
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
        "an entry stays for its reader: {key:?}"
    );
    let [spent, ..] = &table.by_rank;
    assert!(spent.is_empty() || matches!(rank, Some((Rank::Spent, _))), "spent entries go first: {key:?}");
}
