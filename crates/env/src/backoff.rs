//! Pauses between attempts, which double from a minimum to a maximum.

use crate::{
    clock::Duration,
    rand,
    stall::{Awaited, Retries},
    task,
};

pub struct Backoff {
    next: Duration,
    min: Duration,
    max: Duration,
    /// The attempts since the first call of [`Backoff::pause`].
    retries: Option<Retries>,
}

/// The backoff for attempts to connect to another node. The first retry is not delayed.
impl Default for Backoff {
    fn default() -> Backoff {
        Backoff {
            next: Duration::ZERO,
            ..Backoff::new(Duration::from_millis(10), Duration::from_millis(500))
        }
    }
}

impl Backoff {
    pub const fn new(min: Duration, max: Duration) -> Backoff {
        Backoff { next: min, min, max, retries: None }
    }

    pub fn next_pause(&mut self) -> Duration {
        let doubled = (self.next * 2).clamp(self.min, self.max);
        std::mem::replace(&mut self.next, doubled)
    }

    /// Waits for a random time between half of the next pause and all of it. `attempt` names what is tried afterwards.
    pub async fn pause(&mut self, attempt: &'static str, awaited: Awaited) {
        let pause = self.next_pause();
        if pause > Duration::ZERO {
            let jitter = Duration::from_micros(rand::below(pause.as_micros() as u64 + 1));
            let what = || match awaited {
                Awaited::Peer(node) => format!("the next attempt to {attempt} to node {node}"),
                _ => format!("the next attempt to {attempt}"),
            };
            let retries = self.retries.get_or_insert_with(|| Retries::begin(attempt, awaited));
            task::wait(what, retries.pause(pause / 2 + jitter / 2)).await;
        }
    }
}
