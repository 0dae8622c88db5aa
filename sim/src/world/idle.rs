//! Waits until each table of pending work has been empty once. Brokers expose their tables with `norn_env::pending::PendingWork`.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_env::clock;
use norn_env::sim::pending::{self, Table};

/// The tables that were not empty in any sample so far. Periodic work fills a table only briefly.
pub(super) struct Busy(BTreeMap<Table, usize>);

impl Busy {
    pub fn now(counts: impl Fn(&Table) -> bool) -> Self {
        Self(pending::tables().into_iter().filter(|(table, _)| counts(table)).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn look_again(&mut self) {
        self.0 = pending::tables().into_iter().filter(|(table, _)| self.0.contains_key(table)).collect();
    }

    /// Whether each table has been empty by the deadline.
    pub async fn empties(&mut self, deadline: clock::Instant, interval: Duration) -> bool {
        while !self.is_empty() && clock::now() < deadline {
            clock::sleep(interval).await;
            self.look_again();
        }
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use norn_env::budget::Budget;
    use norn_env::pending::PendingWork;
    use norn_env::sim::{Options, simulate};

    use super::*;

    #[test]
    fn a_table_is_busy_until_it_was_empty_once_or_its_owner_has_ended() {
        simulate(1, Options::default(), || async {
            let task = PendingWork::of("task");
            let budget = Budget::of_pending_work("budget", 2);
            task.show(|| [("requests", 2), ("syncs", 0), ("reads", 1)]);
            let permit = budget.try_acquire(1);
            let mut busy = Busy::now(|_| true);
            let mut look = || {
                busy.look_again();
                busy.0.keys().map(|table| table.name).collect::<Vec<_>>()
            };
            assert_eq!(look(), ["permits", "reads", "requests"]);
            drop(permit);
            task.show(|| [("requests", 1), ("syncs", 1), ("reads", 0)]);
            assert_eq!(look(), ["requests"]);
            drop(task);
            assert!(look().is_empty());
        });
    }
}
