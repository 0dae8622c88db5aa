//! Decides which worlds have small internal limits (`norn_env::limit!`).

use norn_env::sim::Stream;

use super::Tape;

/// The setting that bounds the cache of open files in each data directory.
pub const OPEN_FILES_MAX: &str = "internal.log.dir.open.files.max";

const PROBABILITY: f64 = 0.5;
/// The longest sync of a disk that is fast enough, in microseconds.
const SYNC_US_MAX: u64 = 10_000;

/// Small limits make brokers do less at once. The time limits of the checks leave no space for that on hard disks, or with thousands of
/// partitions. Disks with throughput limits always get them, because the usual thresholds of the group commit need far more load.
pub fn draw(rng: &Stream, tape: &mut Tape) {
    let is_wanted = rng.chance(PROBABILITY) || tape.world.has_throughput_limits();
    tape.world.small_limits = is_wanted && has_time(tape);
}

/// Lets the brokers of some such worlds keep only a few segments open.
pub fn draw_open_files(rng: &Stream, tape: &mut Tape) {
    if rng.chance(PROBABILITY) && has_time(tape) {
        let max = rng.pick(&[4, 6, 8, 16]).to_string();
        for broker in &mut tape.world.brokers {
            broker.config.insert(OPEN_FILES_MAX.to_owned(), max.clone());
        }
    }
}

/// Whether the time limits of the checks leave space for slower brokers.
pub fn has_time(tape: &Tape) -> bool {
    let has_fast_disks = tape.world.brokers.iter().all(|broker| broker.disk.sync_us.end <= SYNC_US_MAX);
    has_fast_disks && tape.clients.idle_partitions == 0
}
