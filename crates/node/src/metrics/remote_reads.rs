//! The reads from the object store of tiered storage, and their cache.

use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::{Mutex, MutexGuard};
use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

/// How long health checks report a failed read. A consumer that still needs the records retries sooner, so a lasting failure
/// stays visible.
const REPORTED_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct RemoteReadMetrics {
    pub requests: Counter,
    pub bytes: Counter,
    pub errors: Counter,
    pub reloads: Counter,
    pub queued: Gauge,
    pub cache_bytes: Gauge,
    pub cache_used_bytes: Gauge,
    /// The latest failure that is worth a report, with its time.
    failure: Mutex<Option<(Instant, String)>>,
}

impl RemoteReadMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "norn_tier_read_requests",
            "Reads from the object store for clients",
            self.requests.clone(),
        );
        registry.register(
            "norn_tier_read_bytes",
            "Bytes read from the object store for clients",
            self.bytes.clone(),
        );

        let help = "Reads from the object store that failed, or returned corrupt bytes";
        registry.register("norn_tier_read_errors", help, self.errors.clone());
        let help = "Reads from the object store that wait for memory, for the byte rate or for other reads";
        registry.register("norn_tier_read_queue", help, self.queued.clone());
        registry.register(
            "norn_tier_cache_bytes",
            "Memory limit for tiered records, in bytes",
            self.cache_bytes.clone(),
        );

        let help = "Memory in use for tiered records, in bytes";
        registry.register("norn_tier_cache_used_bytes", help, self.cache_used_bytes.clone());
        let help = "Chunks that were loaded again because the cache evicted them before they were read";
        registry.register("norn_tier_cache_reloads", help, self.reloads.clone());
    }

    fn failure(&self) -> MutexGuard<'_, Option<(Instant, String)>> {
        self.failure.lock()
    }

    /// Records the latest failure. `None` once a read that had failed succeeds.
    pub fn set_failure(&self, cause: Option<String>) {
        *self.failure() = cause.map(|cause| (clock::now(), cause));
    }

    pub fn health_issue(&self) -> Option<String> {
        let (at, cause) = self.failure().clone()?;
        (clock::now() < at + REPORTED_FOR)
            .then(|| format!("consumers cannot read the tiered records of {cause}"))
    }
}
