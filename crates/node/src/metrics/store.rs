//! The requests of all callers to the object store, and its keys.

use prometheus_client::{metrics::counter::Counter, registry::Registry};

#[derive(Default)]
pub struct StoreMetrics {
    pub retries: Counter,
    pub key_errors: Counter,
}

impl StoreMetrics {
    pub fn register(&self, registry: &mut Registry) {
        let help = "Requests to the remote storage that were sent again, since they had failed or stalled";
        registry.register("norn_tier_retries", help, self.retries.clone());
        let help = "Failed attempts to reload the remote storage's changed key files";
        registry.register("norn_tier_key_errors", help, self.key_errors.clone());
    }
}
