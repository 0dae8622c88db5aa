//! Cancels an exchange that a broker of the source may never answer.
//!
//! A host that loses power resets no connection, and each broker gets one exchange at a time. So all its partitions would wait for the
//! client's timeout, although their new leader epochs show that the broker is back.

use futures::future::{AbortHandle, AbortRegistration};
use norn_env::clock::{Duration, Instant};

use super::cursor::Ticket;

/// A healthy broker answers even an idle fetch within this time, and so keeps its connection.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);

/// An exchange that has not ended yet.
pub(super) struct InFlight {
    ticket: Ticket,
    sent_at: Instant,
    partitions: usize,
    abort: AbortHandle,
}

impl InFlight {
    /// The exchange must run under the returned registration.
    pub fn new(ticket: Ticket, sent_at: Instant, partitions: usize) -> (InFlight, AbortRegistration) {
        let (abort, registration) = AbortHandle::new_pair();
        (InFlight { ticket, sent_at, partitions, abort }, registration)
    }

    pub fn ticket(&self) -> Ticket {
        self.ticket
    }

    /// Cancels a late exchange if one of its partitions no longer waits for it. `awaited` has the ticket of each waiting partition.
    pub fn cancel_if_outdated(&self, awaited: impl Iterator<Item = Ticket>, now: Instant) {
        let is_late = self.sent_at + ANSWERED_WITHIN <= now;
        if is_late && awaited.filter(|ticket| *ticket == self.ticket).count() < self.partitions {
            self.abort.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_env::{clock, testing::run};

    use super::*;

    fn is_cancelled(awaited: [Ticket; 2], after: Duration) -> bool {
        let sent_at = clock::now();
        let (exchange, _registration) = InFlight::new(7, sent_at, 2);
        exchange.cancel_if_outdated(awaited.into_iter(), sent_at + after);
        exchange.abort.is_aborted()
    }

    #[test]
    fn an_exchange_is_cancelled_only_if_it_is_late_and_has_lost_a_partition() {
        run(|| async {
            assert!(is_cancelled([7, 8], ANSWERED_WITHIN));
            assert!(!is_cancelled([7, 8], ANSWERED_WITHIN / 2));
            assert!(!is_cancelled([7, 7], ANSWERED_WITHIN * 20));
        });
    }
}
