//! Limits how many requests and responses a connection may have in flight, and how much of the broker's memory
//! ([`Budgets`](norn_node::budgets::Budgets)) they may use.
//!
//! - A small request is admitted once it has arrived completely.
//! - A large request is admitted as soon as its size is known, and only then is the rest of it read. Otherwise a few
//!   connections could fill the memory with incomplete requests. A large Produce is charged to the log directory of its
//!   first partition. While it arrives, only its peer determines when the memory is released. If other requests wait for
//!   that memory, a slow peer is therefore disconnected ([`LargeRequest::deadline`]).
//! - Before it is decoded, each request is charged what it keeps until its response is encoded
//!   ([`DecodedRequests`](norn_node::budgets::DecodedRequests)).
//! - A response is admitted once it is encoded. Its permits are released when its bytes are in the socket.

use std::time::Duration;

use norn_env::{
    budget::{Budget, Permit},
    clock::{self, Instant},
};

use crate::api;

/// Bytes of one connection's pending requests, and of its unsent responses. This bounds the memory of a client that sends
/// requests and never reads responses. A larger request or response uses the whole limit. A Produce counts as one byte: its
/// records are charged to their log directories.
const IN_FLIGHT_BYTES_MAX: u64 = 1 << 20;

/// How far a peer may lag behind the transfer rate implied by [`REQUEST_TIMEOUT`] while others wait for the memory. This allows
/// for some lost packets, and is short compared with the timeouts of the waiting requests.
const LAG_MAX: Duration = Duration::from_secs(5);

/// How long a large request may take to arrive while others wait for the memory, and how long it may wait for memory itself.
/// librdkafka's requests time out after 60 s, those of the Java client after 30 s.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Admits the requests and responses of one connection.
pub(super) struct Admission {
    requests: Budget,
    responses: Budget,
}

/// A large request that is not read completely yet, with its permits.
pub(super) struct LargeRequest {
    pub in_flight: Permit,
    pub memory: Permit,
    pub budget: Budget,
    pub len: usize,
    admitted_at: Instant,
}

/// The permits of a response, which count towards the limit of its connection and the memory for all responses.
pub(super) struct ResponsePermits {
    _in_flight: Permit,
    _memory: Permit,
}

impl Admission {
    pub fn new() -> Self {
        Admission {
            requests: Budget::new("the connection's requests in flight", IN_FLIGHT_BYTES_MAX),
            responses: Budget::new("the connection's unsent responses", IN_FLIGHT_BYTES_MAX),
        }
    }

    /// Whether any response is pending. `incomplete` does not count, since the client does not expect its response yet.
    pub fn has_pending_responses(&self, incomplete: Option<&LargeRequest>) -> bool {
        self.requests.in_flight() > incomplete.map_or(0, |request| request.in_flight.amount())
    }

    /// Admits a request of `len` bytes. `frame_start` contains at least its API key.
    pub async fn admit(&self, frame_start: &[u8], len: usize) -> Permit {
        self.requests.acquire(if api::is_produce(frame_start) { 1 } else { len }).await
    }

    /// Admits a large request that has not arrived completely, and reserves its memory in `budget`.
    pub async fn admit_large(&self, frame_start: &[u8], len: usize, budget: &Budget) -> LargeRequest {
        let in_flight = self.admit(frame_start, len).await;
        let memory = budget.acquire(len).await;
        LargeRequest { in_flight, memory, budget: budget.clone(), len, admitted_at: clock::now() }
    }

    /// Admits an incomplete request that is too short to wait for `budget`, and only counts it there.
    pub async fn admit_counted(&self, frame_start: &[u8], len: usize, budget: &Budget) -> LargeRequest {
        let in_flight = self.admit(frame_start, len).await;
        let memory = budget.acquire_beyond(len);
        LargeRequest { in_flight, memory, budget: budget.clone(), len, admitted_at: clock::now() }
    }

    /// Admits a response of `bytes`. If `memory`, which all connections share, is exhausted, each connection may still have
    /// one unsent response. So no connection waits for the peer of another.
    pub async fn admit_response(&self, bytes: usize, memory: &Budget) -> ResponsePermits {
        let in_flight = self.responses.acquire(bytes).await;
        let memory = match memory.try_acquire(bytes) {
            Some(permit) => permit,
            None => {
                // Waits until the connection has no other unsent response.
                let others = IN_FLIGHT_BYTES_MAX - in_flight.amount();
                if others > 0 {
                    drop(self.responses.acquire(others as usize).await);
                }
                memory.acquire_beyond(bytes)
            }
        };
        ResponsePermits { _in_flight: in_flight, _memory: memory }
    }
}

impl LargeRequest {
    /// Returns the time at which the peer counts as too slow, given that it has sent `received` bytes. This only matters while
    /// others wait for the memory.
    pub fn deadline(&self, received: usize) -> Instant {
        let received = received.min(self.len) as u128;
        let len = self.len.max(1) as u128;
        let expected_ms = REQUEST_TIMEOUT.as_millis() * received / len;
        self.admitted_at + LAG_MAX + Duration::from_millis(expected_ms as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deadline_of_a_large_request_moves_with_its_progress() {
        norn_env::testing::run(|| async {
            let admission = Admission::new();
            let memory = Budget::new("memory", 1 << 20);
            let request = admission.admit_large(&[], 600_000, &memory).await;
            let deadline = |received| request.deadline(received) - request.admitted_at;
            assert_eq!(deadline(0), LAG_MAX);
            assert_eq!(deadline(300_000), LAG_MAX + REQUEST_TIMEOUT / 2);
            assert_eq!(deadline(600_000), LAG_MAX + REQUEST_TIMEOUT);
            assert_eq!(deadline(usize::MAX), LAG_MAX + REQUEST_TIMEOUT);
        });
    }

    #[test]
    fn an_incomplete_request_has_no_pending_response() {
        norn_env::testing::run(|| async {
            let admission = Admission::new();
            let memory = Budget::new("memory", 1 << 20);
            let earlier = admission.admit(&[0, 1], 100).await;
            let incomplete = admission.admit_large(&[0, 1], 20_000, &memory).await;
            assert!(admission.has_pending_responses(Some(&incomplete)));
            drop(earlier);
            assert!(!admission.has_pending_responses(Some(&incomplete)));
        });
    }

    #[test]
    fn responses_wait_only_for_their_own_peer() {
        norn_env::testing::run(|| async {
            let memory = Budget::new("memory", 2 << 20);
            let one = Admission::new();
            let other = Admission::new();
            let first = one.admit_response(600_000, &memory).await;
            let mut second = Box::pin(one.admit_response(600_000, &memory));
            assert!(futures::poll!(&mut second).is_pending());
            drop(first);

            let second = second.await;
            let rest = memory.acquire((2 << 20) - 600_000).await;
            // The shared memory is exhausted, so each connection has one response at a time.
            let third = other.admit_response(100_000, &memory).await;
            let mut fourth = Box::pin(other.admit_response(100_000, &memory));
            assert!(futures::poll!(&mut fourth).is_pending());
            drop(third);
            drop((fourth.await, second, rest));
            assert_eq!(memory.in_flight(), 0);
        });
    }
}
