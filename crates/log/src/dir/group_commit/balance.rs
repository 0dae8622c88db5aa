//! Decides how much a saturated disk copies into the journal. Pure.
//!
//! A disk has two limits: bytes per second and operations per second. A copy into the journal saves an operation, but its bytes
//! are written twice. On a network volume, that halves the throughput. An fsync in place writes the bytes once, but costs an
//! operation and takes longer. The best mix depends on the size of the ranges and on both limits, which no system call reports.
//!
//! So the [`Method`] is found by trial. While the disk keeps up, every small range is copied. Once it is saturated, its throughput
//! becomes the baseline, and another method runs for as long as it exceeds that. When a burst ends, the throughput falls below the
//! baseline, so the journal and its low latency return. Each failed trial doubles the wait for the next.
//!
//! The alternative was to estimate both limits and to calculate the mix. But only the limit that is reached can be observed,
//! and neither says whether the processor or the producers are the bottleneck. The throughput covers all these cases.

use std::ops::RangeInclusive;

use norn_env::clock::{Duration, Instant};

/// The length of a measurement. It spans several group commits of a slow volume, and is longer than the volume's bursts.
const INTERVAL_MS: usize = 250;
/// The number of consecutive intervals that begin or end a trial. A single one may be a pause of the producers or of the disk.
const DECIDING_INTERVALS: u32 = 2;
/// The gain in throughput that justifies a method with a higher latency.
const GAIN_MIN: f64 = 1.1;
/// The factor by which a steady load varies between intervals.
const NOISE: f64 = 1.03;
/// The most saturated intervals between two failed trials.
const WAIT_MAX: u32 = 64;
/// After this many consecutive intervals without saturation, earlier trials say nothing about the next load.
const FORGETTING_INTERVALS: u32 = 8;
/// The intervals after which the baseline is measured again, since the load may have changed. They double each time.
const TRIAL_LENGTHS: RangeInclusive<u32> = 32..=256;
/// A disk with faster commits is not saturated. Delays of this length are common when only the processor is busy.
const SATURATED_LATENCY_MIN: Duration = Duration::from_millis(2);
/// How long the next group commit waits for the previous one, unless the disk is saturated. A sync takes 0.05 to 3 ms then.
const TIMEOUT_MIN: Duration = Duration::from_millis(5);
/// The longest that a file which hangs delays the other logs of a saturated disk.
const TIMEOUT_MAX: Duration = Duration::from_millis(100);

/// How ranges of medium size become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Journal,
    /// The larger half is synced in place. This is best if the disk has too few operations for all ranges.
    Mixed,
    InPlace,
}

/// A log's completed part of a group commit.
pub(super) struct Committed {
    pub bytes: u64,
    /// The bytes for which the method matters.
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

/// A period with another method than the journal.
struct Trial {
    method: Method,
    /// The throughput to exceed, in bytes per second.
    baseline: f64,
    /// Whether the baseline is what the journal can sustain. Otherwise the best method may fail to reach it.
    is_conclusive: bool,
    intervals: u32,
    /// The latest consecutive intervals that were no better than the baseline.
    worse_intervals: u32,
}

/// The state of the search for a disk's best method.
#[derive(Default)]
pub(super) struct Balance {
    interval: Interval,
    advanced_at: Option<Instant>,
    /// The shortest commit through the journal so far, which is the latency of the idle disk.
    fastest: Option<Duration>,
    /// The mean latency of the last interval, if the disk was saturated.
    saturated_latency: Option<Duration>,
    /// The latest consecutive intervals in which the journal was saturated.
    saturated_intervals: u32,
    /// The latest consecutive intervals in which it was not.
    unsaturated_intervals: u32,
    trial: Option<Trial>,
    tries_mixed: bool,
    /// The additional saturated intervals before the next trial.
    wait: u32,
    /// The consecutive trials that ran for their whole length.
    completed_trials: u32,
}

impl Balance {
    fn method(&self) -> Method {
        self.trial.as_ref().map_or(Method::Journal, |trial| trial.method)
    }

