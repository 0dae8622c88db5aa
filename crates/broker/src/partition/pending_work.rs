//! Shows what a partition has not finished: to the simulator, and in the wait-for report.

use std::future::Future;

use norn_core::replica::Replica;
use norn_env::task;

use super::state::PartitionState;

impl PartitionState {
    pub(super) fn show_pending(&self) {
        self.shown.show(|| {
            [
                ("unanswered requests", self.acks.count()),
                ("pending acks", self.replica.waiting()),
                ("operations on the log", usize::from(self.log_is_busy) + self.log_updates.orders.len()),
                ("syncs", self.sync_count()),
                ("deferred assignments", usize::from(self.deferred_assignment.is_some())),
                ("requests to the controller", self.altering.len() + usize::from(self.resigning.is_some())),
                ("searches for corrupt records", usize::from(self.repairs.is_searching())),
                ("followers that are not up to date", self.replica.busy_followers()),
            ]
        });
    }
}

/// Shows in the wait-for report what the pending acks wait for. Pending forever.
pub(super) fn pending_acks(replica: &Replica) -> impl Future<Output = ()> + '_ {
    let followers = || replica.awaited_followers().iter().map(|node| node.0).collect();
    task::wait(|| replica.describe_pending(), std::future::pending()).on_nodes(followers)
}
