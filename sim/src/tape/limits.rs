//! Decides which worlds have small internal limits (`norn_env::limit!`).

use norn_env::sim::Stream;

use super::Tape;

/// The setting that bounds the cache of open files in each data directory.
pub const OPEN_FILES_MAX: &str = "internal.log.dir.open.files.max";

const PROBABILITY: f64 = 0.5;

/// Small limits make brokers do less at once. The time limits of the checks leave no space for that on hard disks, or with thousands of
/// partitions. Disks with throughput limits always get them, because the usual thresholds of the group commit need far more load.
pub fn draw(rng: &Stream, tape: &mut Tape) {
    let is_wanted = rng.chance(PROBABILITY) || tape.world.has_throughput_limits();
    tape.world.small_limits = is_wanted && has_time(tape);
}

/// Lets the brokers of some such worlds keep only a few segments open.
pub fn draw_open_files(rng: &Stream, tape: &mut Tape) {
    if rng.chance(PROBABILITY) && has_time(tape) {
        tape.world.configure(OPEN_FILES_MAX, *rng.pick(&[4, 6, 8, 16]));
    }
}

/// Whether the time limits of the checks leave space for slower brokers.
pub fn has_time(tape: &Tape) -> bool {
    let has_fast_disks = tape.world.brokers.iter().all(|broker| !broker.disk.is_hard_disk());
    has_fast_disks && tape.clients.idle_partitions == 0
}
