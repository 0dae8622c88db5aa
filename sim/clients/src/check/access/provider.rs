//! What the identity provider of a world does, as a function of the history's time.

use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::check::event::Span;

/// Key 0 is always published. Each rotation publishes the next key, and retires the one before the last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderPlan {
    /// The times of the key rotations, in order.
    pub rotations_ms: Vec<u64>,
    /// The periods in which the provider serves no key set.
    pub outages_ms: Vec<Range<u64>>,
    /// How often the brokers fetch the keys without a reason.
    pub refresh_ms: u64,
}

impl ProviderPlan {
    /// The number of the last key that was published by then.
    pub fn newest_key(&self, at: Duration) -> usize {
        self.rotations_ms.partition_point(|ms| Duration::from_millis(*ms) <= at)
    }

    pub fn publishes(&self, key: usize, at: Duration) -> bool {
        key == 0 || (key..key + 2).contains(&self.newest_key(at))
    }

    /// Whether no outage meets the span.
    pub fn is_up(&self, span: Span) -> bool {
        let time = Duration::from_millis;
        self.outages_ms.iter().all(|ms| span.done < time(ms.start) || time(ms.end) <= span.sent)
    }
}
