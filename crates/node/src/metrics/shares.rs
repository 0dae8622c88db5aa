//! The records that this broker has delivered to share groups, and what became of them.

use std::fmt;

use norn_env::budget::Budget;
use prometheus_client::{
    collector::Collector, encoding::DescriptorEncoder, metrics::counter::Counter, registry::Registry,
};

use super::gauges::encode_gauges;

#[derive(Default)]
pub struct ShareMetrics {
    pub acquired: Counter,
    pub accepted: Counter,
    pub released: Counter,
    pub rejected: Counter,
    pub renewed: Counter,
    pub lock_timeouts: Counter,
    pub archived: Counter,
    pub rejected_sessions: Counter,
}

impl ShareMetrics {
    pub fn register(&self, registry: &mut Registry) {
        let counters = [
            ("acquired_records", "Deliveries of records to members of share groups", &self.acquired),
            ("accepted_records", "Records that members of share groups have accepted", &self.accepted),
            ("released_records", "Records that members of share groups have released", &self.released),
            ("rejected_records", "Records that members of share groups have rejected", &self.rejected),
            (
                "renewed_locks",
                "Renewals of locks by members of share groups, one for each record",
                &self.renewed,
            ),
            ("expired_locks", "Records whose member has not acknowledged them in time", &self.lock_timeouts),
            (
                "exhausted_records",
                "Records that a share group archived because they reached the delivery limit",
                &self.archived,
            ),
            (
                "rejected_sessions",
                "Share sessions rejected because of group.share.max.share.sessions",
                &self.rejected_sessions,
            ),
        ];
        for (name, help, counter) in counters {
            registry.register(format!("norn_share_{name}"), help, counter.clone());
        }
    }
}

/// The gauges of share sessions and share-partitions. Each session or share-partition holds one permit of its budget.
#[derive(Debug)]
pub struct ShareGauges {
    pub sessions: Budget,
    pub partitions: Budget,
}

impl Collector for ShareGauges {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let gauges = [
            ("norn_share_sessions", "Open share sessions", &self.sessions),
            (
                "norn_share_partitions",
                "Share-partitions that this broker leads and sessions use",
                &self.partitions,
            ),
        ];
        encode_gauges(
            &mut encoder,
            gauges.map(|(name, help, budget)| (name, help, budget.in_flight() as i64)),
        )
    }
}
