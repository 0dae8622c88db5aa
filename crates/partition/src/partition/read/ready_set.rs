//! Lists the partitions of a reader that have changed, as epoll's ready list does for sockets. So the cost of a long poll
//! depends on the changes, not on the number of watched partitions.

use std::collections::BTreeSet;

use norn_env::sync::Mutex;
use tokio::sync::Notify;

/// The partitions of one reader that changed since its last call of `take`, by the slot numbers that it gave them.
#[derive(Debug, Default)]
pub struct ReadySet {
    slots: Mutex<BTreeSet<u32>>,
    wake: Notify,
}

impl ReadySet {
    /// Adds a slot. Wakes the reader unless the slot is already in the set.
    pub fn add(&self, slot: u32) {
        let is_new = self.slots.lock().insert(slot);
        if is_new {
            self.wake.notify_one();
        }
    }

    pub fn contains(&self, slot: u32) -> bool {
        self.slots.lock().contains(&slot)
    }

    /// Returns the slots, and empties the set.
    pub fn take(&self) -> BTreeSet<u32> {
        std::mem::take(&mut *self.slots.lock())
    }

    /// Waits for a change. `Notify` keeps one permit, so a change between `take` and this call is not lost.
    pub async fn changed(&self) {
        self.wake.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ready_set_contains_each_changed_slot_once() {
        let set = ReadySet::default();
        set.add(3);
        set.add(1);
        set.add(3);
        assert_eq!(set.take().into_iter().collect::<Vec<_>>(), [1, 3]);
        assert!(set.take().is_empty());
    }
}
