//! Decides how much a saturated disk copies into the journal. Pure.
//!
//! A disk has two limits: bytes per second and operations per second. A copy into the journal saves an operation, but its bytes
//! are written twice. On a network volume, that halves the throughput. An fsync in place writes the bytes once, but costs an
//! operation and takes longer. The best mix depends on the size of the ranges and on both limits, which no system call reports.
//!
//! So the mix is found by trial. While the disk keeps up, every small range is copied. Once it is saturated, one interval runs at
//! a neighbouring level of [`COPIED_PERCENT`], and its throughput is compared with that of the interval before. The journal wins
//! a tie, so the latency returns to its former level after a burst. Each failed trial doubles the pause before the next.
//!
//! The alternative was to estimate both limits and to calculate the mix. But only the limit that is reached can be observed,
//! and neither says whether the processor or the producers are the bottleneck. The throughput covers all these cases.

use norn_env::clock::{Duration, Instant};

/// For each level, the share of a group commit's bytes that may be copied.
const COPIED_PERCENT: [u64; 5] = [100, 50, 25, 12, 0];
/// The length of a measurement. It spans several group commits of a slow volume, and is longer than the volume's bursts.
const INTERVAL_MS: usize = 250;
/// The gain in throughput that justifies a higher level.
const GAIN_MIN: f64 = 1.03;
/// The most intervals between two trials.
const PAUSE_MAX: u32 = 8;
/// A disk with faster commits is not saturated. Delays of this length are common when only the processor is busy.
const SATURATED_LATENCY_MIN: Duration = Duration::from_millis(2);
/// How long the next group commit waits for the previous one, unless the disk is saturated. A sync takes 0.05 to 3 ms then.
const TIMEOUT_MIN: Duration = Duration::from_millis(5);
/// The longest that a file which hangs delays the other logs of a saturated disk.
const TIMEOUT_MAX: Duration = Duration::from_millis(100);

/// A log's completed part of a group commit.
pub(super) struct Committed {
    pub bytes: u64,
    /// The bytes for which the level decides the method.
    pub optional_bytes: u64,
    pub copied_bytes: u64,
    pub latency: Duration,
}

/// The measurements of one interval.
#[derive(Default)]
struct Interval {
    elapsed: Duration,
    busy: Duration,
    bytes: u64,
    optional_bytes: u64,
    copied_bytes: u64,
    /// Bytes that were copied, in this interval or before, and have now been synced in their segments.
    synced_copies: u64,
    commits: u32,
    latency_sum: Duration,
}

impl Interval {
    /// The bytes per second that the disk could commit for a long time, with this share of copies.
    ///
    /// The committed bytes alone would mislead, because the second write of a copy comes later. The journal looks twice as fast as
    /// it is while the ring fills, and the first fsyncs in place pay for that.
    fn throughput(&self) -> f64 {
        let written = (self.bytes + self.synced_copies) as f64;
        let writes_per_byte = (self.bytes + self.copied_bytes) as f64 / self.bytes as f64;
        written / writes_per_byte / self.elapsed.as_secs_f64()
    }
}

/// The level before a trial, and its throughput in bytes per second.
struct Baseline {
    level: usize,
    throughput: f64,
}

/// The state of the search for a disk's best level.
#[derive(Default)]
pub(super) struct Balance {
    /// An index of [`COPIED_PERCENT`].
    level: usize,
    interval: Interval,
    advanced_at: Option<Instant>,
    /// The shortest commit through the journal so far, which is the latency of the idle disk.
    fastest: Option<Duration>,
    /// Set during a trial.
    baseline: Option<Baseline>,
    /// Whether the next trial is of a lower level, if both directions are possible.
    prefers_lower: bool,
    /// The intervals until the next trial, and their number after the last failed one.
    pause_left: u32,
    pause: u32,
    /// The mean latency of the last interval, if the disk was saturated.
    saturated_latency: Option<Duration>,
}

impl Balance {
    /// The share of a group commit's bytes that may be copied.
    pub fn copied_percent(&self) -> u64 {
        COPIED_PERCENT[self.level]
    }

    /// Returns whether ranges are synced in place to save bandwidth.
    pub fn saves_bandwidth(&self) -> bool {
        self.level > 0
    }

    /// How long the next group commit waits for the previous one. On a saturated disk it would only queue behind that one, whereas
    /// waiting lets its ranges grow.
    pub fn group_timeout(&self) -> Duration {
        self.saturated_latency.map_or(TIMEOUT_MIN, |latency| (latency * 3).clamp(TIMEOUT_MIN, TIMEOUT_MAX))
    }

