//! Tracks the shared memory whose release depends on one client.
//!
//! Responses are sent in order. A client that reads nothing, or whose long poll waits, therefore keeps the memory of all its later
//! requests and responses. That is harmless until another request waits for the memory. The connection then ends its long poll,
//! or is closed.

use std::sync::Arc;

use futures::{FutureExt, future::select_all};
use norn_env::{
    budget::Budget,
    clock::{self, Duration},
    select,
};
use tokio::sync::watch;

/// The shared budgets in which one connection has permits. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Holdings(Arc<watch::Sender<Vec<Holding>>>);

#[derive(Debug)]
struct Holding {
    budget: Budget,
    permits: usize,
}

/// Counts one permit in the [`Holdings`] of its connection until it is dropped.
#[derive(Debug)]
pub struct Held {
    holdings: Holdings,
    budget: Budget,
}

impl Default for Holdings {
    fn default() -> Self {
        Holdings(Arc::new(watch::channel(vec![]).0))
    }
}

impl Holdings {
    /// Records that the connection has a permit of `budget`.
    pub fn hold(&self, budget: &Budget) -> Held {
        self.0.send_if_modified(|holdings| {
            if let Some(holding) = holdings.iter_mut().find(|holding| holding.budget.is(budget)) {
                holding.permits += 1;
                return false;
            }
            holdings.push(Holding { budget: budget.clone(), permits: 1 });
            true
        });
        Held { holdings: self.clone(), budget: budget.clone() }
    }

    /// Completes once `delay` has passed, and a request is waiting for memory that this connection holds. It sets no timer until
    /// a request waits.
    pub async fn wanted_after(&self, delay: Duration) {
        let earliest = clock::now() + delay;
        loop {
            self.wanted().await;
            if clock::now() >= earliest {
                return;
            }
            Box::pin(clock::idle_until(earliest)).await;
        }
    }

    async fn wanted(&self) {
        let mut holdings = self.0.subscribe();
        loop {
            let budgets: Vec<Budget> =
                holdings.borrow_and_update().iter().map(|holding| holding.budget.clone()).collect();
            let contended = async {
                select_all(budgets.iter().map(|budget| budget.contended().boxed())).await;
            };
            select! {
                _ = holdings.changed() => {}
                () = contended, if !budgets.is_empty() => return,
            }
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.holdings.0.send_if_modified(|holdings| {
            let at = holdings.iter().position(|holding| holding.budget.is(&self.budget));
            let at = at.expect("a permit is counted until it is dropped");
            holdings[at].permits -= 1;
            let was_last = holdings[at].permits == 0;
            if was_last {
                holdings.swap_remove(at);
            }
            was_last
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[test]
    fn memory_is_wanted_only_while_it_is_held_and_a_request_waits() {
        norn_env::testing::run(|| async {
            let budget = Budget::new("memory", 1);
            let holdings = Holdings::default();
            let _permit = budget.acquire(1).await;
            let first = holdings.hold(&budget);
            let second = holdings.hold(&budget);
            let is_wanted = || holdings.wanted_after(Duration::ZERO).now_or_never().is_some();
            assert!(!is_wanted());

            let mut waiter = pin!(budget.acquire(1));
            assert!(poll!(&mut waiter).is_pending());
            drop(first);
            assert!(is_wanted());
            drop(second);
            assert!(!is_wanted());
        });
    }
}
