//! Invariants of a share session after each long poll. Only debug builds check them.

use super::Session;

/// The most slots that are checked.
const SLOTS_MAX: usize = 64;

impl Session {
    pub(super) fn check_invariants(&self) {
        assert_eq!(self.by_id.len(), self.slots.len(), "each partition of a session has one slot");
        for number in self.forgotten.iter().chain(&self.pending).take(SLOTS_MAX) {
            assert!(
                self.slots.contains_key(number),
                "a removed partition must leave no reference to its slot"
            );
        }
        for (number, slot) in self.slots.iter().take(SLOTS_MAX) {
            assert_eq!(
                self.by_id.get(&slot.id),
                Some(number),
                "the index by partition id must point to the partition's slot"
            );
            if self.forgotten.contains(number) {
                assert!(
                    !self.pending.contains(number),
                    "a forgotten partition must not be polled for records"
                );
                assert!(
                    slot.locked_until.is_some(),
                    "a forgotten partition may stay in the session only while it has locks"
                );
            } else if slot.link.is_none() || slot.reported.is_some() {
                assert!(
                    self.pending.contains(number),
                    "a partition without a link, or that reported an error, must be polled again"
                );
            }
        }
    }
}
