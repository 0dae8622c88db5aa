//! Shows the simulator what a partition has not finished.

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
