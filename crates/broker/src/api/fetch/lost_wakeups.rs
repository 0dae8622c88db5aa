//! Reports missed wake-ups to the simulator: long polls that were not woken although a partition has changed.
//!
//! A partition wakes its readers when it publishes its view, so no race can explain a missed wake-up. Every wait is inspected,
//! not only those that time out, because another partition usually ends the wait first.

use norn_env::{
    clock::Duration,
    stall::{Kind, Work},
};
use norn_partition::partition::{View, awaits_partition};

use super::{
    collect::{Collector, reported_state},
    subscription::{ReportedState, Subscriptions},
};

/// Bounds the cost for a session with thousands of idle partitions.
const INSPECTED_MAX: usize = 64;

/// Reports the partitions that have changed, but are neither up to date in the response nor in the ready set.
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

/// Returns whether the partition has stopped serving reads, or its offsets differ from those that the client knows.
fn has_news(view: &View, known: ReportedState) -> bool {
    let serves = view.unavailable.is_none() || view.reads.following.is_some();
    !serves
        || view.high_watermark != known.high_watermark
        || view.last_stable != known.last_stable
        || view.log_start != known.log_start
}
