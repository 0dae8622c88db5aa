//! How long the client waits for a broker's response.
//!
//! An attempt may open connections and send several requests. Its deadline is attached to its future, and shortens each of those
//! waits. Cancelling the attempt instead would lose the responses of healthy brokers, and the identity of the unresponsive one.

use norn_env::clock::{self, Duration, Instant};

/// How long a broker may take to respond. This is longer than the timeouts in the commands' requests.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum time that a broker gets to respond, even at the deadline.
const RESPONSE_TIMEOUT_MIN: Duration = Duration::from_secs(1);

tokio::task_local! {
    static DEADLINE: Instant;
}

/// Runs an attempt whose waits for brokers end at `deadline`.
pub fn until<F: Future>(deadline: Instant, attempt: F) -> impl Future<Output = F::Output> {
    DEADLINE.scope(deadline, Box::pin(attempt))
}

/// How long to wait for a response from now on.
pub(super) fn response_timeout() -> Duration {
    let left = DEADLINE.try_with(|deadline| deadline.saturating_duration_since(clock::now()));
    left.unwrap_or(RESPONSE_TIMEOUT).clamp(RESPONSE_TIMEOUT_MIN, RESPONSE_TIMEOUT)
}
