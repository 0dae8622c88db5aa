//! The memory that all connections share for long responses, not counting their records. A small request may ask for 64 MiB, and its
//! client need not read the response.
//!
//! Only one such response grows at a time. So a response that waits for memory waits only for complete responses, which are sent
//! without needing more.

use norn_env::{
    budget::{Budget, Permit},
    clock::{self, Duration, Instant},
};

use super::{Held, Holdings};

/// A response of up to this length needs no permit. Longer ones are charged in steps of the same size.
const STEP_BYTES: usize = 256 << 10;

/// How long one response waits for its turn and its memory, in total.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The memory that long responses share. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LongResponses {
    turn: Budget,
    memory: Budget,
}

/// The memory of one response.
#[derive(Debug)]
pub struct Reservation {
    shared: LongResponses,
    turn: Option<Permit>,
    permits: Vec<Permit>,
    wait_left: Duration,
    /// The sum of the calls of [`add`](Self::add).
    added: usize,
    /// Set once the response waits for its client.
    held: Option<Held>,
}

impl LongResponses {
    pub fn new(bytes_max: u64) -> Self {
        LongResponses {
            turn: Budget::new("the turn to build a long response", 1),
            memory: Budget::new("the memory for long responses", bytes_max),
        }
    }

    pub fn memory(&self) -> &Budget {
        &self.memory
    }

    /// The memory of a response that is still empty.
    pub fn reservation(&self) -> Reservation {
        Reservation {
            shared: self.clone(),
            turn: None,
            permits: vec![],
            wait_left: WAIT_MAX,
            added: 0,
            held: None,
        }
    }

    /// Returns whether a response of `bytes` needs a reservation.
    pub fn is_long(bytes: usize) -> bool {
        bytes > STEP_BYTES
    }
}

impl Reservation {
    /// The length that the response may have now.
    pub fn bytes(&self) -> usize {
        (self.permits.len() + 1) * STEP_BYTES
    }

    /// Returns whether a response of `bytes` has its memory. One that exceeds the budget needs all of it.
    pub fn covers(&self, bytes: usize) -> bool {
        let steps_max = self.shared.memory.limit() as usize / STEP_BYTES;
        self.bytes() >= bytes || self.permits.len() >= steps_max
    }

    /// Makes space for a response that will not grow beyond `bytes`. It needs no turn if the memory is free.
    pub async fn reserve(&mut self, bytes: usize) -> bool {
        while !self.covers(bytes) {
            let Some(permit) = self.shared.memory.try_acquire(STEP_BYTES) else {
                // Only the response that has the turn may hold memory while it waits.
                self.permits.clear();
                break;
            };
            self.permits.push(permit);
        }
        let has_memory = self.grow_to(bytes).await;
        self.turn = None;
        has_memory
    }

    /// Makes space for `bytes` more, for a handler that collects its response page by page.
    pub async fn add(&mut self, bytes: usize) -> bool {
        self.added += bytes;
        self.grow_to(self.added).await
    }

    /// Makes space for a response of `bytes`. Returns false if the memory does not become free in time.
    pub async fn grow_to(&mut self, bytes: usize) -> bool {
        if self.covers(bytes) {
            return true;
        }
        let deadline = clock::now() + self.wait_left;
        let has_grown = self.acquire(bytes, deadline).await.is_some();
        self.wait_left = deadline.saturating_duration_since(clock::now());
        has_grown
    }

    async fn acquire(&mut self, bytes: usize, deadline: Instant) -> Option<()> {
        if self.turn.is_none() {
            self.turn = Some(clock::timeout_at(deadline, self.shared.turn.acquire(1)).await.ok()?);
        }
        while !self.covers(bytes) {
            let permit = clock::timeout_at(deadline, self.shared.memory.acquire(STEP_BYTES)).await.ok()?;
            self.permits.push(permit);
        }
        Some(())
    }

    /// Lets the next response grow. `None` if this one holds no memory.
    pub fn complete(self) -> Option<Reservation> {
        if self.permits.is_empty() {
            return None;
        }
        Some(Reservation { turn: None, ..self })
    }

    /// Frees the memory beyond the final length of the response, and counts the rest as held by its connection.
    pub fn hand_over(&mut self, bytes: usize, holdings: &Holdings) {
        self.permits.truncate(bytes.saturating_sub(1) / STEP_BYTES);
        if self.held.is_none() && !self.permits.is_empty() {
            self.held = Some(holdings.hold(&self.shared.memory));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[test]
    fn a_response_grows_after_the_earlier_one_is_complete_and_with_the_memory_that_it_frees() {
        norn_env::testing::run(|| async {
            let shared = LongResponses::new(4 * STEP_BYTES as u64);
            let mut first = shared.reservation();
            let mut second = shared.reservation();
            assert!(first.grow_to(4 * STEP_BYTES).await);
            let mut growing = pin!(second.grow_to(3 * STEP_BYTES));
            assert!(poll!(&mut growing).is_pending() && !shared.memory.is_contended());
            let first = first.complete();
            assert!(poll!(&mut growing).is_pending() && shared.memory.is_contended());
            drop(first);
            assert!(growing.await);
        });
    }

    #[test]
    fn a_response_of_known_length_passes_a_growing_one_but_holds_nothing_while_it_waits() {
        norn_env::testing::run(|| async {
            let shared = LongResponses::new(4 * STEP_BYTES as u64);
            let mut growing = shared.reservation();
            assert!(growing.add(2 * STEP_BYTES).await);
            assert!(shared.reservation().reserve(3 * STEP_BYTES).await);

            let mut oversized = shared.reservation();
            let mut reserving = pin!(oversized.reserve(100 * STEP_BYTES));
            assert!(poll!(&mut reserving).is_pending());
            assert_eq!(shared.memory.in_flight(), STEP_BYTES as u64);
            drop(growing);
            assert!(reserving.await);
        });
    }
}
