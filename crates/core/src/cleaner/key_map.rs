//! The last offset of each key in a log's dirty range, within a fixed amount of memory (Kafka's `SkimpyOffsetMap`).
//!
//! The map stores hashes of 128 bits in place of keys. Each pass draws another seed for them.

use std::ops::Range;

use norn_protocol::types::Offset;

/// The four words of a hash, and the offset from the map's base plus one. That word is 0 in a free slot.
type Slot = [u32; 5];
/// The number of slots per offset, if memory allows. A half-empty map needs few probes.
const SLOTS_PER_OFFSET: usize = 2;

/// A hash table with linear probing, whose keys are in the order of their home slots (Robin Hood hashing). So the search for an
/// absent key ends early. Most keys below the dirty range are absent, and would each take fifty probes in a full map.
pub struct KeyMap {
    base: Offset,
    slots: Vec<Slot>,
    len: usize,
    /// The maximum number of keys that fit into the configured memory.
    capacity: usize,
}

impl KeyMap {
    /// A map for the keys at these offsets. It takes at most `bytes`, fills them up to `load_factor`, and has space for at least one key.
    pub fn new(offsets: Range<Offset>, bytes: usize, load_factor: f64) -> KeyMap {
        let slots_max = (bytes / size_of::<Slot>()).max(2);
        // Keep at least one slot free, so that every search terminates.
        let capacity = ((slots_max as f64 * load_factor) as usize).clamp(1, slots_max - 1);
        let keys = usize::try_from(offsets.end.0 - offsets.start.0).unwrap_or(0);
        let slots = keys.saturating_mul(SLOTS_PER_OFFSET).clamp(2, slots_max);
        KeyMap { base: offsets.start, slots: vec![[0; 5]; slots], len: 0, capacity }
    }

    /// Records a later offset of a key. Returns false if the map has no space for the key, or cannot express the offset.
    #[inline]
    pub(super) fn insert(&mut self, key: u128, offset: Offset) -> bool {
        let Ok(stored) = u32::try_from(offset.0 - self.base.0 + 1) else { return false };
        let [a, b, c, d] = words(key);
        let mut moved = [a, b, c, d, stored];
        match self.find(key) {
            Ok(at) => self.slots[at] = moved,
            Err(_) if self.len == self.capacity.min(self.slots.len() - 1) => return false,
            Err(mut at) => {
                self.len += 1;
                while moved[4] != 0 {
                    std::mem::swap(&mut self.slots[at], &mut moved);
                    at = self.after(at);
                }
            }
        }
        true
    }

    /// The last offset of a key.
    #[inline]
    pub(super) fn get(&self, key: u128) -> Option<Offset> {
        let delta = self.slots[self.find(key).ok()?][4] - 1;
        Some(self.base.plus(i64::from(delta)))
    }

    /// The share of the configured memory's capacity that is in use.
    pub(super) fn utilization(&self) -> f64 {
        self.len as f64 / self.capacity as f64
    }

    /// Returns `Ok` with the key's slot, or `Err` with the slot where the key would be inserted.
    #[inline]
    fn find(&self, key: u128) -> Result<usize, usize> {
        let wanted = words(key);
        let mut at = self.home(wanted[3]);
        let mut distance = 0;
        loop {
            let [a, b, c, d, stored] = self.slots[at];
            if stored != 0 && [a, b, c, d] == wanted {
                return Ok(at);
            }
            let home = self.home(d);
            let occupant_distance = if home <= at { at - home } else { at + self.slots.len() - home };
            if stored == 0 || distance > occupant_distance {
                return Err(at);
            }
            at = self.after(at);
            distance += 1;
        }
    }

    /// The slot at which the search for a hash with this last word begins.
    #[inline]
    fn home(&self, word: u32) -> usize {
        ((u128::from(word) * self.slots.len() as u128) >> 32) as usize
    }

    #[inline]
    fn after(&self, at: usize) -> usize {
        if at + 1 == self.slots.len() { 0 } else { at + 1 }
    }
}

#[inline]
fn words(key: u128) -> [u32; 4] {
    [key as u32, (key >> 32) as u32, (key >> 64) as u32, (key >> 96) as u32]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn memory_is_bounded_by_the_setting_and_by_the_offsets() {
        let bytes =
            |end, bytes| KeyMap::new(Offset(0)..Offset(end), bytes, 0.9).slots.len() * size_of::<Slot>();
        assert_eq!((bytes(10, 1 << 30), bytes(1 << 40, 1000)), (400, 1000));
    }

    #[test]
    fn an_offset_beyond_32_bits_does_not_fit() {
        let mut map = KeyMap::new(Offset(5)..Offset(1 << 40), 1000, 0.9);
        assert!(map.insert(1, Offset(3 + (1 << 32))));
        assert!(!map.insert(1, Offset(4 + (1 << 32))));
        assert_eq!(map.get(1), Some(Offset(3 + (1 << 32))));
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        /// The keys share a few home slots, the last of the table among them.
        #[test]
        fn the_map_has_each_last_offset_until_it_is_full(
            keys in prop::collection::vec((0..4_u128, 0..8_u128), 1..60), bytes in 0..800_usize, load in 0.0..1.5,
        ) {
            let mut map = KeyMap::new(Offset(7)..Offset(7 + keys.len() as i64), bytes, load);
            let mut model = BTreeMap::new();
            for ((home, rest), offset) in keys.into_iter().zip((7..).map(Offset)) {
                let key = (u128::MAX / 3 * home) ^ (rest << 32);
                let fits = model.contains_key(&key) || model.len() < map.capacity;
                prop_assert_eq!(map.insert(key, offset), fits);
                if fits {
                    model.insert(key, offset);
                }
                prop_assert_eq!(map.get(key), model.get(&key).copied());
            }
            prop_assert!(model.iter().all(|(key, offset)| map.get(*key) == Some(*offset)));
        }
    }
}
