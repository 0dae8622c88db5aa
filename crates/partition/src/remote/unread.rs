//! Remembers the chunks that were evicted before they were read. A new request for such a chunk shows that its reader is slow,
//! but still connected.

use std::collections::{BTreeMap, VecDeque};

use norn_env::clock::{Duration, Instant};

/// How long an eviction is remembered. A slow reader may need three requests to get back to its chunk, by way of the manifest
/// and the footer.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);
/// The maximum number of remembered keys. They take about 3 MB, and correspond to 16 GiB of chunks.
const KEYS_MAX: usize = 16 << 10;

pub(super) struct Unread<K> {
    evicted_at: BTreeMap<K, Instant>,
    oldest_first: VecDeque<(K, Instant)>,
}

impl<K: Copy + Ord> Unread<K> {
    pub fn new() -> Self {
        Unread { evicted_at: BTreeMap::new(), oldest_first: VecDeque::new() }
    }

    pub fn add(&mut self, key: K, now: Instant) {
        while let Some(&(oldest, at)) = self.oldest_first.front() {
            if self.oldest_first.len() < KEYS_MAX && now < at + REMEMBERED_FOR {
                break;
            }
            self.oldest_first.pop_front();
            // The key may have been taken, and added again since.
            if self.evicted_at.get(&oldest) == Some(&at) {
                self.evicted_at.remove(&oldest);
            }
        }
        self.evicted_at.insert(key, now);
        self.oldest_first.push_back((key, now));
        debug_assert!(
            self.evicted_at.len() <= self.oldest_first.len(),
            "each remembered key must be in the expiry queue"
        );
    }

    /// Removes a key. Returns whether it was added recently.
    pub fn take(&mut self, key: K, now: Instant) -> bool {
        self.evicted_at.remove(&key).is_some_and(|at| now < at + REMEMBERED_FOR)
    }
}

#[cfg(test)]
mod tests {
    use norn_env::clock;

    use super::*;

    #[test]
    fn the_oldest_keys_are_forgotten_by_count_and_by_time() {
        let mut unread = Unread::new();
        let now = clock::now();
        for key in 0..=KEYS_MAX {
            unread.add(key, now);
        }
        assert_eq!([0, 2, 2].map(|key| unread.take(key, now)), [false, true, false]);

        let later = now + REMEMBERED_FOR;
        unread.add(2, now + REMEMBERED_FOR / 2);
        assert!(!unread.take(3, later));
        unread.add(0, later);
        assert_eq!(unread.evicted_at.into_keys().collect::<Vec<_>>(), [0, 2]);
    }
}
