//! The cache of tiered records, and the task that fills it.
//!
//! - Readers look entries up and queue loads under a lock. Only the task asks the store, so a load outlives the request that caused it.
//! - The task starts loads in their order, as memory and the byte rate allow.
//! - It begins with the first load, and ends when the cache is dropped.

use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock},
};

use futures::{future::OptionFuture, stream::FuturesUnordered, StreamExt};
use norn_core::{metadata::Image, tier::FormatError, token_bucket::TokenBucket};
use norn_env::{
    clock::{self, Duration, Instant},
    log_limit::LogLimit,
    objects::{ObjectStore, StoreErrorKind},
    pending::PendingWork,
    select,
    sync::{Mutex, MutexGuard},
    task,
};
use norn_protocol::{types::Offset, ErrorCode};
use tokio::sync::watch;
use tracing::warn;

use super::{
    load::{Cached, Load, LoadError, Outcome},
    memory::{Memory, Shortage},
    table::{Key, Kind, Table},
};
use crate::{config::TierSettings, effective_config::EffectiveConfig, metrics::Metrics};

/// Requests to the store at once. Each takes a connection.
const RUNNING_MAX: usize = 32;
/// The most loads that wait. Further readers get an error, and try again.
const QUEUED_MAX: usize = 1024;
/// The number of waiting loads of chunks at which reading ahead pauses.
const QUEUED_FOR_READ_AHEAD_MAX: usize = 4;
/// How often queued loads are tried again. No event signals that an entry's protection has ended, or that the byte rate allows
/// a load.
const QUEUE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The least time between two lines in the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct State {
    pub table: Table<Cached>,
    /// Manifests and footers go first: they are small, and a manifest is deleted soon after it is replaced.
    indexes: VecDeque<Load>,
    chunks: VecDeque<Load>,
    warnings: LogLimit,
}

impl State {
    fn queued(&self) -> usize {
        self.indexes.len() + self.chunks.len()
    }
}

struct Shared {
    state: Mutex<State>,
    memory: Arc<Memory>,
    store: ObjectStore,
    timeout: Duration,
    images: watch::Receiver<Arc<Image>>,
    config: Arc<EffectiveConfig>,
    metrics: Arc<Metrics>,
}

/// A broker's one cache of tiered records.
pub(crate) struct RemoteCache {
    shared: Arc<Shared>,
    task: OnceLock<task::Handle<()>>,
}

impl RemoteCache {
    pub fn new(
        settings: &TierSettings,
        images: watch::Receiver<Arc<Image>>,
        config: Arc<EffectiveConfig>,
        metrics: Arc<Metrics>,
    ) -> Arc<RemoteCache> {
        metrics.remote_reads.cache_bytes.set(settings.cache_bytes as i64);
        let state = State {
            table: Table::new(),
            indexes: VecDeque::new(),
            chunks: VecDeque::new(),
            warnings: LogLimit::new(WARNING_INTERVAL),
        };
        let shared = Shared {
            state: Mutex::new(state),
            memory: Memory::new(settings.cache_bytes, metrics.remote_reads.cache_used_bytes.clone()),
            store: settings.store(),
            timeout: settings.request_timeout,
            images,
            config,
            metrics,
        };
        Arc::new(RemoteCache { shared: Arc::new(shared), task: OnceLock::new() })
    }

    pub fn shortage(&self) -> Shortage {
        self.shared.memory.shortage.clone()
    }

    /// Runs `f` under the lock.
    pub(super) fn with_state<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.shared.state();
        let result = f(&mut state);
        // There may be a new load, or a reader may have ended the protection of an entry.
        if state.queued() > 0 {
            self.task.get_or_init(|| task::spawn("tier cache", run(self.shared.clone())));
            self.shared.memory.changed.notify_one();
        }
        result
    }

    pub(super) fn cluster_id(&self) -> Arc<str> {
        self.shared.images.borrow().cluster_id().unwrap_or_default().into()
    }

    /// Queues a load whose first piece contains `offset`. Returns the key of that piece.
    pub(super) fn queue(&self, state: &mut State, load: Load, offset: Offset) -> Result<Key, ErrorCode> {
        if state.queued() >= QUEUED_MAX {
            return Err(ErrorCode::KafkaStorageError);
        }
        let &(first, _) = load.pieces.first().ok_or(ErrorCode::KafkaStorageError)?;
        for (key, piece) in &load.pieces {
            state.table.begin(*key, offset.max(key.first), piece.memory());
        }
        match first.kind {
            Kind::Chunk => state.chunks.push_back(load),
            Kind::Manifest | Kind::Footer => state.indexes.push_back(load),
        }
        Ok(first)
    }

    /// The bytes that may be read ahead now. Half of the memory stays for the loads that readers wait for.
    pub(super) fn spare_bytes(&self, state: &State) -> u64 {
        if state.chunks.len() >= QUEUED_FOR_READ_AHEAD_MAX {
            return 0;
        }
        let spare = (self.shared.memory.limit / 2).saturating_sub(state.table.needed_bytes());
        spare.min(self.shared.rate().unwrap_or(u64::MAX))
    }

    /// Tells the operator why consumers get no records. The text begins with the partition.
    pub(super) fn report(&self, state: &mut State, cause: String) {
        self.shared.report(state, cause);
    }
}

