//! Decides which worlds have disks with the throughput limits of a cloud volume.
//!
//! The limits are no fault. They last for the whole run, and only add their queueing to the world's latency limit.

use std::num::NonZeroU32;

use norn_env::sim::Stream;
use norn_env::sim::disk::Throughput;

use super::{MIXED_FROM, Tape, limits};

const PROBABILITY: f64 = 0.15;
/// The clients of most worlds cause less than this on average, and more in their bursts and after a fault.
const KIB_PER_S: [u32; 4] = [32, 64, 128, 256];
const OPERATIONS_PER_S: [u32; 3] = [100, 200, 400];

/// Gives all nodes of some worlds the same limits. A single limited disk would rightly count as slow.
pub fn draw(rng: &Stream, tape: &mut Tape) {
    if tape.seed < MIXED_FROM || !rng.chance(PROBABILITY) || !limits::has_time(tape) {
        return;
    }

    let positive = |limit| NonZeroU32::new(limit).expect("no choice is 0");
    let throughput = Throughput {
        bytes_per_s: positive(*rng.pick(&KIB_PER_S) << 10),
        operations_per_s: positive(*rng.pick(&OPERATIONS_PER_S)),
    };
    for broker in &mut tape.world.brokers {
        broker.disk.throughput = Some(throughput);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_limited(tape: &Tape) -> bool {
        tape.world.has_throughput_limits()
    }

    #[test]
    fn some_later_seeds_limit_all_their_disks_alike() {
        assert!(!(0..100).map(Tape::draw).any(|tape| is_limited(&tape)));

        let limited: Vec<Tape> = (MIXED_FROM..MIXED_FROM + 200).map(Tape::draw).filter(is_limited).collect();
        assert!((15..50).contains(&limited.len()), "{} of 200", limited.len());
        for Tape { seed, world, .. } in limited {
            let first = world.brokers[0].disk.throughput;
            assert!(world.brokers.iter().all(|broker| broker.disk.throughput == first), "seed {seed}");
        }
    }
}
