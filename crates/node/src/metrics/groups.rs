//! Metrics of the consumer groups and share groups that this broker coordinates.

use norn_core::group::{Note, RemovalCause};
use prometheus_client::{metrics::counter::Counter, registry::Registry};

#[derive(Default)]
pub struct GroupMetrics {
    assignments: Counter,
    timed_out: Counter,
    migrations: Counter,
    failed_writes: Counter,
}

impl GroupMetrics {
    pub fn count(&self, note: &Note) {
        let counter = match note {
            Note::Assigned { .. } | Note::ShareAssigned => &self.assignments,
            Note::Removed {
                cause: RemovalCause::SessionTimeout | RemovalCause::RebalanceTimeout, ..
            }
            | Note::ShareMemberExpired { .. } => &self.timed_out,
            Note::Migrated { .. } => &self.migrations,
            Note::RolledBack { .. } | Note::PatternOverflows { .. } => &self.failed_writes,
            Note::Removed { .. } => return,
        };
        counter.inc();
    }

    pub fn register(&self, registry: &mut Registry) {
        let counters = [
            (
                "norn_group_assignments",
                "New assignments of consumer groups and share groups",
                &self.assignments,
            ),
            (
                "norn_group_member_timeouts",
                "Members of consumer groups and share groups that were removed after a timeout",
                &self.timed_out,
            ),
            (
                "norn_group_migrations",
                "Migrations of non-empty groups between the classic and the consumer protocol",
                &self.migrations,
            ),
            (
                "norn_group_failed_writes",
                "Writes of consumer groups that __consumer_offsets has rejected",
                &self.failed_writes,
            ),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
    }
}
