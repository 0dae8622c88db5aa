//! Invariants that hold after each load. Only debug builds check them.

use super::{Cached, Key, Kind, LoadResult, MISSES_MAX, State, Value};

/// Returns the keys of the entries that waited for this answer. In a release build the result is empty.
pub(super) fn ended_keys(response: &LoadResult) -> Vec<Key> {
    if !cfg!(debug_assertions) {
        return vec![];
    }
    match response {
        LoadResult::Catalog { key, misses, .. } if misses.is_empty() => vec![*key],
        LoadResult::Catalog { misses, .. } => misses.iter().map(|miss| miss.key).collect(),
        LoadResult::Pieces { results, .. } => results.iter().map(|(key, _)| *key).collect(),
    }
}

pub(super) fn check_ended(state: &State, ended: &[Key]) {
    for key in ended {
        let search = state.searches.get(&key.source);
        assert!(
            search.is_some() || !state.table.is_loading(*key),
            "readers may wait only for a running load or a search: {key:?}"
        );
        assert!(
            search.is_none_or(|misses| misses.len() <= MISSES_MAX),
            "the number of misses must stay within its limit: {key:?}"
        );
    }
    let counted = state.metrics.remote_reads.cache_used_bytes.get();
    state.table.check_memory(u64::try_from(counted).unwrap_or_default());
}

/// Checks that a loaded value has the offsets of its key and no others, and that its memory is counted.
pub(super) fn check_value(key: Key, cached: &Cached) {
    let (value, charge) = cached;
    let (kind, bytes) = match value {
        Value::Manifest(catalog) => {
            let manifest = &catalog.manifest;
            let is_within = manifest.objects.last().is_none_or(|last| last.first < key.next);
            assert!(
                is_within && manifest.end <= key.next,
                "a catalog may list only committed records: {key:?}"
            );
            (Kind::Manifest, catalog.memory())
        }
        Value::Footer(object) => {
            assert_eq!(object.place.offsets, key.first..key.next, "a footer's offsets must match its key");
            let are_within =
                object.chunks.iter().all(|(chunk, _)| key.first < chunk.next && chunk.first < key.next);
            assert!(are_within, "a footer's chunks must overlap the offsets of its key: {key:?}");
            (Kind::Footer, u64::from(object.place.entry.footer_bytes))
        }
        Value::Chunks { chunks, next } => {
            let are_within = chunks
                .iter()
                .all(|records| key.first <= records.chunk.first && records.chunk.next <= key.next);
            assert!(are_within && *next == key.next, "records are found by their offsets: {key:?}");
            (Kind::Chunk, chunks.iter().map(|records| records.batches.len() as u64).sum::<u64>())
        }
    };
    assert_eq!(kind, key.kind, "a cache entry must have the same kind as its key");
    assert!(bytes <= charge.bytes, "all memory of an entry must be charged to the cache: {key:?}");
}
