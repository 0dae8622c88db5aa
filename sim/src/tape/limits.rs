//! Decides which worlds have small internal limits (`norn_env::limit!`).

use norn_env::sim::Stream;

use super::Tape;

const PROBABILITY: f64 = 0.5;
/// The longest sync of a disk that is fast enough, in microseconds.
const SYNC_US_MAX: u64 = 10_000;

/// Small limits make brokers do less at once. The time limits of the checks leave no space for that on hard disks, or with thousands of
/// partitions.
pub fn draw(rng: &Stream, tape: &mut Tape) {
    let has_fast_disks = tape.world.brokers.iter().all(|broker| broker.disk.sync_us.end <= SYNC_US_MAX);
    tape.world.small_limits = rng.chance(PROBABILITY) && has_fast_disks && tape.clients.idle_partitions == 0;
}
