//! Decides when a request to the object store is retried, and when its failure is final.
//!
//! All times count from the first attempt. The caller ends the request at the first response that a retry cannot change.

use std::time::Duration;

/// The maximum number of failed attempts. If a fifth of all attempts fail, one request in 200 million reaches it.
const FAILURES_MAX: u32 = 12;
/// The backoff doubles between these bounds. The delays add up to at most 1.6 s, after which the caller gets the store's error.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// An attempt has stalled after this time, plus the time for its bytes at [`EXPECTED_BYTES_PER_MS`].
const STALLED_AFTER: Duration = Duration::from_secs(1);
const EXPECTED_BYTES_PER_MS: u64 = 1000;

/// The attempts of one request.
#[derive(Clone, Debug)]
pub struct Attempts {
    deadline: Duration,
    /// How long the newest attempt may stay unanswered before another one is sent. `None` if the request waits until its deadline.
    stalled_after: Option<Duration>,
    next: Next,
    failures: u32,
    has_missed: bool,
}

/// When and why the next attempt is due.
#[derive(Clone, Copy, Debug)]
enum Next {
    Never,
    AfterFailure(Duration),
    AfterStall(Duration),
}

impl Attempts {
    /// A request whose first attempt has just been sent. It is retried only after a failure.
    pub fn new(deadline: Duration) -> Attempts {
        Attempts { deadline, stalled_after: None, next: Next::Never, failures: 0, has_missed: false }
    }

    /// As [`Attempts::new`], for a request of this size that is also retried when it stalls.
    pub fn hedged(deadline: Duration, bytes: u64) -> Attempts {
        let stalled_after = STALLED_AFTER + Duration::from_millis(bytes / EXPECTED_BYTES_PER_MS);
        Attempts {
            stalled_after: Some(stalled_after),
            next: Next::AfterStall(stalled_after),
            ..Attempts::new(deadline)
        }
    }

    /// When to call [`Attempts::sends`]. `None` if only the attempts in flight can still succeed.
    pub fn due(&self) -> Option<Duration> {
        match self.next {
            Next::AfterFailure(due) | Next::AfterStall(due) if due < self.deadline => Some(due),
            _ => None,
        }
    }

    /// The next attempt is due. Returns whether to send it: a process that was paused beyond the deadline sends nothing.
    pub fn sends(&mut self, now: Duration) -> bool {
        assert!(self.due().is_some(), "an attempt is due");
        if now >= self.deadline {
            self.next = Next::Never;
            return false;
        }

        // The store may just be slow, so each further attempt gets twice as long.
        if let Next::AfterStall(_) = self.next {
            self.stalled_after = self.stalled_after.map(|after| after * 2);
        }
        self.await_response(now);
        true
    }

    /// Records a failed or throttled attempt. Returns whether the request is retried.
    pub fn survives_failure(&mut self, now: Duration, random: u8) -> bool {
        assert!(self.failures < FAILURES_MAX, "a request must not be retried after its last allowed failure");
        let half_pause = (PAUSE_MIN * 2u32.pow(self.failures)).min(PAUSE_MAX) / 2;
        let jitter = half_pause * u32::from(random) / u32::from(u8::MAX);
        self.next = Next::AfterFailure(now + half_pause + jitter);
        self.failures += 1;
        debug_assert!(
            self.due().unwrap_or(self.deadline) <= now + PAUSE_MAX,
            "after a failure, the next attempt or the deadline must come within the maximum backoff"
        );
        self.failures < FAILURES_MAX
    }

    /// Records that an attempt did not find the object. Returns whether to confirm that with a new attempt, which replaces all
    /// attempts in flight.
    pub fn doubts_miss(&mut self, now: Duration) -> bool {
        self.await_response(now);
        !std::mem::replace(&mut self.has_missed, true)
    }

    fn await_response(&mut self, now: Duration) {
        self.next = self.stalled_after.map_or(Next::Never, |after| Next::AfterStall(now + after));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);

    /// The seconds at which a request that gets no response is sent again.
    fn repetitions(mut attempts: Attempts) -> Vec<u64> {
        let mut seconds = vec![];
        while let Some(due) = attempts.due() {
            assert!(attempts.sends(due));
            seconds.push(due.as_secs());
        }
        seconds
    }

    #[test]
    fn a_stalled_request_is_sent_again_ever_more_rarely_and_later_if_it_is_large() {
        assert_eq!(repetitions(Attempts::hedged(MINUTE, 300)), [1, 3, 7, 15, 31]);
        assert_eq!(repetitions(Attempts::hedged(MINUTE, 8_000_000)), [9, 27]);
        assert!(repetitions(Attempts::new(MINUTE)).is_empty());
    }

    #[test]
    fn only_the_second_miss_counts_and_a_failure_confirms_none() {
        let mut attempts = Attempts::hedged(MINUTE, 0);
        assert!(attempts.survives_failure(Duration::ZERO, 0));
        assert!(attempts.sends(SECOND));
        assert!(attempts.doubts_miss(SECOND));
        assert_eq!(attempts.due(), Some(2 * SECOND));
        assert!(attempts.survives_failure(SECOND, 0));
        assert!(attempts.sends(2 * SECOND));
        assert!(!attempts.doubts_miss(2 * SECOND));
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn a_store_that_is_down_is_queried_twelve_times_within_two_seconds(randoms in any::<[u8; 11]>()) {
            let mut attempts = Attempts::hedged(MINUTE, 0);
            let mut now = Duration::ZERO;
            for random in randoms {
                prop_assert!(attempts.survives_failure(now, random));
                now = attempts.due().unwrap();
                prop_assert!(attempts.sends(now));
            }
            prop_assert!(!attempts.survives_failure(now, 0));
            prop_assert!(SECOND / 2 < now && now < 2 * SECOND);
        }

        #[test]
        fn each_attempt_follows_a_pause_and_precedes_the_deadline(
            deadline_ms in 0..20_000u64,
            steps in prop::collection::vec((any::<Option<u8>>(), 0..2000u64), 20),
        ) {
            let deadline = Duration::from_millis(deadline_ms);
            let mut attempts = Attempts::hedged(deadline, 0);
            let mut now = Duration::ZERO;
            for (failure, late_ms) in steps {
                if failure.is_some_and(|random| !attempts.survives_failure(now, random)) {
                    break;
                }
                let Some(due) = attempts.due() else { break };
                prop_assert!(now < due && due < deadline);
                now = due + Duration::from_millis(late_ms);
                prop_assert_eq!(attempts.sends(now), now < deadline);
            }
        }
    }
}
