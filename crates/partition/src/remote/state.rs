//! The state that the cache's lock protects, and how a finished load updates it.
//!
//! A missing or corrupt object causes no error for readers until the search for its replacement has ended. A partition runs one
//! search at a time.

mod invariants;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use norn_env::{
    clock::{self, Duration, Instant},
    log_limit::LogLimit,
    objects::StoreErrorKind,
};
use norn_node::metrics::Metrics;
use norn_protocol::{ErrorCode, types::Offset};
use tracing::warn;

use super::{
    error::LoadError,
    load::{Job, Load, LoadResult, Outcome},
    manifests::{Committed, Miss},
    piece::{Cached, Value},
    queue::ChunkQueue,
    table::{Key, Kind, Source, Table},
};

/// The maximum number of queued loads. Further readers get an error and retry.
const QUEUED_MAX: usize = 1024;
/// The maximum number of entries per partition that wait for its next search. Further entries fail.
const MISSES_MAX: usize = 256;
/// The minimum time between two warnings in the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct State {
    pub table: Table<Cached>,
    /// The queued loads of manifests and footers. They run first, because they are small and a manifest is deleted soon after
    /// it is replaced.
    pub indexes: VecDeque<Load>,
    pub chunks: ChunkQueue<Load>,
    /// The partitions with a search under way, and their misses since it was queued.
    searches: BTreeMap<Source, Vec<Miss>>,
    warnings: LogLimit,
    metrics: Arc<Metrics>,
}

impl State {
    pub fn new(cache_bytes: u64, metrics: Arc<Metrics>) -> State {
        State {
            table: Table::new(cache_bytes),
            indexes: VecDeque::new(),
            chunks: ChunkQueue::new(),
            searches: BTreeMap::new(),
            warnings: LogLimit::new(WARNING_INTERVAL),
            metrics,
        }
    }

    pub fn queued(&self) -> usize {
        self.indexes.len() + self.chunks.count()
    }

    pub fn search_count(&self) -> usize {
        self.searches.len()
    }

    /// Queues a load whose first entry contains `offset`. Returns the key of that entry.
    pub fn queue(&mut self, load: Load, offset: Offset) -> Result<Key, ErrorCode> {
        if self.indexes.len() + self.chunks.ready_count() >= QUEUED_MAX {
            return Err(ErrorCode::KafkaStorageError);
        }
        let entries = load.entries();
        let &(first, _) = entries.first().ok_or(ErrorCode::KafkaStorageError)?;
        if cfg!(debug_assertions) {
            self.table.check_needed(first, offset, load.committed.manifest, clock::now());
        }
        for (key, bytes) in &entries {
            self.table.begin(*key, offset.max(key.first), *bytes);
        }
        match first.kind {
            Kind::Chunk => self.chunks.push((entries.len() == 1).then_some(first), load),
            Kind::Manifest | Kind::Footer => self.indexes.push_back(load),
        }
        Ok(first)
    }

    pub fn finish(&mut self, outcome: Outcome, now: Instant) {
        let Outcome { committed, cost, response } = outcome;
        let has_failed = match &response {
            LoadResult::Catalog { result, .. } => result.is_err(),
            LoadResult::Pieces { results, .. } => results.iter().any(|(_, result)| result.is_err()),
        };
        let metrics = &self.metrics.remote_reads;
        metrics.requests.inc_by(cost.requests);
        metrics.bytes.inc_by(cost.bytes);
        metrics.errors.inc_by(has_failed.into());

        let ended = invariants::ended_keys(&response);
        match response {
            LoadResult::Catalog { key, result, misses } => match result {
                Ok(cached) if misses.is_empty() => self.succeed(key, cached, now),
                Err(error) if misses.is_empty() => self.fail(&committed, key, &error, now),
                searched => self.end_search(key, searched.ok(), misses, now),
            },
            LoadResult::Pieces { place, results } => {
                let mut misses = vec![];
                for (key, result) in results {
                    match result {
                        Ok(cached) => self.succeed(key, cached, now),
                        Err(error) if error.is_lost_object() => {
                            misses.push(Miss {
                                committed: committed.clone(),
                                key,
                                place: place.clone(),
                                error,
                            });
                        }
                        Err(error) => self.fail(&committed, key, &error, now),
                    }
                }
                self.search(misses, now);
            }
        }
        if cfg!(debug_assertions) {
            invariants::check_ended(self, &ended);
        }
    }

