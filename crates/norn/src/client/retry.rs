//! Retries requests: briefly while a broker starts, and for longer during a failover.

use norn_client::until;
use norn_env::clock::{self, Duration, Instant};

use super::ClientError;
use crate::output::note;

/// How long a broker or a coordinator may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a short-running command waits for a leader. The cluster replaces an unresponsive leader within this time.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for cleanup after a command has timed out: aborting, committing offsets, or leaving the group.
pub const PARTING_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long attempts must fail before the first report is printed, and the interval between later reports.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

/// Retries `attempt` after temporary errors, for at most `READY_TIMEOUT`.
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

/// Like [`until_ready`], for an attempt that reads several items, and adds an error for each that it cannot read. Returns the last
/// attempt's items and errors.
pub async fn until_complete<T>(
    mut attempt: impl AsyncFnMut(&mut Vec<ClientError>) -> Result<T, ClientError>,
) -> Result<(T, Vec<ClientError>), ClientError> {
    let deadline = clock::now() + READY_TIMEOUT;
    loop {
        let mut errors = Vec::new();
        let outcome = attempt(&mut errors).await;
        let may_improve = errors.iter().chain(outcome.as_ref().err()).any(ClientError::is_temporary);
        if !may_improve || clock::now() >= deadline {
            return Ok((outcome?, errors));
        }
        clock::sleep(RETRY_PAUSE).await;
    }
}

/// Retries `attempt` after transient errors, for `FAILOVER_TIMEOUT`. An attempt that makes progress may take longer.
pub async fn through_failover<T>(
    mut attempt: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut retry = Retry::new(FAILOVER_TIMEOUT);
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => retry.pause_after(error).await?,
        }
    }
}

/// Retries a command's first `attempt` while brokers do not respond, for at most `timeout`. Other errors, such as a refused
/// connection, are returned immediately.
pub async fn while_silent<T>(
    timeout: Duration,
    attempt: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    retrying_after(|error| error.silent_broker().is_some(), timeout, attempt).await
}

/// Retries `attempt` after transient errors, for at most `timeout`.
pub async fn retrying<T>(
    timeout: Duration,
    attempt: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    retrying_after(ClientError::is_transient, timeout, attempt).await
}

async fn retrying_after<T>(
    is_retried: fn(&ClientError) -> bool,
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut retry = Retry::new(timeout);
    loop {
        let outcome = retry.attempt(attempt()).await;
        match outcome {
            Err(error) if is_retried(&error) => retry.pause_after(error).await?,
            outcome => return outcome,
        }
    }
}

/// Tracks how long attempts have been failing, and periodically prints the latest error to standard error.
#[derive(Clone, Copy)]
pub struct Retry {
    timeout: Duration,
    /// When the failures since the last success began, and the time of the next report.
    failing: Option<(Instant, Instant)>,
    /// The start time of the last attempt, if the attempt's whole duration counts towards the timeout.
    began: Option<Instant>,
}

impl Retry {
    pub fn new(timeout: Duration) -> Retry {
        Retry { timeout, failing: None, began: None }
    }

    /// Runs an attempt, and limits its wait for responses to the timeout. If the attempt fails, its whole duration counts towards
    /// the timeout.
    pub async fn attempt<T>(&mut self, attempt: impl Future<Output = T>) -> T {
        let began = clock::now();
        let outcome = self.limit(attempt).await;
        self.began = Some(began);
        outcome
    }

    /// Applies the timeout to a request that a broker may delay on purpose. Only time in which the broker is unresponsive counts
    /// towards the timeout.
    pub fn limit<F: Future>(&self, attempt: F) -> impl Future<Output = F::Output> + use<F> {
        let since = self.failing.map_or_else(clock::now, |(since, _)| since);
        until(since + self.timeout, attempt)
    }

    pub fn succeeded(&mut self) {
        self.failing = None;
        self.began = None;
    }

    /// Records a failed attempt. Returns an error if the failure is not retriable, or if the timeout has expired.
    pub fn failed(&mut self, error: ClientError) -> Result<(), ClientError> {
        if !error.is_transient() {
            return Err(error);
        }

        let now = clock::now();
        let silent_since = match &error {
            ClientError::Silent { waited, .. } => now.checked_sub(*waited),
            _ => None,
        };
        let began = self.began.take().or(silent_since).unwrap_or(now);
        let (since, report_at) = self.failing.get_or_insert((began, began + QUIET_PERIOD));

        // No time would be left for another attempt.
        if now + RETRY_PAUSE >= *since + self.timeout {
            return Err(ClientError::GaveUp { seconds: self.timeout.as_secs(), last: Box::new(error) });
        }
        if now >= *report_at {
            *report_at = now + REPORT_INTERVAL;
            note(&format!("waiting: {error}"));
        }
        Ok(())
    }

    /// Like [`Retry::failed`], and then pauses briefly before the next attempt.
    pub async fn pause_after(&mut self, error: ClientError) -> Result<(), ClientError> {
        self.failed(error)?;
        clock::sleep(RETRY_PAUSE).await;
        Ok(())
    }
}
