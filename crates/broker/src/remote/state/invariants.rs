//! What holds at the end of each load. Only debug builds ask.

use super::{Answer, Cached, Key, Kind, State, Value, MISSES_MAX};

/// The entries that have waited for this answer. A release build gets none.
pub(super) fn ended_keys(answer: &Answer) -> Vec<Key> {
    if !cfg!(debug_assertions) {
        return vec![];
    }
    match answer {
        Answer::Catalog { key, misses, .. } if misses.is_empty() => vec![*key],
        Answer::Catalog { misses, .. } => misses.iter().map(|miss| miss.key).collect(),
        Answer::Pieces { results, .. } => results.iter().map(|(key, _)| *key).collect(),
    }
}

pub(super) fn check_ended(state: &State, ended: &[Key]) {
    for key in ended {
        let search = state.searches.get(&key.source);
        assert!(
            search.is_some() || !state.table.is_loading(*key),
            "only a search keeps readers beyond their load: {key:?}"
        );
        assert!(search.is_none_or(|misses| misses.len() <= MISSES_MAX), "the misses are bounded: {key:?}");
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
            assert!(is_within && manifest.end <= key.next, "a catalog has only committed records: {key:?}");
            (Kind::Manifest, catalog.memory())
        }
        Value::Footer(object) => {
            assert_eq!(object.place.offsets, key.first..key.next, "a footer is found by its offsets");
            let are_within =
                object.chunks.iter().all(|(chunk, _)| key.first < chunk.next && chunk.first < key.next);
            assert!(are_within, "a footer leads only to its own offsets: {key:?}");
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
    assert_eq!(kind, key.kind, "an entry has the kind of its key");
    assert!(bytes <= charge.bytes, "all memory of an entry is charged: {key:?}");
}