    /// Adds a commit to the measurements.
    pub fn add(&mut self, committed: Committed) {
        let Committed { bytes, optional_bytes, copied_bytes, latency } = committed;
        self.interval.copied_bytes += copied_bytes;
        self.interval.bytes += bytes;
        self.interval.optional_bytes += optional_bytes;
        self.interval.commits += 1;
        self.interval.latency_sum += latency;
        if copied_bytes == bytes {
            self.fastest = Some(self.fastest.map_or(latency, |fastest| fastest.min(latency)));
        }
    }

    /// Records that bytes which the journal has were synced in their segment too.
    pub fn add_synced_copies(&mut self, bytes: u64) {
        self.interval.synced_copies += bytes;
    }

    /// Lets time pass. `was_busy` says whether logs have waited for the disk since the last call. Returns the time since then.
    pub fn advance(&mut self, now: Instant, was_busy: bool) -> Duration {
        let elapsed = self.advanced_at.replace(now).map_or(Duration::ZERO, |before| now - before);
        self.interval.elapsed += elapsed;
        if was_busy {
            self.interval.busy += elapsed;
        }
        elapsed
    }

    /// Ends the interval if it is long enough. A group commit in flight (`is_writing`) extends it, since part of that commit's time
    /// would be counted without its bytes.
    pub fn review(&mut self, is_writing: bool) {
        let interval_ms =
            norn_env::limit!("milliseconds between choices of the sync method", INTERVAL_MS, 5..60);
        let length = Duration::from_millis(interval_ms as u64);
        if self.interval.elapsed >= if is_writing { length * 4 } else { length } {
            let ended = std::mem::take(&mut self.interval);
            self.choose_level(&ended);
        }
    }

    fn choose_level(&mut self, ended: &Interval) {
        let has_choice = ended.optional_bytes * 4 > ended.bytes;
        let is_busy = ended.busy * 2 > ended.elapsed;
        if !has_choice || !is_busy {
            // One such interval may be a pause of the producers, so the level falls in steps.
            let intervals = (ended.elapsed.as_millis() as usize / INTERVAL_MS).max(1);
            let level = self.level.saturating_sub(intervals);
            *self =
                Balance { level, advanced_at: self.advanced_at, fastest: self.fastest, ..Balance::default() };
            return;
        }

        let latency = ended.latency_sum / ended.commits;
        let is_saturated = latency >= SATURATED_LATENCY_MIN.max(self.fastest.unwrap_or_default() * 2);
        self.saturated_latency = is_saturated.then_some(latency);
        let throughput = ended.throughput();
        if let Some(baseline) = self.baseline.take() {
            if !self.end_trial(baseline, throughput) {
                return;
            }
        }
        if self.pause_left > 0 {
            self.pause_left -= 1;
            return;
        }
        self.begin_trial(throughput, is_saturated);
    }

    /// Keeps the level of the trial if it was better, and returns whether it was.
    fn end_trial(&mut self, baseline: Baseline, throughput: f64) -> bool {
        let was_lower = self.level < baseline.level;
        let is_better = if was_lower {
            throughput * GAIN_MIN >= baseline.throughput
        } else {
            throughput >= baseline.throughput * GAIN_MIN
        };
        if is_better {
            self.prefers_lower = was_lower;
            self.pause = 0;
        } else {
            self.level = baseline.level;
            self.prefers_lower = !was_lower;
            self.pause = (self.pause * 2).clamp(1, PAUSE_MAX);
        }
        self.pause_left = self.pause;
        is_better
    }