    /// The share of a group commit's bytes that may be copied.
    pub fn copied_percent(&self) -> u64 {
        match self.method() {
            Method::Journal => 100,
            Method::Mixed => 50,
            Method::InPlace => 0,
        }
    }

    /// Returns whether ranges are synced in place to save bandwidth.
    pub fn saves_bandwidth(&self) -> bool {
        self.trial.is_some()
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
            self.choose_method(&ended, length);
        }
    }

    fn choose_method(&mut self, ended: &Interval, length: Duration) {
        let is_busy = ended.busy * 2 > ended.elapsed;
        let was_idle = !is_busy && ended.elapsed >= length * DECIDING_INTERVALS;
        if ended.bytes == 0 || was_idle {
            *self = Balance { advanced_at: self.advanced_at, fastest: self.fastest, ..Balance::default() };
            return;
        }

        let latency = ended.latency_sum / ended.commits;
        let has_choice = ended.optional_bytes * 4 > ended.bytes;
        let is_slow = latency >= SATURATED_LATENCY_MIN.max(self.fastest.unwrap_or_default() * 2);
        let is_saturated = self.trial.is_some() || (has_choice && is_busy && is_slow);
        self.saturated_latency = is_saturated.then_some(latency);
        if let Some(trial) = self.trial.take() {
            self.trial = self.continue_trial(trial, ended.throughput());
        } else if is_saturated {
            self.add_saturated(ended);
        } else {
            self.add_unsaturated();
        }
    }

    /// Counts an interval in which the journal kept up.
    fn add_unsaturated(&mut self) {
        self.wait = self.wait.saturating_sub(1);
        self.saturated_intervals = 0;
        self.unsaturated_intervals = self.unsaturated_intervals.saturating_add(1);
        if self.unsaturated_intervals >= FORGETTING_INTERVALS {
            self.tries_mixed = false;
            self.completed_trials = 0;
        }
    }

    /// Counts a saturated interval of the journal, and begins a trial after enough of them.
    fn add_saturated(&mut self, ended: &Interval) {
        self.saturated_intervals += 1;
        self.unsaturated_intervals = 0;
        if self.saturated_intervals < DECIDING_INTERVALS + self.wait {
            return;
        }

        norn_env::sometimes!("a saturated disk tries another sync method");
        let method = if self.tries_mixed { Method::Mixed } else { Method::InPlace };
        // If the disk was only slow for a moment, the journal has committed all that was offered. A trial must then exceed that too.
        let committed = ended.bytes as f64 / ended.elapsed.as_secs_f64();
        let with_gain = ended.throughput() * GAIN_MIN;
        let baseline = with_gain.max(committed * NOISE);
        let is_conclusive = with_gain >= committed * NOISE;
        self.trial = Some(Trial { method, baseline, is_conclusive, intervals: 0, worse_intervals: 0 });
        self.saturated_intervals = 0;
    }

