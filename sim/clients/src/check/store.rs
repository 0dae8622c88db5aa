//! Tolerates object store failures, but only for reads of records that are no longer on the broker's disks.
//!
//! `tier-isolated`: while the store fails, remote reads return an error or no records, and all other requests finish in time.
//! Remote reads respect the size limits of a Fetch and the memory limit of the cache.
//!
//! Such a read may get KAFKA_STORAGE_ERROR or no records. A Fetch may take 0.5 s longer, and an offset search
//! 5 s longer.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{CheckContext, Event, Log, Route, Span, Subject, latency, timeouts};

/// How long a Fetch waits for the store beyond its `max_wait_ms`, and how long a search does.
const FETCH_WAITS: Duration = Duration::from_millis(500);
const SEARCH_WAITS: Duration = Duration::from_secs(5);
/// The number of sequential requests to a healthy store that one read may need.
const ROUND_TRIPS: u32 = 8;

/// The behaviour of the object store in a run. This is known only in simulated runs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoreFacts {
    pub latency_max: Duration,
    /// When the reads of each broker may have been slow, or have failed.
    pub faults: Vec<(usize, RangeInclusive<Duration>)>,
    pub local_starts: Vec<LocalStart>,
}

/// A local log start offset. From `at` on, a replica of a tiered partition has no local records below `start`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LocalStart {
    pub broker: usize,
    pub topic: String,
    /// The topic's id, as Kafka prints it.
    pub topic_id: String,
    pub partition: i32,
    pub start: i64,
    pub at: Duration,
}

impl StoreFacts {
    /// The delay that the store may have added to a request.
    pub(super) fn delay(&self, route: &Route, span: Span) -> Duration {
        let waits = self.waits_max(route, span).unwrap_or_default();
        if self.has_fault(route.broker, span) { waits } else { waits.min(self.latency_max * ROUND_TRIPS) }
    }

    /// Whether the request needed the store while the store was failing.
    pub(super) fn may_fail(&self, route: &Route, span: Span) -> bool {
        self.has_fault(route.broker, span) && self.waits_max(route, span).is_some()
    }

    fn has_fault(&self, broker: Option<usize>, span: Span) -> bool {
        let mut own = self.faults.iter().filter(|(its, _)| broker.is_none_or(|broker| broker == *its));
        own.any(|(_, at)| *at.start() <= span.done && span.sent <= *at.end())
    }

    /// How long the request may wait for the store; `None` if its broker's disks had all that it needs.
    fn waits_max(&self, route: &Route, span: Span) -> Option<Duration> {
        let is_remote = |topic: &String, partition: i32, offset: i64| {
            let mut starts = self
                .local_starts
                .iter()
                .filter(|start| start.at <= span.done && route.broker.is_none_or(|own| own == start.broker));
            starts.any(|start| {
                start.partition == partition
                    && offset < start.start
                    && [&start.topic, &start.topic_id].contains(&topic)
            })
        };
        let waits = route.needs.iter().filter_map(|need| match need {
            Subject::Record(topic, partition, offset) => {
                is_remote(topic, *partition, *offset).then_some(FETCH_WAITS)
            }
            Subject::Search(topic, partition) => is_remote(topic, *partition, 0).then_some(SEARCH_WAITS),
            _ => None,
        });
        waits.max()
    }
}

pub fn check(log: &Log<'_>, ctx: &CheckContext) -> Vec<String> {
    let Some(store) = &ctx.store else { return vec![] };
    let mut delayed = vec![];
    let mut found = vec![];
    for event in log.events {
        match event {
            Event::Late { span, .. } | Event::TimedOut { span, .. } if store.has_fault(None, *span) => {
                delayed.push(event.clone())
            }
            Event::TooLarge { what, bytes, limit, at } => found.push(format!(
                "{what} has {bytes} bytes at {:.3} s, but its limit is {limit}",
                at.as_secs_f64()
            )),
            _ => {}
        }
    }

    let delayed = Log::new(&delayed);
    let delays = [latency::check(&delayed, ctx), timeouts::check(&delayed, ctx)].concat();
    found.extend(delays.into_iter().map(|detail| format!("while the object store was failing, {detail}")));
    found
}

#[cfg(test)]
mod tests {
    use super::super::testing::{ctx, secs, span, verdict_in};
    use super::*;

    #[test]
    fn a_failing_store_delays_only_the_reads_below_the_local_start_of_their_broker() {
        let topic = || "t".to_owned();
        let start = LocalStart {
            broker: 0,
            topic: topic(),
            topic_id: String::new(),
            partition: 0,
            start: 50,
            at: secs(1),
        };
        let faults = vec![(0, secs(10)..=secs(20)), (1, secs(10)..=secs(20))];
        let store = Some(StoreFacts { faults, local_starts: vec![start], ..StoreFacts::default() });
        let ctx = CheckContext { store, latencies_max: [Duration::from_millis(600); 2], ..ctx() };
        let findings = |broker, need, done| {
            let route = Route::new(Some(broker), need);
            let span = span(11, done);
            let late = Event::Late {
                client: 1,
                what: String::new(),
                allowed: Duration::ZERO,
                span,
                bytes: 0,
                route,
            };
            verdict_in(check, &[late], &ctx)
        };
        assert_eq!(findings(0, Subject::Record(topic(), 0, 49), 12), 0);
        assert_eq!(findings(0, Subject::Search(topic(), 0), 15), 0);
        assert_eq!(findings(0, Subject::Record(topic(), 0, 49), 15), 1);
        assert_eq!(findings(0, Subject::Record(topic(), 0, 50), 12), 1);
        assert_eq!(findings(1, Subject::Record(topic(), 0, 49), 12), 1);
        assert_eq!(findings(0, Subject::Partition(topic(), 0), 12), 1);
    }
}
