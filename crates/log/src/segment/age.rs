//! The age of a segment's records, which drives retention, segment rolls and compaction.
//!
//! For a record without a timestamp, the age is the time since this replica wrote it. That time is kept only in memory. After a
//! restart, a segment without any timestamp takes its age from the times of its file, as in Kafka.

use std::io;
use std::sync::Arc;

use norn_env::clock;
use norn_protocol::batch::BatchHeader;

use super::Segment;

/// The times at which the first and the last of a segment's batches without a timestamp were written, in Unix ms.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrivals {
    first_ms: i64,
    last_ms: i64,
}

impl Arrivals {
    pub(super) fn now() -> Arrivals {
        let now_ms = clock::wall_ms();
        Arrivals { first_ms: now_ms, last_ms: now_ms }
    }

    fn joined(self, other: Arrivals) -> Arrivals {
        Arrivals { first_ms: self.first_ms.min(other.first_ms), last_ms: self.last_ms.max(other.last_ms) }
    }

    /// The arrivals after a batch was written.
    pub(super) fn after(before: Option<Arrivals>, header: &BatchHeader) -> Option<Arrivals> {
        if header.is_empty() || header.max_timestamp >= 0 {
            return before;
        }
        let now = Arrivals::now();
        Some(before.map_or(now, |before| before.joined(now)))
    }

    /// The combined arrival times of segments that are rewritten into one.
    pub(crate) fn for_all(segments: &[Arc<Segment>]) -> Option<Arrivals> {
        segments.iter().filter_map(|segment| segment.arrivals()).reduce(Arrivals::joined)
    }
}

impl Segment {
    /// The time of the newest record in Unix ms: its timestamp, or when it was written if it has none.
    pub fn newest_time(&self) -> i64 {
        self.max_timestamp().max(self.arrivals().map_or(-1, |arrivals| arrivals.last_ms))
    }

    /// The time of one of the segment's first batches in Unix ms, given its timestamp.
    pub(crate) fn time_of_first(&self, timestamp: i64) -> i64 {
        let state = self.state();
        match timestamp {
            ..0 => state.untimed.unwrap_or(state.opened).first_ms,
            timestamp => timestamp,
        }
    }

    /// Returns whether this process has written a batch without a timestamp to the segment.
    pub(crate) fn has_untimed_batches(&self) -> bool {
        self.state().untimed.is_some()
    }

    /// Returns whether compaction seems to have removed all records. After a restart, a compacted segment without timestamps
    /// seems so too.
    pub(crate) fn is_ageless(&self) -> bool {
        let state = self.state();
        state.has_empty && state.max_ts < 0 && state.untimed.is_none()
    }

    /// Takes the arrival times from the segment's file, if none of its records has a timestamp. Must be called after recovery.
    pub(crate) async fn recover_age(&self) -> io::Result<()> {
        if self.size() == 0 || self.max_timestamp() >= 0 {
            return Ok(());
        }
        let Some(times) = self.disk.file_times(self.file.path()).await? else { return Ok(()) };

        // A time in the future would keep the records beyond their retention.
        let last_ms = times.modified_ms.min(clock::wall_ms());
        // A copy of the file may keep its modification time, but not its creation time.
        let first_ms = times.created_ms.map_or(last_ms, |created_ms| created_ms.min(last_ms));
        self.state().opened = Arrivals { first_ms, last_ms };
        Ok(())
    }

    /// Inherits the arrival times of the segments that this one was made from.
    pub(crate) fn inherit(&self, arrivals: Option<Arrivals>) {
        self.state().untimed = arrivals;
    }

    fn arrivals(&self) -> Option<Arrivals> {
        let state = self.state();
        state.untimed.or((state.max_ts < 0).then_some(state.opened))
    }
}
