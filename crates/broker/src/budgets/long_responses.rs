//! The memory that all connections share for large describe and list responses. A small request may ask for 64 MiB, and its
//! client need not read the response.
//!
//! Only one such response grows at a time. So a response that waits for memory waits only for complete responses, which are sent
//! without needing more.

use norn_env::{
    budget::{Budget, Permit},
    clock::{self, Duration, Instant},
};

/// A response of up to this length needs no permit. Longer ones are charged in steps of the same size.
const STEP_BYTES: usize = 1 << 20;

/// How long one response waits for its turn and its memory, in total.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// How long a peer may read nothing of its response while another one waits for the memory.
const STALL_MAX: Duration = Duration::from_secs(3);

/// The memory that long responses share. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct LongResponses {
    turn: Budget,
    memory: Budget,
}

/// The memory of one response.
#[derive(Debug)]
pub(crate) struct Reservation {
    shared: LongResponses,
    turn: Option<Permit>,
    permits: Vec<Permit>,
    wait_left: Duration,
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
        Reservation { shared: self.clone(), turn: None, permits: vec![], wait_left: WAIT_MAX }
    }
}

impl Reservation {
    /// The length that the response may have now.
    pub fn bytes(&self) -> usize {
        (self.permits.len() + 1) * STEP_BYTES
    }

    /// Makes space for a response of `bytes`. Returns false if the memory does not become free in time.
    pub async fn grow_to(&mut self, bytes: usize) -> bool {
        let deadline = clock::now() + self.wait_left;
        let has_grown = self.acquire(bytes, deadline).await.is_some();
        self.wait_left = deadline.saturating_duration_since(clock::now());
        has_grown
    }

    async fn acquire(&mut self, bytes: usize, deadline: Instant) -> Option<()> {
        if self.turn.is_none() {
            self.turn = Some(clock::timeout_at(deadline, self.shared.turn.acquire(1)).await.ok()?);
        }
        while self.bytes() < bytes {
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

    /// Completes when a write that starts now has taken too long, and another response is waiting for memory.
    pub async fn stalled(&self) {
        clock::idle_for(STALL_MAX).await;
        self.shared.memory.contended().await;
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
}
