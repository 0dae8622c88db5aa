//! The pause between two group commits of a saturated disk. Pure.
//!
//! Producers that saturate a disk send their next requests when they get acknowledgements. If those requests arrive during the
//! next group commit, each file is written twice: by the write-back, and again by its fdatasync. So the next group commit waits
//! until as many bytes have been submitted as the last one made durable. A file then gets one operation for all requests in flight.
//!
//! A pause of a fixed length was tried. It is either too short for the producers, or leaves the disk idle for longer than a
//! group commit of few files takes.

use norn_env::clock::{Duration, Instant};

/// The longest pause. No pause is longer than the group commit before it either, in case the producers send less than before.
const PAUSE_MAX: Duration = Duration::from_millis(50);

#[derive(Default)]
enum State {
    #[default]
    Ready,
    Committing {
        began_at: Instant,
        bytes: u64,
    },
    /// Ends at the time `until`, or when the total of submitted bytes reaches `until_submitted`.
    Paused {
        until: Instant,
        until_submitted: u64,
    },
}

/// Decides when the next group commit may begin.
#[derive(Default)]
pub(super) struct Pause {
    state: State,
    /// The total of the bytes that logs have submitted.
    pub submitted_bytes: u64,
}

impl Pause {
    /// Records that a group commit has begun which a pause should follow.
    pub fn group_began(&mut self, bytes: u64, now: Instant) {
        self.state = State::Committing { began_at: now, bytes };
    }

    /// Begins or ends the pause. Call it whenever no group commit is being waited for.
    pub fn advance(&mut self, now: Instant) {
        if let State::Committing { began_at, bytes } = self.state {
            let until = now + (now - began_at).min(PAUSE_MAX);
            self.state = State::Paused { until, until_submitted: self.submitted_bytes + bytes };
        }
        if let State::Paused { until, until_submitted } = self.state
            && (until <= now || until_submitted <= self.submitted_bytes)
        {
            self.state = State::Ready;
        }
    }

    /// The latest end of the current pause, if there is one.
    pub fn deadline(&self) -> Option<Instant> {
        match self.state {
            State::Paused { until, .. } => Some(until),
            State::Ready | State::Committing { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_env::{clock, testing::run};

    use super::*;

    /// The pause after a group commit of 100 bytes, and the time at which it began.
    fn pause_after(took: Duration) -> (Pause, Instant) {
        let mut pause = Pause { submitted_bytes: 130, ..Pause::default() };
        let began_at = clock::now();
        pause.group_began(100, began_at);
        pause.advance(began_at + took);
        (pause, began_at + took)
    }

    #[test]
    fn a_pause_ends_when_the_acknowledged_bytes_are_replaced() {
        run(|| async {
            let (mut pause, now) = pause_after(Duration::from_millis(5));
            for (bytes, is_paused) in [(99, true), (1, false)] {
                pause.submitted_bytes += bytes;
                pause.advance(now);
                assert_eq!(pause.deadline().is_some(), is_paused);
            }
        });
    }

    #[test]
    fn a_pause_is_no_longer_than_its_group_commit_or_the_limit() {
        run(|| async {
            let short = Duration::from_millis(5);
            for (took, longest) in [(short, short), (Duration::from_secs(1), PAUSE_MAX)] {
                let (mut pause, now) = pause_after(took);
                assert_eq!(pause.deadline(), Some(now + longest));
                pause.advance(now + longest);
                assert_eq!(pause.deadline(), None);
            }
        });
    }
}
