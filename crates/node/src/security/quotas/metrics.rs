//! Counts throttled requests by the kind of quota. Users and client ids are not used as labels, since clients choose them.

use std::{sync::atomic::AtomicU64, time::Duration};

use norn_core::quota::QuotaKind;
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

type Label = [(&'static str, &'static str); 1];

#[derive(Default)]
pub(super) struct QuotaMetrics {
    throttled: Family<Label, Counter>,
    seconds: Family<Label, Counter<f64, AtomicU64>>,
    pub buckets: Gauge,
}

impl QuotaMetrics {
    pub fn register(&self, registry: &mut Registry) {
        for kind in QuotaKind::ALL {
            self.add(kind, 0, Duration::ZERO);
        }
        let help = "Requests and new connections that a quota has delayed or rejected";
        registry.register("norn_quota_throttled", help, self.throttled.clone());
        let help = "Time that clients were throttled by quotas";
        registry.register("norn_quota_throttle_seconds", help, self.seconds.clone());
        let help = "Users, client ids and addresses whose quota usage this broker tracks";
        registry.register("norn_quota_buckets", help, self.buckets.clone());
    }

    pub fn throttled(&self, kind: QuotaKind, delay: Duration) {
        self.add(kind, 1, delay);
    }

    fn add(&self, kind: QuotaKind, count: u64, delay: Duration) {
        let label = [("quota", kind.key())];
        self.throttled.get_or_create(&label).inc_by(count);
        self.seconds.get_or_create(&label).inc_by(delay.as_secs_f64());
    }
}
