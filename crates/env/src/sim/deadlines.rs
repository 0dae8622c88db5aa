//! A queue of values by deadline, in which most values are removed before they are due.
//!
//! A removal leaves the key in the heap, and so needs no search. Such stale keys are skipped at the top, and purged when they dominate.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Instant;

use slab::Slab;

/// The heap is purged when it has more than this number of keys for each value.
const KEYS_PER_VALUE_MAX: usize = 3;

/// Identifies a value. Keys are ordered by deadline, and then by insertion.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    at: Instant,
    number: u64,
    slot: usize,
}

struct Entry<T> {
    /// The number of the insertion, which tells this entry from earlier ones in its slot.
    number: u64,
    value: T,
}

impl Key {
    fn is_in<T>(&self, entries: &Slab<Entry<T>>) -> bool {
        entries.get(self.slot).is_some_and(|entry| entry.number == self.number)
    }
}

pub(super) struct Deadlines<T> {
    insertions: u64,
    keys: BinaryHeap<Reverse<Key>>,
    entries: Slab<Entry<T>>,
}

impl<T> Deadlines<T> {
    pub(super) fn new() -> Self {
        Self { insertions: 0, keys: BinaryHeap::new(), entries: Slab::new() }
    }

    pub(super) fn insert(&mut self, at: Instant, value: T) -> Key {
        if self.keys.len() > KEYS_PER_VALUE_MAX * self.len() {
            self.keys.retain(|key| key.0.is_in(&self.entries));
        }

        self.insertions += 1;
        let number = self.insertions;
        let slot = self.entries.insert(Entry { number, value });
        let key = Key { at, number, slot };
        self.keys.push(Reverse(key));
        key
    }

    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut T> {
        let entry = self.entries.get_mut(key.slot).filter(|entry| entry.number == key.number)?;
        Some(&mut entry.value)
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<T> {
        key.is_in(&self.entries).then(|| self.entries.remove(key.slot).value)
    }

    /// The earliest deadline of any value.
    pub(super) fn earliest(&mut self) -> Option<Instant> {
        loop {
            let Reverse(first) = self.keys.peek()?;
            if first.is_in(&self.entries) {
                return Some(first.at);
            }
            self.keys.pop();
        }
    }

    /// Removes the first value, if its deadline is `now` or earlier.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<T> {
        if self.earliest()? > now {
            return None;
        }
        let Reverse(first) = self.keys.pop()?;
        self.remove(first)
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;
    use crate::seeded::Stream;

    #[test]
    fn the_queue_behaves_as_a_sorted_map() {
        let rng = Stream::detached(1, "deadlines");
        let mut now = crate::clock::now();
        let mut queue = Deadlines::new();
        let mut model = BTreeMap::new();
        let mut inserted = vec![];
        for value in 0..2_000_usize {
            let at = now + Duration::from_secs(rng.below(100));
            inserted.push((queue.insert(at, value), (at, value)));
            model.insert((at, value), value);
            assert!(queue.keys.len() <= KEYS_PER_VALUE_MAX * model.len());

            // Many of these keys are stale, and their slots have other values.
            for _ in 0..3 {
                let (key, in_model) = rng.pick(&inserted[value.saturating_sub(10)..]);
                assert_eq!(queue.get_mut(*key), model.get_mut(in_model));
                assert_eq!(queue.remove(*key), model.remove(in_model));
            }

            now += Duration::from_secs(rng.below(2));
            let due = model.first_entry().filter(|first| first.key().0 <= now);
            assert_eq!(queue.take_due(now), due.map(|first| first.remove()));
            assert_eq!(queue.earliest(), model.keys().next().map(|(at, _)| *at));
        }
    }
}