    /// Counts an interval of the trial. Returns the trial unless it has ended.
    fn continue_trial(&mut self, mut trial: Trial, throughput: f64) -> Option<Trial> {
        trial.intervals += 1;
        let is_better = throughput >= trial.baseline;
        trial.worse_intervals = if is_better { 0 } else { trial.worse_intervals + 1 };
        if trial.worse_intervals == DECIDING_INTERVALS {
            // The first intervals also sync what the journal holds, and can look better than they are.
            let has_failed = trial.intervals <= 2 * DECIDING_INTERVALS;
            self.tries_mixed = has_failed && trial.is_conclusive && trial.method == Method::InPlace;
            self.wait = if has_failed { (self.wait * 2).clamp(1, WAIT_MAX) } else { 0 };
            self.completed_trials = 0;
            return None;
        }

        let length = TRIAL_LENGTHS.start() << self.completed_trials;
        if trial.intervals < length {
            return Some(trial);
        }
        self.wait = 0;
        if length < *TRIAL_LENGTHS.end() {
            self.completed_trials += 1;
        } else {
            // The trial in place may have failed only because the producers paused.
            self.tries_mixed = false;
        }
        None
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
            [100, 50, 0].map(|percent| self.capacity(percent)).into_iter().fold(0.0, f64::max)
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

        /// Commits a load slowly for half a second. No copy is synced yet, so the journal's throughput counts as half of the load.
        fn fill_ring_slowly(&mut self, load: f64) {
            let bytes = (load / 100.0) as u64;
            for _ in 0..50 {
                let latency = TICK;
                self.balance.add(Committed { bytes, optional_bytes: bytes, copied_bytes: bytes, latency });
                self.now += TICK;
                self.balance.advance(self.now, true);
                self.balance.review(false);
            }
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
        fn a_saturated_volume_gains_if_a_method_is_better_and_loses_little_otherwise(volume in volume()) {
            norn_env::testing::run(move || async move {
                let mut run = Run::new();
                run.offer(volume, f64::MAX, 30);
                let gain = run.offer(volume, f64::MAX, 30) / volume.capacity(100);
                let can_gain = volume.best_capacity() > volume.capacity(100) * GAIN_MIN * 1.01;
                assert!(gain > if can_gain { 1.09 } else { 0.95 }, "{gain}");
            });
        }

        #[test]
        fn after_a_burst_everything_is_copied_again(volume in volume(), burst_seconds in 1..10u32) {
            norn_env::testing::run(move || async move {
                let mut run = Run::new();
                run.offer(volume, f64::MAX, burst_seconds);
                let light = volume.capacity(0).min(volume.capacity(100)) / 2.0;
                run.offer(volume, light, 2);
                assert_eq!(run.balance.copied_percent(), 100);
                assert_eq!(run.balance.group_timeout(), TIMEOUT_MIN);
            });
        }
    }

    #[test]
    fn a_volume_that_keeps_up_never_tries_another_method() {
        norn_env::testing::run(|| async {
            let mut run = Run::new();
            for _ in 0..20 {
                run.offer(GP3, 60e6, 1);
                assert!(run.balance.trial.is_none() && run.balance.wait == 0);
            }
        });
    }

    #[test]
    fn large_ranges_get_the_whole_bandwidth_and_small_ones_are_mixed() {
        norn_env::testing::run(|| async {
            for (range_bytes, method) in [(48e3, Method::InPlace), (16e3, Method::Mixed)] {
                let volume = Volume { range_bytes, ..GP3 };
                let mut run = Run::new();
                run.offer(volume, f64::MAX, 3);
                assert_eq!(run.balance.method(), method);
                assert!(run.offer(volume, f64::MAX, 30) > volume.best_capacity() * 0.95);
            }
        });
    }

    #[test]
    fn a_slow_moment_under_a_moderate_load_ends_in_the_journal() {
        norn_env::testing::run(|| async {
            let mut run = Run::new();
            run.fill_ring_slowly(30e6);
            assert!(run.balance.saves_bandwidth());
            run.offer(GP3, 30e6, 1);
            assert!(!run.balance.saves_bandwidth());
        });
    }

    #[test]
    fn a_trial_that_began_while_the_ring_filled_is_repeated() {
        norn_env::testing::run(|| async {
            let mut run = Run::new();
            run.fill_ring_slowly(112e6);
            run.offer(GP3, 112e6, 3);
            assert_eq!(run.balance.method(), Method::InPlace);
        });
    }

    #[test]
    fn a_failed_trial_in_place_is_not_final() {
        norn_env::testing::run(|| async {
            for (calm_seconds, saturated_seconds) in [(3, 3), (0, 130)] {
                let mut run = Run::new();
                run.offer(Volume { range_bytes: 16e3, ..GP3 }, f64::MAX, 1);
                assert!(run.balance.tries_mixed);
                if calm_seconds > 0 {
                    run.offer(GP3, 30e6, calm_seconds);
                }
                run.offer(GP3, f64::MAX, saturated_seconds);
                assert_eq!(run.balance.method(), Method::InPlace);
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
    fn an_idle_second_ends_a_trial() {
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
