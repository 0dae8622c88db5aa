//! Pauses between attempts, which double from a minimum to a maximum.

use norn_env::{
    clock::{self, Duration},
    rand, task,
};

pub(crate) struct Backoff {
    next: Duration,
    min: Duration,
    max: Duration,
}

/// The backoff for attempts to connect to another node. The first pause has no length.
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
        Backoff { next: min, min, max }
    }

    pub fn next_pause(&mut self) -> Duration {
        let doubled = (self.next * 2).clamp(self.min, self.max);
        std::mem::replace(&mut self.next, doubled)
    }

    /// Waits for a random time between half of the next pause and all of it. `attempt` names what is tried afterwards.
    pub async fn pause(&mut self, attempt: &str) {
        let pause = self.next_pause();
        if pause > Duration::ZERO {
            let jitter = Duration::from_micros(rand::below(pause.as_micros() as u64 + 1));
            task::wait(|| format!("the next attempt to {attempt}"), clock::sleep(pause / 2 + jitter / 2))
                .await;
        }
    }
}
