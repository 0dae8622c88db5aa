//! Waits for a change of a partition's view.

use std::sync::Arc;

use norn_partition::partition::{Partition, ReadySet, View};

/// Waits until `decide` returns a value for the partition's current view. The caller sets the deadline.
pub async fn wait_for_view<T>(partition: &Partition, decide: impl Fn(&View) -> Option<T>) -> T {
    let changes = Arc::new(ReadySet::default());
    partition.watch(&changes, 0);
    loop {
        if let Some(decision) = decide(&partition.view()) {
            return decision;
        }
        changes.changed().await;
        changes.take();
    }
}
