//! Whether the listeners with OAUTHBEARER have current keys of their providers.

use std::collections::BTreeMap;
use std::sync::Arc;

use norn_env::sync::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};
use prometheus_client::registry::Registry;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ListenerLabel {
    listener: String,
}

/// The metrics of JWKS fetches. Clones share their values.
#[derive(Clone, Default)]
pub struct JwksMetrics {
    keys: Family<ListenerLabel, Gauge>,
    fetches: Family<ListenerLabel, Counter>,
    failing: Family<ListenerLabel, Gauge>,
    /// The failure of each listener's last fetch. Never locked across an await.
    failures: Arc<Mutex<BTreeMap<String, Option<String>>>>,
}

impl JwksMetrics {
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "norn_jwks_keys",
            "Keys with which tokens of OAUTHBEARER are verified",
            self.keys.clone(),
        );
        registry.register(
            "norn_jwks_fetches",
            "Attempts to fetch the keys for OAUTHBEARER from their provider",
            self.fetches.clone(),
        );
        registry.register(
            "norn_jwks_failing",
            "1 while the last attempt to fetch the keys for OAUTHBEARER has failed",
            self.failing.clone(),
        );
    }

    pub fn fetched(&self, listener: &str, keys: usize, failure: Option<String>) {
        let label = ListenerLabel { listener: listener.to_owned() };
        self.keys.get_or_create(&label).set(keys as i64);
        self.fetches.get_or_create(&label).inc();
        self.failing.get_or_create(&label).set(failure.is_some().into());
        self.failures.lock().insert(label.listener, failure);
    }

    /// Lines for the node's health.
    pub fn health_issues(&self) -> Vec<String> {
        self.failures.lock().values().flatten().cloned().collect()
    }
}
