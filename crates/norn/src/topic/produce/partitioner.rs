//! Chooses a record's partition as the Java producer does: by the hash of the key, or with a sticky partition for records without
//! a key.

use norn_env::rand;

pub struct Partitioner {
    count: i32,
    /// The partition for records without a key.
    sticky: i32,
}

impl Partitioner {
    /// Creates a partitioner for `count` partitions, which must be at least 1.
    pub fn new(count: i32) -> Partitioner {
        Partitioner { count, sticky: rand::below(count as u64) as i32 }
    }

    pub fn partition(&self, stated: Option<i32>, key: Option<&[u8]>) -> Result<i32, String> {
        match (stated, key) {
            (Some(index), _) if (0..self.count).contains(&index) => Ok(index),
            (Some(index), _) => Err(format!(
                "partition {index} does not exist, the topic's partitions are 0 to {}",
                self.count - 1
            )),
            (None, Some(key)) => Ok((murmur2(key) & i32::MAX) % self.count),
            (None, None) => Ok(self.sticky),
        }
    }

    /// Advances the sticky partition, which receives the records without a key.
    pub fn turn(&mut self) {
        self.sticky = (self.sticky + 1) % self.count;
    }
}

/// Computes MurmurHash2 with Kafka's seed.
fn murmur2(bytes: &[u8]) -> i32 {
    const SEED: u32 = 0x9747_b28c;
    const FACTOR: u32 = 0x5bd1_e995;
    let (words, tail) = bytes.as_chunks::<4>();
    let mut hash = SEED ^ bytes.len() as u32;
    for word in words {
        let mixed = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash = hash.wrapping_mul(FACTOR) ^ (mixed ^ (mixed >> 24)).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        let word = tail.iter().rev().fold(0_u32, |word, byte| (word << 8) | u32::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(FACTOR);
    (hash ^ (hash >> 15)) as i32
}
