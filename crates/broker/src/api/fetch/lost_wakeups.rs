//! Shows the simulator a long poll that a partition with news has not woken.
//!
//! A partition wakes its readers as it publishes, so no race explains that. Each wait is inspected, since another partition usually
//! ends it before the deadline.

use norn_env::{
    clock::Duration,
    rescue::{Kind, Work},
};

use super::{
    collect::{reported_state, Collector},
    subscription::{ReportedState, Subscriptions},
};
use crate::partition::{awaits_partition, View};

/// Bounds the cost for a session with thousands of idle partitions.
const INSPECTED_MAX: usize = 64;

/// Reports the partitions whose news are neither in the response nor announced.
pub(super) fn report(subscriptions: &Subscriptions, collector: &Collector) {
    let ready = subscriptions.ready();
    for (slot, subscription) in subscriptions.slots().iter().take(INSPECTED_MAX) {
        let Ok(partition) = &subscription.partition else { continue };
        let collected = collector.partitions.get(slot).map(|(_, read)| reported_state(read));
        let Some(known) = collected.or(subscription.reported) else { continue };
        if known.error.is_none() && !ready.contains(*slot) && has_news(&partition.view(), known) {
            Work::new("answer a Fetch", awaits_partition(partition.id()))
                .report(Kind::LostWakeup, Duration::ZERO);
        }
    }
}

/// Whether the partition has ceased to serve, or has other offsets than its client knows.
fn has_news(view: &View, known: ReportedState) -> bool {
    let serves = view.unavailable.is_none() || view.reads.following.is_some();
    !serves
        || view.high_watermark != known.high_watermark
        || view.last_stable != known.last_stable
        || view.log_start != known.log_start
}
