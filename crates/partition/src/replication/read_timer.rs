//! Times a sender's reads of the log, so that leaders do not blame their followers for their own disk.
//!
//! A sender serves all partitions of one data directory on one connection, in order. While its read hangs, the follower gets no
//! message of any of them, and seems to lag. Its removal would leave the broker with the hanging disk as the only possible leader.

use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::Mutex;

/// The start time of one sender's current read. The sender changes it, and partitions read it.
#[derive(Debug, Default)]
pub(super) struct ReadTimer {
    began_at: Mutex<Option<Instant>>,
}

impl ReadTimer {
    /// Times `read`. A read is cancelled only when its connection ends, and the next connection has new timers.
    pub async fn time<T>(&self, read: impl Future<Output = T>) -> T {
        *self.began_at.lock() = Some(clock::now());
        let result = read.await;
        *self.began_at.lock() = None;
        result
    }

    /// Whether the current read has taken `time` or longer.
    pub fn has_reached(&self, time: Duration) -> bool {
        let began_at = *self.began_at.lock();
        began_at.is_some_and(|at| at + time <= clock::now())
    }
}
