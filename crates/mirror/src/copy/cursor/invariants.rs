//! Invariants of a cursor, and the work that its state requires of the copier. Only debug builds use this.

use norn_env::clock::{self, Instant};
use norn_protocol::types::Offset;

use super::{Cursor, Progress, SLOW_PAUSE_MAX, Stage};

impl Cursor {
    pub fn check_invariants(&self) {
        let check = |holds: bool, rule: &str| assert!(holds, "{rule}: {}", self.local);
        let can_ask = self.at.is_some() && self.leader.is_some();
        check(self.at.is_none() || self.read.is_some(), "a position must come from a read of the local log");
        check(self.appends == 0 || self.at.is_some(), "appends count only with their position");
        check(self.appends > 0 || self.append_bytes == 0, "only appends under way fill the window");
        check(
            self.exchange.is_none() || can_ask,
            "a request in flight requires a known position and a known leader",
        );
        check(
            self.stage != Stage::Checked || can_ask,
            "a completed check requires a known position and a known leader",
        );
        check(self.group_max > 0, "a fetch must be able to include at least one partition");

        let is_failing = self.failing_since.is_some();
        check(is_failing == self.progress.error.is_some(), "an error is shown for as long as it lasts");
        check(is_failing || !self.is_rejected, "a rejection by the log counts as a failure");
        check(is_failing || !self.attempts.has_lasting(), "a success resets the count of lasting errors");
        check(
            is_failing || !matches!(self.stage, Stage::Suspected(_)),
            "a suspected divergence must count as a failure",
        );
        let pause = self.retry_at.saturating_duration_since(clock::now());
        check(is_failing || pause.is_zero(), "only a failing partition may be paused");
        check(pause <= SLOW_PAUSE_MAX, "the retry backoff must stay within its limit");

        let Progress { source_end, source_stable, contact_at, .. } = &self.progress;
        let known = [source_end.is_some(), source_stable.is_some()];
        check(known == [contact_at.is_some(); 2], "a fetch shows its time and both ends of the source");
        check(self.appends == 0 || self.served > 0, "a partition that has got records loses its turn");
    }

    /// Whether the cursor waits for the read of its position.
    pub fn is_reading(&self) -> bool {
        self.read.is_some() && self.at.is_none()
    }

    /// The number of appends and trims whose outcomes the cursor waits for.
    pub fn awaited_writes(&self) -> usize {
        self.appends + usize::from(self.is_trimming)
    }

    /// Returns whether any backoff after a failure has elapsed.
    pub fn is_due(&self, now: Instant) -> bool {
        self.retry_at <= now
    }

    pub fn is_suspected(&self) -> bool {
        matches!(self.stage, Stage::Suspected(_))
    }

    /// Returns whether the cursor is waiting only for a response from its leader.
    pub fn is_unserved(&self, now: Instant) -> bool {
        let is_idle = self.exchange.is_none() && self.appends == 0;
        is_idle && self.at.is_some() && self.is_due(now) && !self.is_suspected()
    }

    /// Whether the source is known to have deleted this offset.
    pub fn has_source_deleted(&self, offset: Offset) -> bool {
        offset < self.source_start
    }
}
