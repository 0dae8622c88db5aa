//! The next deadline of each partition of a shard, with one timer for all.

use std::collections::BTreeSet;

use futures::{FutureExt, future::BoxFuture};
use norn_env::clock::{self, Instant};

#[derive(Default)]
pub(super) struct Deadlines {
    slots: BTreeSet<(Instant, usize)>,
    /// A timer that fires no later than the first deadline. Most deadlines are cancelled, and letting the timer fire is cheaper
    /// than resetting it.
    timer: Option<(Instant, BoxFuture<'static, ()>)>,
}

impl Deadlines {
    pub fn replace(&mut self, slot: usize, former: Option<Instant>, next: Option<Instant>) {
        if former == next {
            return;
        }
        if let Some(at) = former {
            self.slots.remove(&(at, slot));
        }
        if let Some(at) = next {
            self.slots.insert((at, slot));
        }
    }

    /// Removes a deadline that has passed, and returns its slot.
    pub fn pop_due(&mut self, now: Instant) -> Option<usize> {
        let (at, slot) = *self.slots.first()?;
        if at > now {
            return None;
        }
        self.slots.pop_first();
        Some(slot)
    }

    /// Waits until a deadline may have passed. Cancel-safe.
    pub async fn wait(&mut self) {
        let Some((first, _)) = self.slots.first().copied() else { return std::future::pending().await };
        self.timer.take_if(|(armed, _)| first < *armed);
        let (_, timer) = self.timer.get_or_insert_with(|| (first, clock::idle_until(first).boxed()));
        timer.await;
        self.timer = None;
    }
}

#[cfg(test)]
mod tests {
    use norn_env::clock::Duration;

    use super::*;

    #[test]
    fn an_earlier_deadline_moves_the_timer_and_a_withdrawn_one_never_comes() {
        norn_env::testing::run(|| async {
            let soon = clock::now() + Duration::from_millis(5);
            let late = soon + Duration::from_secs(3600);
            let mut deadlines = Deadlines::default();
            deadlines.replace(0, None, Some(late));
            deadlines.replace(1, None, Some(late));
            assert_eq!(deadlines.wait().now_or_never(), None);

            deadlines.replace(1, Some(late), Some(soon));
            clock::timeout_at(soon + Duration::from_secs(60), deadlines.wait()).await.unwrap();
            assert_eq!([deadlines.pop_due(soon), deadlines.pop_due(soon)], [Some(1), None]);
            assert_eq!([deadlines.pop_due(late), deadlines.pop_due(late)], [Some(0), None]);
        });
    }
}
