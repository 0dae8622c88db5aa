//! Repeats requests: briefly while a broker starts, and for longer through a failover.

use norn_env::clock::{self, Duration, Instant};

use super::error::ClientError;
use crate::output::note;

/// How long a broker or a coordinator may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a short command waits for a leader. A silent node is replaced within this time.
pub const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A shorter trouble is not reported. A longer one is, at this interval.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

/// Repeats `attempt` after temporary errors, for at most `READY_TIMEOUT`.
pub async fn until_ready<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let deadline = clock::now() + READY_TIMEOUT;
    loop {
        match attempt().await {
            Err(error) if error.is_temporary() && clock::now() < deadline => clock::sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}

/// Repeats `attempt` after transient errors, for at most `timeout`.
pub async fn retrying<T>(
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut retry = Retry::new(timeout);
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => retry.pause_after(error).await?,
        }
    }
}

/// Tracks how long attempts have been failing, and says on standard error what they wait for.
pub struct Retry {
    timeout: Duration,
    /// The time of the first failure since the last success, and that of the next report.
    trouble: Option<(Instant, Instant)>,
}

impl Retry {
    pub fn new(timeout: Duration) -> Retry {
        Retry { timeout, trouble: None }
    }

    pub fn succeeded(&mut self) {
        self.trouble = None;
    }

    /// Returns the error if it is final, or if attempts have failed for too long.
    pub fn failed(&mut self, error: ClientError) -> Result<(), ClientError> {
        if !error.is_transient() {
            return Err(error);
        }
        let now = clock::now();
        let (since, report_at) = self.trouble.get_or_insert((now, now + QUIET_PERIOD));
        if now - *since >= self.timeout {
            return Err(ClientError::GaveUp { seconds: self.timeout.as_secs(), last: Box::new(error) });
        }
        if now >= *report_at {
            *report_at = now + REPORT_INTERVAL;
            note(&format!("waiting: {error}"));
        }
        Ok(())
    }

    /// As [`Retry::failed`], and then waits a moment.
    pub async fn pause_after(&mut self, error: ClientError) -> Result<(), ClientError> {
        self.failed(error)?;
        clock::sleep(RETRY_PAUSE).await;
        Ok(())
    }
}
