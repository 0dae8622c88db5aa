//! Cancels an exchange that a broker of the source may never answer.
//!
//! A host that loses power does not reset its connections, and each broker has only one exchange at a time. All of its
//! partitions would therefore wait for the client's timeout, although their new leader epochs show that the broker is back.

use futures::future::{AbortHandle, AbortRegistration};
use norn_env::clock::{Duration, Instant};

use super::cursor::OperationId;

/// A healthy broker answers even an idle fetch within this time, and so keeps its connection.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);

/// An exchange that has not ended yet.
pub(super) struct InFlight {
    operation_id: OperationId,
    sent_at: Instant,
    abort: AbortHandle,
}

impl InFlight {
    /// Starts tracking an exchange. The exchange must run under the returned abort registration.
    pub fn new(operation_id: OperationId, sent_at: Instant) -> (InFlight, AbortRegistration) {
        let (abort, registration) = AbortHandle::new_pair();
        (InFlight { operation_id, sent_at, abort }, registration)
    }

    pub fn operation_id(&self) -> OperationId {
        self.operation_id
    }

    /// Cancels an overdue exchange if no partition awaits it, or if one of its partitions has a new leader. A local failure of
    /// a partition is no reason to cancel: the source may only be slow or throttled, and the other partitions need the
    /// response.
    pub fn cancel_if_outdated(
        &self,
        mut awaited: impl Iterator<Item = OperationId>,
        mut outdated: impl Iterator<Item = OperationId>,
        now: Instant,
    ) {
        let is_late = self.sent_at + ANSWERED_WITHIN <= now;
        let is_own = |operation_id: OperationId| operation_id == self.operation_id;
        if is_late && (outdated.any(is_own) || !awaited.any(is_own)) {
            self.abort.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_env::{clock, testing::run};

    use super::*;

    fn is_cancelled(awaited: &[OperationId], outdated: &[OperationId], after: Duration) -> bool {
        let sent_at = clock::now();
        let (exchange, _registration) = InFlight::new(7, sent_at);
        exchange.cancel_if_outdated(awaited.iter().copied(), outdated.iter().copied(), sent_at + after);
        exchange.abort.is_aborted()
    }

    #[test]
    fn an_exchange_is_cancelled_only_if_it_is_late_and_outdated_or_useless() {
        run(|| async {
            assert!(is_cancelled(&[7], &[7], ANSWERED_WITHIN));
            assert!(is_cancelled(&[8], &[], ANSWERED_WITHIN));
            assert!(!is_cancelled(&[7], &[7], ANSWERED_WITHIN / 2));
            assert!(!is_cancelled(&[7], &[6], ANSWERED_WITHIN * 20));
        });
    }
}
