//! The behaviour of the simulated OAuth identity provider over time.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::check::event::Span;

/// The schedule of key rotations and outages. Key 0 is always published. Each rotation publishes a new key and retires the key
/// from two rotations earlier.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderPlan {
    /// The times of the key rotations, in order.
    pub rotations_ms: Vec<u64>,
    /// The periods in which the provider serves no key set.
    pub outages_ms: Vec<Range<u64>>,
    /// The interval at which brokers refresh the keys.
    pub refresh_ms: u64,
}

impl ProviderPlan {
    /// Returns the number of the newest key published by `at`.
    pub fn newest_key(&self, at: Duration) -> usize {
        self.rotations_ms.partition_point(|ms| Duration::from_millis(*ms) <= at)
    }

    pub fn publishes(&self, key: usize, at: Duration) -> bool {
        key == 0 || (key..key + 2).contains(&self.newest_key(at))
    }

    /// Whether no outage overlaps the span.
    pub fn is_up(&self, span: Span) -> bool {
        let time = Duration::from_millis;
        self.outages_ms.iter().all(|ms| span.done < time(ms.start) || time(ms.end) <= span.sent)
    }
}
