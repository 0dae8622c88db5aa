//! Sizes the window of unacknowledged parts by the time that their acknowledgements take. Pure.
//!
//! The parts that a follower has not flushed are queued at its disk, and the writes of its other partitions wait behind them. A
//! fixed window is either too small for a fast disk or a long link, or it fills a network volume's queue for half a second. So
//! the window holds what the follower flushes in one round trip plus [`QUEUE_TIME`].

use norn_env::clock::{Duration, Instant};

/// The time for which parts should queue at the follower. It keeps the follower's disk busy while the next parts travel.
const QUEUE_TIME: Duration = Duration::from_millis(25);
/// After this time without a part, a full window admits another. Otherwise one partition whose file hangs at the follower could
/// fill a small window, and hold up the others.
const STALL_TIME: Duration = Duration::from_millis(200);

/// A part that the follower has not acknowledged.
#[derive(Clone, Copy)]
pub(super) struct SentPart {
    at: Instant,
    /// The number of unacknowledged parts when this one was sent, including itself.
    unacknowledged: usize,
}

/// The number of parts that may be unacknowledged.
pub(super) struct Window {
    parts: usize,
    parts_max: usize,
    /// The time that an acknowledgement takes without a queue.
    round_trip: Duration,
    sent_at: Option<Instant>,
}

impl Window {
    pub fn new(parts_max: usize) -> Window {
        Window { parts: parts_max.min(2), parts_max, round_trip: Duration::MAX, sent_at: None }
    }

    pub fn parts(&self) -> usize {
        self.parts
    }

    pub fn parts_max(&self) -> usize {
        self.parts_max
    }

    /// Records that a part was sent, and that this many are unacknowledged now.
    pub fn sent(&mut self, unacknowledged: usize, now: Instant) -> SentPart {
        self.sent_at = Some(now);
        SentPart { at: now, unacknowledged }
    }

    /// Resizes the window. It grows by at most one part per acknowledgement, and so doubles per round trip.
    pub fn acknowledged(&mut self, part: SentPart, now: Instant) {
        let took = now - part.at;
        // A part that was sent alone has queued behind no other, so it also shows that the link has become slower.
        self.round_trip = if part.unacknowledged == 1 { took } else { self.round_trip.min(took) };
        let fitting = if took <= self.round_trip + QUEUE_TIME / 2 {
            self.parts_max
        } else {
            let wanted = self.round_trip + QUEUE_TIME;
            (part.unacknowledged as f64 * wanted.div_duration_f64(took)).ceil() as usize
        };
        self.parts = fitting.min(self.parts + 1).clamp(1, self.parts_max);
    }

    /// Admits one more part if none could be sent for a while.
    pub fn admit_after_stall(&mut self, unacknowledged: usize, now: Instant) {
        if self.sent_at.is_some_and(|at| at + STALL_TIME <= now) {
            self.parts = self.parts.max(unacknowledged + 1).min(self.parts_max);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use norn_env::{clock, testing::run};

    use super::*;

    impl Window {
        pub fn open_fully(&mut self) {
            self.parts = self.parts_max;
        }
    }

    /// Sends 500 parts to a follower that flushes one at a time. Returns the longest time that one of the last 250 queued at the
    /// follower, and the share of the time for which its disk was busy.
    fn catch_up(flush_time: Duration, link_delay: Duration) -> (Duration, f64) {
        let began = clock::now();
        let mut window = Window::new(32);
        let mut in_flight = VecDeque::new();
        let mut now = began;
        let mut disk_free_at = began;
        let mut longest = Duration::ZERO;
        for count in 0..500 {
            while in_flight.len() >= window.parts() {
                let (acknowledged_at, part) = in_flight.pop_front().unwrap();
                now = acknowledged_at;
                window.acknowledged(part, now);
            }
            if count >= 250 {
                longest = longest.max(disk_free_at.saturating_duration_since(now));
            }
            disk_free_at = disk_free_at.max(now) + flush_time;
            in_flight.push_back((disk_free_at + link_delay, window.sent(in_flight.len() + 1, now)));
        }
        (longest, (flush_time * 500).div_duration_f64(disk_free_at - began))
    }

    #[test]
    fn the_followers_disk_stays_busy_with_a_short_queue() {
        run(|| async {
            for (flush_ms, link_ms) in [(1, 0), (8, 0), (8, 100), (40, 1), (200, 1)] {
                let flush_time = Duration::from_millis(flush_ms);
                let (queued, busy) = catch_up(flush_time, Duration::from_millis(link_ms));
                assert!(queued <= QUEUE_TIME + flush_time, "{flush_ms} {link_ms}: {queued:?}");
                assert!(busy > 0.9, "{flush_ms} {link_ms}: {busy}");
            }
        });
    }

    #[test]
    fn the_window_grows_again_after_the_link_has_become_slower() {
        run(|| async {
            let mut window = Window::new(32);
            let mut now = clock::now();
            let mut round = |delay| {
                let parts: Vec<_> = (1..=window.parts()).map(|count| window.sent(count, now)).collect();
                now += delay;
                for part in parts {
                    window.acknowledged(part, now);
                }
                window.parts()
            };
            round(Duration::from_millis(1));
            let sizes = [Duration::from_millis(100); 10].map(round);
            assert_eq!(sizes[9], 32);
        });
    }

    #[test]
    fn parts_that_are_never_acknowledged_do_not_close_the_window() {
        run(|| async {
            let now = clock::now();
            let mut window = Window::new(3);
            window.sent(2, now);
            window.admit_after_stall(2, now + STALL_TIME / 2);
            assert_eq!(window.parts(), 2);
            window.admit_after_stall(2, now + STALL_TIME);
            assert_eq!(window.parts(), 3);
            window.admit_after_stall(3, now + STALL_TIME);
            assert_eq!(window.parts(), 3, "the follower's memory limits the window");
        });
    }
}
