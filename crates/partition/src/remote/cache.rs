//! The cache of tiered records, and the task that fills it.
//!
//! - Readers look up entries and queue loads under a lock. Only the task accesses the store, so a load can outlive the request
//!   that caused it.
//! - The task starts loads in their order, as memory and the byte rate allow.
//! - The task starts with the first load, and ends when the cache is dropped.

use std::sync::{Arc, OnceLock};

use futures::{StreamExt, future::OptionFuture, stream::FuturesUnordered};
use norn_config::TierSettings;
use norn_core::{metadata::Image, token_bucket::TokenBucket};
use norn_env::{
    clock::{self, Duration, Instant},
    pending::PendingWork,
    select,
    sync::{Mutex, MutexGuard},
    task,
};
use norn_node::{effective_config::EffectiveConfig, metrics::Metrics};
use tokio::sync::watch;

use super::{
    load::{Load, Outcome},
    memory::{Memory, Shortage},
    state::State,
};
use crate::objects::Objects;

/// The maximum number of concurrent requests to the store. Each uses a connection.
const RUNNING_MAX: usize = 32;
/// The number of queued chunk loads at which read-ahead pauses.
const QUEUED_FOR_READ_AHEAD_MAX: usize = 4;
/// How often queued loads are tried again. No event signals that an entry's protection has ended, or that the byte rate allows
/// a load.
const QUEUE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

struct Shared {
    state: Mutex<State>,
    memory: Arc<Memory>,
    objects: Objects,
    images: watch::Receiver<Arc<Image>>,
    config: Arc<EffectiveConfig>,
    metrics: Arc<Metrics>,
}

/// The broker's single cache of tiered records.
pub struct RemoteCache {
    shared: Arc<Shared>,
    task: OnceLock<task::Handle<()>>,
    /// An object of up to this length is loaded whole.
    pub(super) whole_bytes_max: u64,
}

impl RemoteCache {
    pub fn new(
        settings: &TierSettings,
        objects: &Objects,
        images: watch::Receiver<Arc<Image>>,
        config: Arc<EffectiveConfig>,
        metrics: Arc<Metrics>,
    ) -> Arc<RemoteCache> {
        metrics.remote_reads.cache_bytes.set(settings.cache_bytes as i64);
        let shared = Shared {
            state: Mutex::new(State::new(settings.cache_bytes, metrics.clone())),
            memory: Memory::new(settings.cache_bytes, metrics.remote_reads.cache_used_bytes.clone()),
            objects: objects.with_own_limit(&metrics),
            images,
            config,
            metrics,
        };
        Arc::new(RemoteCache {
            shared: Arc::new(shared),
            task: OnceLock::new(),
            whole_bytes_max: settings.chunk_bytes,
        })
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

    /// Returns how many bytes may be read ahead now. Half of the memory is reserved for the loads that readers are waiting for.
    pub(super) fn spare_bytes(&self, state: &State) -> u64 {
        if state.chunks.ready_count() >= QUEUED_FOR_READ_AHEAD_MAX {
            return 0;
        }
        let spare = (self.shared.memory.limit / 2).saturating_sub(state.table.needed_bytes());
        spare.min(self.shared.rate().unwrap_or(u64::MAX))
    }
}

/// Returns whether the rate limit allows another load. The token bucket holds up to one second of the rate.
fn is_within_rate(bucket: &mut TokenBucket, rate: Option<u64>, now: Instant) -> bool {
    let Some(rate) = rate else {
        *bucket = TokenBucket::new(0.0, now);
        return true;
    };
    let rate = rate as f64;
    bucket.refill(rate, rate, now);
    // The rate may have been lowered since the tokens were accumulated.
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
            let charges = load.entries().into_iter().map(|(_, bytes)| shared.memory.charge(bytes)).collect();
            running.push(load.run(shared.objects.clone(), charges));
        }

        let expiry = shared.state().table.expire(now);
        let queued = shared.state().queued();
        shared.metrics.remote_reads.queued.set(queued as i64);
        pending.show(|| [("loads", queued + running.len()), ("searches", shared.state().search_count())]);
        shared.check_invariants(running.len(), now);
        let timer = if queued > 0 { Some(now + QUEUE_CHECK_INTERVAL) } else { expiry };
        select! {
            Some(outcome) = running.next() => shared.finish(outcome),
            () = task::idle(|| "a read of tiered records".into(), shared.memory.changed.notified()) => {}
            Some(()) = OptionFuture::from(timer.map(clock::idle_until)) => {}
        }
    }
}

impl Shared {
    // The lock is never held across an await.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn check_invariants(&self, running: usize, now: Instant) {
        if !cfg!(debug_assertions) {
            return;
        }

        let state = self.state();
        let loads = state.queued() + running;
        assert!(state.search_count() <= loads, "each search must have a queued or running load");
        state.table.check_invariants(loads > 0, now);
    }

    fn rate(&self) -> Option<u64> {
        self.config.remote_fetch_rate(&self.images.borrow())
    }

    /// Returns the next load if it may start, after evicting entries to make space for it.
    fn next_load(&self, bucket: &mut TokenBucket, now: Instant) -> Option<Load> {
        let State { table, indexes, chunks, .. } = &mut *self.state();
        let has_records = indexes.is_empty();
        let next = if has_records { chunks.select(table, now) } else { indexes.front() };
        let bytes = next?.memory();
        if has_records && !is_within_rate(bucket, self.rate(), now) {
            return None;
        }

        // Fully read (spent) chunks help only a reader that closely follows another, so they may not fill the cache.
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
            chunks.pop()
        } else {
            indexes.pop_front()
        }
    }

    fn finish(&self, outcome: Outcome) {
        let now = clock::now();
        let mut state = self.state();
        state.finish(outcome, now);
        // A manifest may be larger than its estimated size.
        while !self.memory.admits(0) {
            if !state.table.evict(now) {
                break;
            }
        }
        debug_assert!(
            self.memory.admits(0) || state.table.is_all_protected(now),
            "a cache above its memory limit may contain only protected entries"
        );
    }
}
