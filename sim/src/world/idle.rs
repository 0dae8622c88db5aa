//! `idle-empty`: once all clients have gone, each table of pending work in the brokers becomes empty.
//!
//! A leak hurts clients only when it reaches a limit, long after a run has ended. Brokers show their tables with
//! `norn_env::pending::PendingWork`.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_env::clock;
use norn_env::sim::pending::{self, Table};
use norn_env::sim::{node, NetCtl};

use super::{BrokerHost, Clients};
use crate::faults::injector::FaultLog;
use crate::report::Finding;

/// Longer than any deadline of a request. The longest is that of a new member's JoinGroup, five minutes.
const EMPTY_WITHIN: Duration = Duration::from_secs(320);
const POLL_INTERVAL: Duration = Duration::from_millis(370);
/// A session outlasts its connection by a minute, which is longer than most runs. So only some wait for that.
const SESSIONS_ONE_IN: u64 = 4;
/// The tables that one finding names.
const NAMED_MAX: usize = 4;

/// The tables that were not empty at any look so far. Periodic work fills a table only for moments.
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
        while !self.0.is_empty() && clock::now() < deadline {
            clock::sleep(interval).await;
            self.look_again();
        }
        self.0.is_empty()
    }
}

/// Waits until each table has been empty, and reports the others.
pub async fn check(
    seed: u64,
    brokers: &[BrokerHost],
    clients: Clients,
    fault_log: &FaultLog,
) -> Option<Finding> {
    // A broker cannot know that a client has ended while their link was cut.
    for client in clients.keys() {
        NetCtl::current().reset_connections(client, None);
    }

    // The search for records that no replica has never ends, and nor does the wait of a follower for them.
    let is_of_corrupt_log = |table: &Table| {
        let mut logs = fault_log.corrupted.iter().map(|flip| format!("{}-{}", flip.topic, flip.partition));
        logs.any(|log| table.owner.rsplit(' ').next() == Some(&log))
    };
    let is_of_broker = |table: &Table| brokers.iter().any(|broker| broker.key == table.node);
    let mut busy = Busy::now(|table| {
        is_of_broker(table)
            && !is_of_corrupt_log(table)
            && (seed.is_multiple_of(SESSIONS_ONE_IN) || !table.owner.ends_with(" sessions"))
    });
    let is_empty = busy.empties(clock::now() + EMPTY_WITHIN, POLL_INTERVAL).await;
    let describe = |(table, len): (&Table, &usize)| {
        format!("{}, {}: {len} {}", node::name(table.node), table.owner, table.name)
    };
    let named = busy.0.iter().take(NAMED_MAX).map(describe).collect::<Vec<_>>().join("; ");
    let detail = format!("work is pending for {EMPTY_WITHIN:?} in an idle cluster: {named}");
    if is_empty {
        return None;
    }
    Some(Finding::new("idle-empty", detail))
}

#[cfg(test)]
mod tests {
    use norn_env::budget::Budget;
    use norn_env::pending::PendingWork;
    use norn_env::sim::{simulate, Options};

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