    fn begin_trial(&mut self, throughput: f64, is_saturated: bool) {
        let higher = Some(self.level + 1).filter(|level| is_saturated && *level < COPIED_PERCENT.len());
        let lower = self.level.checked_sub(1);
        let next = if self.prefers_lower { lower.or(higher) } else { higher.or(lower) };
        if let Some(next) = next {
            norn_env::sometimes!("a saturated disk tries another sync method");
            self.baseline = Some(Baseline { level: self.level, throughput });
            self.level = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_env::clock;
    use proptest::prelude::*;

    use super::*;

    const TICK: Duration = Duration::from_millis(10);

    /// A volume, and the ranges that are written to it. Rates are per second.
    #[derive(Clone, Copy, Debug)]
    struct Volume {
        bytes: f64,
        operations: f64,
        range_bytes: f64,
    }

    impl Volume {
        fn capacity(&self, copied_percent: u64) -> f64 {
            let copied = copied_percent as f64 / 100.0;
            let by_bytes = self.bytes / (1.0 + copied);
            let by_operations = self.operations * self.range_bytes / (1.0 - copied);
            by_bytes.min(by_operations)
        }

        fn best_capacity(&self) -> f64 {
            COPIED_PERCENT.map(|percent| self.capacity(percent)).into_iter().fold(0.0, f64::max)
        }
    }

    struct Run {
        balance: Balance,
        now: Instant,
    }

    impl Run {
        /// Starts with a disk whose idle latency is 1 ms.
        fn new() -> Run {
            let mut run = Run { balance: Balance::default(), now: clock::now() };
            run.balance.advance(run.now, false);
            run.commit(1.0, 1);
            run
        }

        fn commit(&mut self, bytes: f64, latency_ms: u64) {
            let bytes = bytes as u64;
            let latency = Duration::from_millis(latency_ms);
            let copied_bytes = bytes * self.balance.copied_percent() / 100;
            self.balance.add(Committed { bytes, optional_bytes: bytes, copied_bytes, latency });
            self.balance.add_synced_copies(copied_bytes);
        }

        /// Offers a load, and returns the mean throughput.
        fn offer(&mut self, volume: Volume, load: f64, seconds: u32) -> f64 {
            let mut sum = 0.0;
            for _ in 0..seconds * 100 {
                let capacity = volume.capacity(self.balance.copied_percent());
                let throughput = load.min(capacity);
                self.commit(throughput / 100.0, if load > capacity { 10 } else { 1 });
                self.now += TICK;
                self.balance.advance(self.now, true);
                self.balance.review(false);
                sum += throughput;
            }
            sum / f64::from(seconds * 100)
        }
    }

    const GP3: Volume = Volume { bytes: 131e6, operations: 3000.0, range_bytes: 48e3 };

    fn volume() -> impl Strategy<Value = Volume> {
        let limits = (50e6..1e9, 300.0..20_000.0, 12e3..64e3);
        limits.prop_map(|(bytes, operations, range_bytes)| Volume { bytes, operations, range_bytes })
    }

    proptest! {
        #![proptest_config(norn_test_size::config(100))]

        #[test]
        fn a_saturated_volume_reaches_nine_tenths_of_its_best_throughput(volume in volume()) {
            norn_env::testing::run(move || async move {
                let mut run = Run::new();
                run.offer(volume, f64::MAX, 5);
                let reached = run.offer(volume, f64::MAX, 20) / volume.best_capacity();
                assert!(reached > 0.9, "{reached}");
            });
        }

        #[test]
        fn after_a_burst_everything_is_copied_again(volume in volume(), burst_seconds in 1..10u32) {
            norn_env::testing::run(move || async move {
                let mut run = Run::new();
                run.offer(volume, f64::MAX, burst_seconds);
                let light = volume.capacity(0).min(volume.capacity(100)) / 2.0;
                run.offer(volume, light, 8);
                assert_eq!(run.balance.copied_percent(), 100);
                assert_eq!(run.balance.group_timeout(), TIMEOUT_MIN);
            });
        }
    }

    #[test]
    fn a_volume_that_keeps_up_never_tries_another_level() {
        norn_env::testing::run(|| async {
            let mut run = Run::new();
            for _ in 0..20 {
                run.offer(GP3, 60e6, 1);
                assert!(run.balance.baseline.is_none() && run.balance.pause == 0);
            }
        });
    }

    #[test]
    fn the_throughput_does_not_depend_on_when_copies_are_synced() {
        let elapsed = Duration::from_secs(1);
        let filling = Interval { elapsed, bytes: 130, copied_bytes: 130, ..Interval::default() };
        let draining = Interval { bytes: 30, copied_bytes: 30, synced_copies: 100, ..filling };
        assert_eq!([filling.throughput(), draining.throughput()], [65.0, 65.0]);
    }

    #[test]
    fn an_idle_second_resets_the_level() {
        norn_env::testing::run(|| async {
            let mut run = Run::new();
            run.offer(GP3, f64::MAX, 3);
            assert!(run.balance.saves_bandwidth());
            assert_eq!(run.balance.group_timeout(), TICK * 3);
            run.balance.advance(run.now + Duration::from_secs(1), false);
            run.balance.review(false);
            assert!(!run.balance.saves_bandwidth());
        });
    }
}