    fn succeed(&mut self, key: Key, cached: Cached, now: Instant) {
        if cfg!(debug_assertions) {
            invariants::check_value(key, &cached);
        }
        let bytes = cached.1.bytes;
        let history = self.table.loaded(key, cached, bytes, now);
        self.metrics.remote_reads.reloads.inc_by(history.was_evicted_unread.into());
        if history.has_failed {
            self.metrics.remote_reads.set_failure(None);
        }
    }

    /// Finds the replacements for misses of one partition: in the catalog that is loaded by now, or else in the store.
    fn search(&mut self, mut misses: Vec<Miss>, now: Instant) {
        misses.retain(|miss| self.table.is_loading(miss.key) && !self.redirect(miss, now));
        let Some(latest) = misses.iter().max_by_key(|miss| miss.committed.manifest) else { return };
        let committed = latest.committed.clone();
        let source = latest.key.source;

        if let Some(waiting) = self.searches.get_mut(&source) {
            waiting.extend(misses);
            let kept = waiting.len().min(MISSES_MAX);
            let surplus = waiting.split_off(kept);
            for miss in surplus {
                self.fail(&miss.committed, miss.key, &miss.error, now);
            }
        } else {
            self.searches.insert(source, vec![]);
            let key = Key { source, kind: Kind::Manifest, first: Offset::ZERO, next: committed.tier.end };
            self.indexes.push_back(Load { committed, job: Job::Catalog { key, misses } });
        }
    }

    fn end_search(&mut self, key: Key, found: Option<Cached>, misses: Vec<Miss>, now: Instant) {
        if let Some((Value::Manifest(catalog), charge)) = found
            && misses.iter().any(|miss| miss.is_replaced_in(&catalog))
        {
            let bytes = charge.bytes;
            self.table.replace(key, (Value::Manifest(catalog), charge), bytes, now);
        }
        for miss in misses {
            if !self.redirect(&miss, now) {
                self.fail(&miss.committed, miss.key, &miss.error, now);
            }
        }
        let later = self.searches.remove(&key.source).unwrap_or_default();
        self.search(later, now);
    }

    /// Makes the readers of an entry retry, if the loaded catalog has another object for them.
    fn redirect(&mut self, miss: &Miss, now: Instant) -> bool {
        let source = miss.key.source;
        // A shorter and older catalog may lead readers at the first offset to the same object again.
        let loaded = self.table.peek(source, Kind::Manifest, miss.key.first);
        if !matches!(loaded, Some((Value::Manifest(catalog), _)) if miss.is_replaced_in(catalog)) {
            return false;
        }
        self.table.drop_loaded(
            source,
            Kind::Footer,
            |(value, _)| matches!(value, Value::Footer(object) if object.place.is_same_object(&miss.place)),
        );
        let Some(history) = self.table.redirect(miss.key, now) else { return false };
        if history.has_failed {
            self.metrics.remote_reads.set_failure(None);
        }
        true
    }

    fn fail(&mut self, committed: &Committed, key: Key, error: &LoadError, now: Instant) {
        norn_env::sometimes!("a read from the tier fails");
        let count = self.table.failed(key, error.checksum(), committed.manifest, now);
        let has_timed_out =
            matches!(error, LoadError::Store(cause) if cause.kind() == StoreErrorKind::TimedOut);
        // A single failure is normal: retention may just have deleted the object.
        if count > 1 || has_timed_out {
            let Key { source, first, next, .. } = key;
            let topic = &committed.topic;
            self.report(
                format!("{topic}-{} from offset {first} up to {next}: {error}", source.partition),
                now,
            );
        }
    }

    /// Logs why consumers get no records. `cause` must begin with the partition's name.
    pub fn report(&mut self, cause: String, now: Instant) {
        if self.warnings.admit(now) {
            warn!("consumers cannot read the tiered records of {cause}");
        }
        self.metrics.remote_reads.set_failure(Some(cause));
    }
}
