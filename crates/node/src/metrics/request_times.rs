//! The histogram of one API's request times. The library's takes a lock for each observation, which all connections would share.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use norn_env::clock::Duration;
use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder, NoLabelSet},
    metrics::{MetricType, TypedMetric},
};

/// Upper bounds of the buckets in seconds.
const BOUNDS: [f64; 13] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0, 30.0, f64::INFINITY];

/// A histogram of request times. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub(super) struct RequestTimes(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    buckets: [AtomicU64; BOUNDS.len()],
    /// The sum in microseconds. Nanoseconds would overflow within days on a node with many waiting fetches.
    sum_us: AtomicU64,
}

impl RequestTimes {
    pub fn observe(&self, time: Duration) {
        let seconds = time.as_secs_f64();
        self.0.buckets[BOUNDS.partition_point(|bound| *bound < seconds)].fetch_add(1, Relaxed);
        self.0.sum_us.fetch_add((seconds * 1e6).round() as u64, Relaxed);
    }
}

impl TypedMetric for RequestTimes {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for RequestTimes {
    fn encode(&self, mut encoder: MetricEncoder) -> Result<(), std::fmt::Error> {
        let counts = self.0.buckets.iter().map(|count| count.load(Relaxed));
        let buckets: Vec<(f64, u64)> = BOUNDS.into_iter().zip(counts).collect();
        let sum = self.0.sum_us.load(Relaxed);
        let count = buckets.iter().map(|(_, count)| count).sum();
        encoder.encode_histogram::<NoLabelSet>(sum as f64 / 1e6, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::{
        encoding::text::encode,
        metrics::histogram::Histogram,
        registry::{Metric, Registry},
    };

    use super::*;

    fn text(metric: impl Metric) -> String {
        let mut registry = Registry::default();
        let mut text = String::new();
        registry.register("time", "Time", metric);
        encode(&mut text, &registry).unwrap();
        text
    }

    #[test]
    fn the_text_is_that_of_the_librarys_histogram() {
        let own = RequestTimes::default();
        let library = Histogram::new(BOUNDS[..12].iter().copied());
        for time in [0, 125, 250, 500, 60_000].map(Duration::from_millis) {
            own.observe(time);
            library.observe(time.as_secs_f64());
        }
        assert_eq!(text(own), text(library));
    }
}