/// Whether the byte rate allows another load. Up to a second of the rate can be saved.
fn is_within_rate(bucket: &mut TokenBucket, rate: Option<u64>, now: Instant) -> bool {
    let Some(rate) = rate else {
        *bucket = TokenBucket::new(0.0, now);
        return true;
    };
    let rate = rate as f64;
    bucket.refill(rate, rate, now);
    // The rate may have been lowered since the bytes were saved.
    bucket.limit_savings(rate);
    bucket.balance() >= 0.0
}

async fn run(shared: Arc<Shared>) {
    let mut running = FuturesUnordered::new();
    let pending = PendingWork::of("tier cache");
    let mut bucket = TokenBucket::new(0.0, clock::now());
    loop {
        let now = clock::now();
        while running.len() < RUNNING_MAX {
            let Some(load) = shared.next_load(&mut bucket, now) else { break };
            let charges = load.pieces.iter().map(|(_, piece)| shared.memory.charge(piece.memory())).collect();
            running.push(load.run(shared.store.clone(), charges, now + shared.timeout));
        }

        let expiry = shared.state().table.expire(now);
        let queued = shared.state().queued();
        shared.metrics.remote_reads.queued.set(queued as i64);
        pending.show(|| [("loads", queued + running.len())]);
        let timer = if queued > 0 { Some(now + QUEUE_CHECK_INTERVAL) } else { expiry };
        select! {
            Some(outcome) = running.next() => shared.finish(outcome),
            () = task::idle(|| "a read of tiered records".into(), shared.memory.changed.notified()) => {}
            Some(()) = OptionFuture::from(timer.map(clock::sleep_until)) => {}
        }
    }
}

impl Shared {
    // Never locked across an await.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn rate(&self) -> Option<u64> {
        self.config.remote_fetch_rate(&self.images.borrow())
    }

    /// Takes the next load if it may start, and frees its memory.
    fn next_load(&self, bucket: &mut TokenBucket, now: Instant) -> Option<Load> {
        let State { table, indexes, chunks, .. } = &mut *self.state();
        let has_records = indexes.is_empty();
        let queue = if has_records { chunks } else { indexes };
        let bytes = queue.front()?.memory();
        if has_records && !is_within_rate(bucket, self.rate(), now) {
            return None;
        }

        // Spent chunks serve only a reader that follows another closely, so they do not fill the cache.
        while self.memory.is_half_used() {
            if !table.evict_spent() {
                break;
            }
        }
        while !self.memory.admits(bytes) {
            if !table.evict(now) {
                self.memory.shortage.announce();
                return None;
            }
        }
        if has_records {
            bucket.charge(bytes as f64);
        }
        queue.pop_front()
    }

    fn finish(&self, Outcome { topic, bytes, entries }: Outcome) {
        let metrics = &self.metrics.remote_reads;
        let now = clock::now();
        metrics.requests.inc();
        metrics.bytes.inc_by(bytes);
        metrics.errors.inc_by(entries.iter().any(|(_, result)| result.is_err()).into());
        let mut state = self.state();
        for (key, result) in entries {
            match result {
                Ok((value, charge)) => {
                    let bytes = charge.bytes;
                    let history = state.table.loaded(key, (value, charge), bytes, now);
                    metrics.reloads.inc_by(history.was_evicted_unread.into());
                    if history.has_failed {
                        metrics.set_failure(None);
                    }
                }
                Err(error) => self.fail(&mut state, &topic, key, &error),
            }
        }
        // A manifest may be longer than its guess.
        while !self.memory.admits(0) {
            if !state.table.evict(now) {
                break;
            }
        }
    }

    fn fail(&self, state: &mut State, topic: &str, key: Key, error: &LoadError) {
        norn_env::sometimes!("a read from the tier fails");
        let (kind, checksum) = match error {
            LoadError::Store(cause) => (Some(cause.kind()), None),
            LoadError::Invalid { cause: FormatError::Version(_), .. } => (None, None),
            LoadError::Invalid { checksum, .. } => (None, Some(*checksum)),
        };
        if kind == Some(StoreErrorKind::NotFound) {
            state.table.forget_way_to(key);
        }
        // A single failure is usual: retention may just have deleted the object.
        if state.table.failed(key, checksum, clock::now()) > 1 || kind == Some(StoreErrorKind::TimedOut) {
            let Key { source, first, next, .. } = key;
            self.report(
                state,
                format!("{topic}-{} from offset {first} up to {next}: {error}", source.partition),
            );
        }
    }

    fn report(&self, state: &mut State, cause: String) {
        if state.warnings.admit(clock::now()) {
            warn!("consumers get no tiered records of {cause}");
        }
        self.metrics.remote_reads.set_failure(Some(cause));
    }
}
