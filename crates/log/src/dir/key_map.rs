//! Tables that a log's key indexes. Keys count up and are never used twice, so a plain list would grow without bound.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};

use crate::durability::LogKey;

pub(super) type KeyMap<T> = HashMap<LogKey, T, BuildHasherDefault<KeyHasher>>;
pub(super) type KeySet = HashSet<LogKey, BuildHasherDefault<KeyHasher>>;

/// Multiplies by an odd number, which gives consecutive keys different buckets. No client chooses a key.
#[derive(Default)]
pub(super) struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write_u64(&mut self, value: u64) {
        self.0 = (self.0 ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The values in the order of their keys, which is the same on each machine.
pub(super) fn in_order<T>(map: &mut KeyMap<T>) -> impl Iterator<Item = &mut T> {
    let mut entries: Vec<_> = map.iter_mut().collect();
    entries.sort_unstable_by_key(|(key, _)| **key);
    entries.into_iter().map(|(_, value)| value)
}
