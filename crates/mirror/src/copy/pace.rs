//! Decides how much a copier fetches at a time, and when. This module does no I/O.

use norn_core::token_bucket::TokenBucket;
use norn_env::clock::{Duration, Instant};

/// The maximum wait time of a fetch. The short time applies to a fetch that omits a partition which is about to become ready.
const WAIT: Duration = Duration::from_millis(500);
const SHORT_WAIT: Duration = Duration::from_millis(20);
/// The minimum interval after a small response, per partition in the fetch. A fetch lists all its partitions, including idle
/// ones.
const INTERVAL_PER_PARTITION: Duration = Duration::from_micros(100);
/// A response with more bytes per partition than this justifies its request, so the next fetch follows at once.
const WORTHWHILE_BYTES_PER_PARTITION: u64 = 256;
/// The maximum number of partitions with a backlog that share one response. More would make the writes small.
const SHARING_MAX: u64 = 4;

/// The limits of one fetch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct FetchSize {
    pub bytes: u64,
    pub partition_bytes: u64,
    pub wait: Duration,
}

pub(super) struct Pace {
    buffer_bytes: u64,
    /// This broker's share of the mirror's bytes per second.
    rate: Option<u64>,
    /// The token bucket, which counts fetched bytes in seconds of the rate. An idle mirror accumulates no tokens.
    seconds: TokenBucket,
}

impl Pace {
    pub fn new(buffer_bytes: u64, now: Instant) -> Pace {
        Pace { buffer_bytes, rate: None, seconds: TokenBucket::new(0.0, now) }
    }

    /// Sets the rate. A new rate applies at once, even if the old one would have required a longer pause.
    pub fn set_rate(&mut self, rate: Option<u64>, now: Instant) {
        let rate = rate.map(|rate| rate.max(1));
        if std::mem::replace(&mut self.rate, rate) != rate {
            self.seconds = TokenBucket::new(0.0, now);
        }
    }

    /// Checks that this broker is limited exactly if its mirror is, and to no more than the mirror's rate.
    pub fn assert_share_of(&self, total: Option<u64>) {
        assert_eq!(
            self.rate.is_some(),
            total.is_some(),
            "a broker must be rate-limited exactly when the mirror has a rate limit"
        );
        assert!(
            self.rate <= total.map(|total| total.max(1)),
            "each broker's share of the rate limit must be within the total"
        );
    }

    /// The uncommitted bytes at which a partition is no longer fetched, so that a slow one leaves memory for the others.
    pub fn window_bytes(&self) -> u64 {
        self.buffer_bytes / 4
    }

    /// The earliest time of the next fetch from any broker.
    pub fn allowed_at(&self) -> Instant {
        self.seconds.paid_at(1.0)
    }

    pub fn size(&self, partitions_behind: usize, is_any_missing: bool) -> FetchSize {
        let bytes = (self.buffer_bytes / 8).min(self.rate.map_or(u64::MAX, |rate| rate.div_ceil(4)));
        let partition_bytes = bytes.div_ceil((partitions_behind as u64).clamp(1, SHARING_MAX));
        FetchSize { bytes, partition_bytes, wait: if is_any_missing { SHORT_WAIT } else { WAIT } }
    }

    /// Counts the batches of a response. Returns the earliest time of the next request to its broker.
    pub fn received(&mut self, sent_at: Instant, partitions: usize, bytes: u64) -> Instant {
        if let Some(rate) = self.rate {
            let cost = Duration::from_secs_f64(bytes as f64 / rate as f64);
            self.seconds.refill(1.0, 0.0, sent_at);
            self.seconds.charge(cost.as_secs_f64());
            debug_assert!(
                self.allowed_at() + Duration::from_millis(1) >= sent_at + cost,
                "a fetch must delay the next one in proportion to its bytes, even after an idle period"
            );
        }
        let interval = (INTERVAL_PER_PARTITION * partitions as u32).min(WAIT);
        match bytes {
            0 => sent_at + interval.max(SHORT_WAIT),
            _ if bytes < WORTHWHILE_BYTES_PER_PARTITION * partitions as u64 => sent_at + interval,
            _ => sent_at,
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_env::{clock, testing::run};

    use super::*;

    #[test]
    fn a_batch_above_the_rate_delays_the_next_fetch_until_the_rate_changes() {
        run(|| async {
            let now = clock::now();
            let mut pace = Pace::new(32 << 20, now);
            pace.set_rate(Some(1000), now);
            assert_eq!(pace.size(2, false), FetchSize { bytes: 250, partition_bytes: 125, wait: WAIT });
            pace.received(now, 1, 3000);
            pace.received(now, 1, 1000);
            pace.set_rate(Some(1000), now);
            assert_eq!(pace.allowed_at(), now + Duration::from_secs(4));
            pace.set_rate(None, now);
            assert_eq!(pace.allowed_at(), now);
        });
    }

    #[test]
    fn only_short_responses_are_spaced_out() {
        run(|| async {
            let now = clock::now();
            let pause = |partitions, bytes| Pace::new(32 << 20, now).received(now, partitions, bytes) - now;
            assert_eq!(
                [pause(1, 0), pause(1000, 100), pause(1000, 1 << 20)],
                [20, 100, 0].map(Duration::from_millis)
            );
        });
    }
}
