//! Detects a gray failure of a replica's disk: it works, but much more slowly than those of the other replicas.
//!
//! `acks=all` waits for the slowest in-sync replica, so one such disk slows down all producers of its partitions. Each replica
//! compares its *disk time*, the time to write and flush its latest records, with the longest among the other in-sync replicas.
//! The *verdict* that a disk is slow survives leader changes, and lasts for a while after the disk recovers. So a disk that fails
//! intermittently does not get its partitions back in between.

use std::time::{Duration, Instant};

use super::disk_space::Headroom;
use super::message::{Action, Settings};
use super::peer::{DiskReport, DiskStatus};
use crate::metadata::FlushMode;

/// The shortest disk time that can count as slow, however fast the other disks are. A healthy hard disk needs this long.
const SLOW_FROM: Duration = Duration::from_millis(20);
/// The minimum number of flushes from which a disk can be classified as slow.
const FLUSHES_MIN: u64 = 5;
/// A disk stays classified as slow for this multiple of [`Settings::write_time_max`], so that a new series of slow flushes can
/// renew the classification in time.
const VERDICT_LASTS: u32 = 2;

/// The measured latency of one replica's disk.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskSpeed {
    /// How long the latest write took.
    write_time: Duration,
    /// The time that the latest records took to be written and flushed; `None` before the first.
    pub time: Option<Duration>,
    /// The longest disk time of the other replicas in sync; `None` if one is unknown, or if this replica is not compared with them.
    pub others: Option<Duration>,
    series: Option<Series>,
    /// When the verdict that the disk is slow ends.
    pub slow_until: Option<Instant>,
}

/// A series of flushes in which at least three quarters were slow at every point. A series is needed because single flushes of
/// healthy disks vary too much. It ends when the log has been idle for [`Settings::write_time_max`].
#[derive(Clone, Copy, Debug)]
struct Series {
    began: Instant,
    last: Instant,
    all: u64,
    slow: u64,
}

impl DiskSpeed {
    /// Records the duration of a finished write.
    pub fn written(&mut self, took: Duration, settings: &Settings, now: Instant, actions: &mut Vec<Action>) {
        self.write_time = took;
        self.check_stall(took, settings, now);
        if settings.flush_mode == FlushMode::Async {
            self.compare(took, settings, now, actions);
        }
    }

    /// Records the duration of a finished flush.
    pub fn flushed(&mut self, took: Duration, settings: &Settings, now: Instant, actions: &mut Vec<Action>) {
        self.check_stall(took, settings, now);
        if settings.flush_mode == FlushMode::Sync {
            self.compare(self.write_time + took, settings, now, actions);
        }
    }

    /// Records the duration of an operation other than a write, such as a deletion.
    ///
    /// On a very slow disk, these operations keep the log so busy that flushes become too rare for a series. A slow one therefore
    /// counts like a slow flush. It may also be slow because it had much to do, so it neither begins a series nor brings a verdict.
    pub fn operated(&mut self, took: Duration, settings: &Settings, now: Instant) {
        let is_slow = self.others.is_some_and(|others| took >= slow_from(others, settings));
        let Some(series) = self.series_before(took, settings, now) else { return };
        if is_slow {
            self.series = Some(Series { last: now, all: series.all + 1, slow: series.slow + 1, ..series });
        }
    }

    pub fn is_slow(&self, now: Instant) -> bool {
        self.slow_until.is_some_and(|until| now < until)
    }

    /// Returns the disk report that a follower sends to its leader.
    pub fn report(&self, headroom: Headroom, now: Instant) -> DiskReport {
        let status = match (headroom, self.slow_until) {
            (Headroom::Exhausted, _) => DiskStatus::Full,
            (Headroom::Low, _) => DiskStatus::LowOnSpace,
            (Headroom::Enough, Some(until)) if now < until => DiskStatus::Slow { remaining: until - now },
            (Headroom::Enough, _) => DiskStatus::Healthy,
        };
        DiskReport { time: self.time, status }
    }

    /// A disk that has stalled counts as slow without any comparison.
    pub fn check_stall(&mut self, took: Duration, settings: &Settings, now: Instant) {
        if took >= settings.write_time_max && settings.slow_disk_factor > 0 {
            self.slow_until = Some(now + settings.write_time_max * VERDICT_LASTS);
        }
    }

    /// The series that still lasted when the work began that has just ended after `took`.
    fn series_before(&self, took: Duration, settings: &Settings, now: Instant) -> Option<Series> {
        self.series.filter(|series| now < series.last + settings.write_time_max + took)
    }

    fn compare(&mut self, time: Duration, settings: &Settings, now: Instant, actions: &mut Vec<Action>) {
        self.time = Some(time);
        let others = if settings.slow_disk_factor > 0 { self.others } else { None };
        let Some(others) = others else {
            self.series = None;
            return;
        };
        let is_slow = time >= slow_from(others, settings);
        let series = self.series_before(time, settings, now);
        let Series { began, all, slow, .. } =
            series.unwrap_or(Series { began: now, last: now, all: 0, slow: 0 });
        let series = Series { began, last: now, all: all + 1, slow: slow + u64::from(is_slow) };
        let is_mostly_slow = series.slow * 4 >= series.all * 3;
        self.series = is_mostly_slow.then_some(series);
        if !is_slow
            || self.series.is_none()
            || series.all < FLUSHES_MIN
            || now < began + settings.write_time_max
        {
            return;
        }

        // Further slow flushes renew the verdict, but a long history of them does not outweigh fast ones.
        self.series = Some(Series { all: FLUSHES_MIN, slow: FLUSHES_MIN, ..series });
        if !self.is_slow(now) {
            actions.push(Action::ReportSlowDisk { time, others });
        }
        self.slow_until = Some(now + settings.write_time_max * VERDICT_LASTS);
    }
}

/// The shortest time that counts as slow beside the disk time of the `others`.
fn slow_from(others: Duration, settings: &Settings) -> Duration {
    SLOW_FROM.max(others.saturating_mul(settings.slow_disk_factor))
}
