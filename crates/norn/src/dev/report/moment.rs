//! Time in the history of a run. Pure.

use norn_env::clock::Duration;

/// Microseconds since the start of the run. The recorder gives each request and each response a different moment.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Moment(pub u64);

impl Moment {
    /// A moment after all others.
    pub const END: Moment = Moment(u64::MAX);

    pub fn plus(self, duration: Duration) -> Moment {
        Moment(self.0.saturating_add(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)))
    }

    pub fn as_millis(self) -> u64 {
        self.0 / 1000
    }
}

/// A period of the history, including both ends.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    pub since: Moment,
    pub until: Moment,
}

impl Window {
    pub fn contains(self, moment: Moment) -> bool {
        self.since <= moment && moment <= self.until
    }

    pub fn overlaps(self, other: Window) -> bool {
        self.since <= other.until && other.since <= self.until
    }

    pub fn extended_by(self, duration: Duration) -> Window {
        Window { since: self.since, until: self.until.plus(duration) }
    }
}
