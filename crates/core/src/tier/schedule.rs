//! Decides when a leader uploads waiting records, and how large one put may be.

use std::time::{Duration, Instant};

use norn_protocol::types::Offset;

/// A put of this size does not time out for lack of bandwidth.
const PUT_BYTES_MIN: u64 = 64 << 10;

/// Tracks when records that do not fill an object are due for upload.
///
/// The wait of records that arrive under this leader starts at their arrival, regardless of their timestamps. Otherwise each
/// record of a backfill would be late. The wait of inherited records starts at their timestamp, so that a restart does not
/// postpone them.
#[derive(Debug)]
pub struct UploadTimer {
    interval: Duration,
    /// The log end offset at the first check.
    inherited_end: Option<Offset>,
    wait: Option<Wait>,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Instant,
    /// How long the records had waited under former leaders.
    before: Duration,
}

impl UploadTimer {
    pub fn new(interval: Duration) -> UploadTimer {
        UploadTimer { interval, inherited_end: None, wait: None }
    }

    /// Whether a former leader has appended the record at `first`. Must be called at each check.
    pub fn is_inherited(&mut self, first: Offset, log_end: Offset) -> bool {
        first < *self.inherited_end.get_or_insert(log_end)
    }

    pub fn is_running(&self) -> bool {
        self.wait.is_some()
    }

    /// Begins the wait of new records.
    pub fn start(&mut self, now: Instant) {
        assert!(self.wait.is_none(), "the upload timer must not be restarted while it is running");
        self.wait = Some(Wait { since: now, before: Duration::ZERO });
    }

    /// Continues the wait of inherited records. A timestamp that is absent or in the future hides their age, so they are due.
    pub fn resume(&mut self, timestamp: i64, now_ms: i64, now: Instant) {
        let before = if (0..=now_ms).contains(&timestamp) {
            Duration::from_millis(now_ms.abs_diff(timestamp))
        } else {
            self.interval
        };
        self.wait = Some(Wait { since: now, before });
    }

    /// Records that no record waits.
    pub fn stop(&mut self) {
        self.wait = None;
    }

    /// How long the records have waited under this leader.
    pub fn waited(&self, now: Instant) -> Duration {
        self.wait.map_or(Duration::ZERO, |wait| now.saturating_duration_since(wait.since))
    }

    pub fn is_due(&self, now: Instant) -> bool {
        self.wait.is_some_and(|wait| wait.before + self.waited(now) >= self.interval)
    }
}

/// The target size of an object. Socket buffers hide the progress of a put, so only its timeout reveals a slow link.
#[derive(Debug)]
pub struct PutSize {
    bytes: u64,
    bytes_max: u64,
}

impl PutSize {
    pub fn new(bytes_max: u64) -> PutSize {
        PutSize { bytes: bytes_max, bytes_max }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Records that a put of this size has timed out.
    pub fn timed_out(&mut self, bytes: u64) {
        if bytes > PUT_BYTES_MIN {
            self.bytes = (bytes / 2).max(PUT_BYTES_MIN).min(self.bytes);
        }
    }

    /// Records a successful put. About a dozen of them undo one timeout.
    pub fn succeeded(&mut self) {
        self.bytes = (self.bytes + self.bytes / 16).min(self.bytes_max);
    }
}
