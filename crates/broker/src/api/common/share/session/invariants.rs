//! What holds for a share session after each long poll. Only debug builds check this.

use super::Session;

/// The most slots that are checked.
const SLOTS_MAX: usize = 64;

impl Session {
    pub(super) fn check_invariants(&self) {
        assert_eq!(self.by_id.len(), self.slots.len(), "each partition of a session has one slot");
        for number in self.forgotten.iter().chain(&self.pending).take(SLOTS_MAX) {
            assert!(self.slots.contains_key(number), "a removed partition leaves nothing behind");
        }
        for (number, slot) in self.slots.iter().take(SLOTS_MAX) {
            assert_eq!(self.by_id.get(&slot.id), Some(number), "acknowledgements find their slot");
            if self.forgotten.contains(number) {
                assert!(!self.pending.contains(number), "a forgotten partition gives no records");
                assert!(slot.locked_until.is_some(), "a forgotten partition stays only for its locks");
            } else if slot.link.is_none() || slot.reported.is_some() {
                assert!(self.pending.contains(number), "a partition that wakes nobody is asked again");
            }
        }
    }
}
