//! Detects when a leader retries an ISR change. Each request that takes effect starts a new partition epoch.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_core::metadata::PartitionEpoch;
use norn_protocol::types::PartitionId;

/// A leader pauses for half of this time. A later request has a reason of its own.
const REPEATED_WITHIN: Duration = Duration::from_secs(1);

struct Series {
    epoch: PartitionEpoch,
    first_at: Duration,
    last_at: Duration,
}

/// The latest series of requests of each partition.
#[derive(Default)]
pub(super) struct IsrRequests(BTreeMap<PartitionId, Series>);

impl IsrRequests {
    /// Notes a request, and returns for how long the leader has been asking.
    pub fn add(&mut self, partition: PartitionId, epoch: PartitionEpoch, now: Duration) -> Duration {
        let earlier = self.0.get(&partition);
        let repeated =
            earlier.filter(|series| series.epoch == epoch && now <= series.last_at + REPEATED_WITHIN);
        let first_at = repeated.map_or(now, |series| series.first_at);
        self.0.insert(partition, Series { epoch, first_at, last_at: now });
        now - first_at
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn requests_add_up_until_a_new_epoch_or_a_long_break() {
        let partition = PartitionId::new(TopicId::NONE, PartitionIndex(0));
        let mut requests = IsrRequests::default();
        for (epoch, at_ms, waited_ms) in
            [(1, 100, 0), (1, 600, 500), (1, 1_100, 1_000), (2, 1_200, 0), (2, 9_000, 0)]
        {
            let waited = requests.add(partition, PartitionEpoch(epoch), Duration::from_millis(at_ms));
            assert_eq!(waited, Duration::from_millis(waited_ms));
        }
    }
}
