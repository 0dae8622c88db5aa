//! The token bucket behind every rate limit: quotas, replication throttles, mirrors and reads of tiered records.
//!
//! Work is charged after it is done, since a batch cannot be split and its size is known only once it is read. So a bucket can go
//! into debt, and its owner waits until the debt is paid.

use std::ops::Sub;
use std::time::{Duration, Instant};

/// A balance of tokens that grows with time. The owner chooses their unit, and passes the rate to each refill, since rates change.
#[derive(Clone, Debug)]
pub struct TokenBucket<Time = Instant> {
    balance: f64,
    refilled_at: Time,
}

impl<Time: Copy + Ord + Sub<Output = Duration>> TokenBucket<Time> {
    pub fn new(balance: f64, now: Time) -> Self {
        TokenBucket { balance, refilled_at: now }
    }

    /// The saved tokens. A debt is negative.
    pub fn balance(&self) -> f64 {
        self.balance
    }

    /// Adds the tokens of the time since the last refill, up to a balance of `savings_max`. An earlier time adds nothing.
    pub fn refill(&mut self, per_second: f64, savings_max: f64, now: Time) {
        let now = now.max(self.refilled_at);
        let elapsed = now - self.refilled_at;
        self.refilled_at = now;
        self.credit(per_second * elapsed.as_secs_f64(), savings_max);
    }

    pub fn charge(&mut self, tokens: f64) {
        self.balance -= tokens;
    }

    /// Adds tokens up to a balance of `balance_max`. A balance that is already higher stays.
    pub(crate) fn credit(&mut self, tokens: f64, balance_max: f64) {
        debug_assert!(tokens >= 0.0, "a credit never lowers the balance");
        if self.balance < balance_max {
            self.balance = (self.balance + tokens).min(balance_max);
        }
    }

    /// Forgives the part of the debt above `debt_max`.
    pub(crate) fn limit_debt(&mut self, debt_max: f64) {
        self.balance = self.balance.max(-debt_max);
    }

    /// Drops the savings above `savings_max`.
    pub fn limit_savings(&mut self, savings_max: f64) {
        self.balance = self.balance.min(savings_max);
    }
}

impl TokenBucket {
    /// The time at which a positive rate has paid the debt.
    pub fn paid_at(&self, per_second: f64) -> Instant {
        if self.balance >= 0.0 {
            return self.refilled_at;
        }
        self.refilled_at + Duration::from_secs_f64(-self.balance / per_second)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn no_time_is_paid_twice() {
        let mut bucket = TokenBucket::new(0.0, Duration::ZERO);
        for seconds in [3, 1, 3] {
            bucket.refill(10.0, 100.0, seconds * SECOND);
            assert_eq!(bucket.balance(), 30.0);
        }
    }

    #[test]
    fn a_refill_keeps_a_credit_and_only_the_limits_cut_the_balance() {
        let mut bucket = TokenBucket::new(0.0, Duration::ZERO);
        bucket.credit(900.0, 500.0);
        bucket.refill(10.0, 100.0, SECOND);
        assert_eq!(bucket.balance(), 500.0);

        bucket.limit_savings(100.0);
        bucket.charge(400.0);
        assert_eq!(bucket.balance(), -300.0);
        bucket.limit_debt(50.0);
        assert_eq!(bucket.balance(), -50.0);
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn an_eager_sender_gets_its_savings_and_then_the_rate(
            rate in 1.0..1e10_f64,
            batch_seconds in 0.05..5.0_f64,
            steps_ms in prop::collection::vec(0..1_000_u64, 1..100),
        ) {
            let idle = 60 * SECOND;
            let mut bucket = TokenBucket::new(0.0, Duration::ZERO);
            let mut busy = Duration::ZERO;
            let mut sent_seconds = 0.0;
            for step_ms in steps_ms {
                bucket.refill(rate, rate, idle + busy);
                while bucket.balance() >= 0.0 {
                    bucket.charge(batch_seconds * rate);
                    sent_seconds += batch_seconds;
                }

                let excess = sent_seconds - (SECOND + busy).as_secs_f64();
                prop_assert!((-1e-6..batch_seconds + 1e-6).contains(&excess), "{}", excess);
                busy += Duration::from_millis(step_ms);
            }
        }
    }
}
