//! Decides whether another cluster has replaced the source of a mirror, which halts all its topics permanently.

use std::time::{Duration, Instant};

/// The supervisor's record of which cluster answers at the source's addresses.
#[derive(Clone, Debug, Default)]
pub struct Replacement {
    /// Since when only another cluster has answered.
    since: Option<Instant>,
}

impl Replacement {
    pub fn source_answered(&mut self) {
        self.since = None;
    }

    /// Returns whether the topics halt. `since_fetch` is the time since any leader has last fetched from the true source, which
    /// leaders may still reach while the mirror's addresses lead elsewhere.
    pub fn other_answered(
        &mut self,
        now: Instant,
        since_fetch: Option<Duration>,
        tolerance: Duration,
    ) -> bool {
        assert!(
            !tolerance.is_zero(),
            "the tolerance must be positive, so that a single response cannot halt a topic"
        );
        let lasted = now.saturating_duration_since(*self.since.get_or_insert(now));
        if since_fetch.is_some_and(|time| time < lasted) {
            self.since = None;
            return false;
        }
        lasted >= tolerance
    }
}
