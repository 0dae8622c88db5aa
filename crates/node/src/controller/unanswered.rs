//! Numbers a broker's requests to the controller, and tracks those without a response.
//!
//! The controller keeps the outcome of every request from the oldest unanswered one onward, and rejects requests beyond a
//! limit. The broker must therefore bound the distance from its oldest request to its newest, not just the number of unanswered
//! requests.

use std::collections::VecDeque;

use norn_env::budget::{Budget, Permit};
use norn_env::sync::{Mutex, MutexGuard};

/// The requests of one incarnation of a broker.
pub(super) struct Unanswered {
    /// One permit for each request in the window.
    places: Budget,
    window: Mutex<Window>,
}

/// The requests from the oldest unanswered one on.
#[derive(Default)]
struct Window {
    /// The counter of the first request in the window, or of the next request if the window is empty.
    lowest: u64,
    /// For each request, whether it is answered, and its permit.
    requests: VecDeque<(bool, Permit)>,
}

/// A request that counts as unanswered until this is dropped.
pub(super) struct Numbered<'a> {
    owner: &'a Unanswered,
    pub counter: u64,
    /// The controller may forget all outcomes before this one.
    pub lowest_unanswered: u64,
}

impl Unanswered {
    /// Creates the tracker. `outcomes_max` is the number of outcomes that the controller keeps.
    pub fn new(outcomes_max: u64) -> Unanswered {
        let places =
            Budget::of_pending_work("outcomes that the controller keeps for this broker", outcomes_max);
        Unanswered { places, window: Mutex::default() }
    }

    /// Numbers the next request, once the controller has space for its outcome.
    pub async fn begin(&self) -> Numbered<'_> {
        let permit = self.places.acquire(1).await;
        let mut window = self.window();
        let counter = window.lowest + window.requests.len() as u64;
        window.requests.push_back((false, permit));
        Numbered { owner: self, counter, lowest_unanswered: window.lowest }
    }

    // Locked only to change the window, never across an await.
    fn window(&self) -> MutexGuard<'_, Window> {
        self.window.lock()
    }
}

impl Drop for Numbered<'_> {
    fn drop(&mut self) {
        let mut window = self.owner.window();
        let position = (self.counter - window.lowest) as usize;
        window.requests[position].0 = true;
        while window.requests.pop_front_if(|(is_answered, _)| *is_answered).is_some() {
            window.lowest += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use norn_env::testing::run;

    use super::*;

    #[test]
    fn one_slow_request_bounds_how_many_later_ones_begin() {
        run(|| async {
            let unanswered = Unanswered::new(4);
            drop(unanswered.begin().await);
            let slow = unanswered.begin().await;
            for counter in 2..5 {
                let answered = unanswered.begin().await;
                assert_eq!((answered.counter, answered.lowest_unanswered), (counter, 1));
            }
            assert!(unanswered.begin().now_or_never().is_none());
            drop(slow);
            let next = unanswered.begin().await;
            assert_eq!((next.counter, next.lowest_unanswered), (5, 5));
        });
    }
}
