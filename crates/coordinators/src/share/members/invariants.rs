//! Invariants of the members of a share-partition. Only debug builds check them.

use norn_core::share::Holder;

use super::Members;

/// The most waiting members that are looked up.
const CHECKED_MAX: usize = 16;

impl Members {
    pub fn check_invariants(&self) {
        assert_eq!(
            self.members.len(),
            self.departures.len(),
            "each member must have exactly one departure signal"
        );
        assert_eq!(
            self.waiting.len(),
            self.is_waiting.len(),
            "each waiting member must be queued exactly once"
        );
        for holder in self.postponed.iter().chain(&self.waiting).take(CHECKED_MAX) {
            assert!(
                self.members.contains_key(holder),
                "a member that has left must not be in the wait queue"
            );
        }
    }

    pub fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    pub fn is_waiting_or_woken(&self, holder: Holder) -> bool {
        self.is_waiting.contains(&holder)
            || self.waker(holder).is_some_and(|waker| waker.ready.contains(waker.slot))
    }
}
