//! Publishes a partition's view to readers, and its counts to the metrics.

use std::sync::Arc;

use norn_core::replica::Replica;
use norn_env::{memory, stall::MissedWakeupDetector};
use norn_node::metrics::{PartitionCount, PartitionRole};

use super::view::{PublishedView, View};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Freshness {
    Current,
    /// The published view differs from the partition's state.
    Stale,
}

/// Publishes a partition's view and its metrics.
pub(in crate::partition) struct Publisher {
    published: Arc<PublishedView>,
    freshness: Freshness,
    count: PartitionCount,
    /// Measures for how long the published view lags behind the replica.
    pub wakeup_detector: MissedWakeupDetector,
}

impl Publisher {
    pub fn new(published: Arc<PublishedView>, count: PartitionCount) -> Self {
        Publisher {
            published,
            freshness: Freshness::Stale,
            count,
            wakeup_detector: MissedWakeupDetector::default(),
        }
    }

    pub fn prefetch(&self) {
        memory::prefetch(&*self.published);
    }

    pub fn view(&self) -> Arc<View> {
        self.published.view()
    }

    /// Marks the view as stale. Must be called after each change of something that the view contains.
    pub fn invalidate(&mut self) {
        self.freshness = Freshness::Stale;
    }

    pub fn invalidate_if(&mut self, has_changed: bool) {
        if has_changed {
            self.invalidate();
        }
    }

    pub fn is_stale(&self) -> bool {
        self.freshness == Freshness::Stale
    }

    pub fn count_produced(&self, records: u64, bytes: u64) {
        self.published.traffic.produced(records, bytes);
    }

    pub fn count_replication(&mut self, replica: &Replica) {
        self.count.set_replication(replica.replication());
    }

    /// Lets the files of a deleted log close, even if an idle fetch session still holds the partition. One segment stays,
    /// because a view needs one.
    pub fn release_segments(&mut self) {
        let mut view = View::clone(&self.published.view());
        let Some(last) = view.log.segments.last().map(|last| Arc::new(last.without_file())) else { return };
        if view.log.segments.len() > 1 {
            norn_env::sometimes!("rare: deleted replica releases older segments");
        }
        view.log.start = view.log.start.max(last.base());
        view.stored_start = view.log.start;
        view.log.segments = Arc::from([last]);
        view.compaction.rules = None;
        self.published.publish(view);
    }

    pub fn publish(&mut self, view: View, replica: &Replica) {
        self.freshness = Freshness::Current;
        self.count.set(match view.unavailable {
            None => PartitionRole::Leader,
            Some(_) if view.is_offline() => PartitionRole::Offline,
            Some(_) => PartitionRole::Other,
        });
        self.count_replication(replica);
        self.published.publish(view);
    }
}
