//! A partition's side of compaction: the state that it publishes for its cleaner, and when it wakes the cleaner.

use futures::{FutureExt, future::BoxFuture};
use norn_core::{
    Millis,
    cleaner::{Rules, SegmentFacts},
    metadata::is_internal,
    replica::{Cleaned, Replica},
};
use norn_log::{PartitionLog, Segment};
use norn_protocol::types::Offset;

use crate::partition::{
    context::PartitionContext,
    read::view::{CompactionView, View},
};

/// Returns the size at which the active segment of an internal topic is rolled for the cleaner, unless the rest of the log is
/// larger. A new coordinator reads its whole partition, at about 60 MB per second.
pub(crate) fn internal_active_bytes() -> u64 {
    norn_env::limit!("bytes of an internal topic's active segment", 8 << 20, 4_096..32_768) as u64
}

/// Describes a segment for the rules of compaction.
pub(crate) fn segment_facts(segment: &Segment) -> SegmentFacts {
    SegmentFacts {
        base: segment.base(),
        next: segment.next_offset(),
        bytes: segment.size(),
        max_timestamp: Millis(segment.newest_time()),
    }
}

/// The state of compaction that a partition shows to its cleaner.
#[derive(Default)]
pub(in crate::partition) struct Compaction {
    /// The offset up to which another replica needs this log cleaned in order to repair its own log.
    wanted_for_repair: Option<Offset>,
    /// How often corrupt records were replaced since the log was opened.
    repairs: u64,
    /// The state in the latest view. `None` means the default, which most logs always have.
    observed: Option<Box<CompactionView>>,
    /// The state of the log when the cleaner was last woken for it.
    woken_at: Option<Box<Milestone>>,
    /// The request that takes this replica out of ISR and ELR.
    leaving: Option<BoxFuture<'static, ()>>,
}

/// A summary of the log that changes whenever a pass may have become due for a reason other than time.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::partition) struct Milestone {
    /// The segments that begin at or below the last stable offset.
    stable_segments: usize,
    /// The size of the active segment of an internal topic, in multiples of [`internal_active_bytes`].
    active_size: u64,
    rules: Rules,
    everywhere: Offset,
    wanted: Offset,
}

impl Compaction {
    pub fn want(&mut self, offset: Offset) {
        self.wanted_for_repair = self.wanted_for_repair.max(Some(offset));
    }

    pub fn count_repair(&mut self) {
        self.repairs += 1;
    }

    pub fn observed(&self) -> CompactionView {
        self.observed.as_deref().cloned().unwrap_or_default()
    }

    /// Updates the state from the replica. Returns whether the view has to change.
    pub fn update(&mut self, context: &PartitionContext, replica: &Replica, is_repairing: bool) -> bool {
        let config = &context.config;
        let cleaned = replica.cleaned();
        let initial = CompactionView::default();
        let observed = self.observed.as_deref().unwrap_or(&initial);
        if !config.cleanup_policy.compact && observed.rules.is_none() && observed.cleaned == cleaned {
            return false;
        }

        let rules = Rules {
            min_dirty_ratio: config.min_cleanable_dirty_ratio,
            min_lag_ms: config.min_compaction_lag_ms,
            max_lag_ms: config.max_compaction_lag_ms,
            delete_retention_ms: config.delete_retention_ms,
        };

        // A log that still copies those records would be rewritten after each segment.
        let targets = [Some(replica.cleaning_target()), self.wanted_for_repair].into_iter().flatten();
        let wanted = targets.filter(|target| *target <= replica.bounds().high_watermark).max();
        let current = CompactionView {
            rules: config.cleanup_policy.compact.then_some(rules),
            is_paused: is_repairing,
            repairs: self.repairs,
            cleaned,
            wanted: wanted.unwrap_or(Offset::ZERO),
            awaited: replica.followers_less_cleaned(),
        };
        let has_changed = current != *observed;
        **self.observed.get_or_insert_default() = current;
        has_changed
    }

    /// The state whose change wakes the cleaner. `None` if the log is not cleaned now.
    pub fn milestone(context: &PartitionContext, view: &View) -> Option<Milestone> {
        let CompactionView { rules, is_paused, cleaned, wanted, .. } = view.compaction;
        if is_paused {
            return None;
        }
        let rules = rules?;
        let active = if is_internal(&context.id.topic) { view.log.segments.last() } else { None };
        Some(Milestone {
            stable_segments: view.log.segments.partition_point(|segment| segment.base() <= view.last_stable),
            active_size: active.map_or(0, |segment| segment.size() / internal_active_bytes()),
            rules,
            everywhere: cleaned.everywhere,
            wanted,
        })
    }

    /// Wakes the cleaner if the milestone is new. Must be called after a view with this milestone was published.
    pub fn published(&mut self, context: &PartitionContext, milestone: Option<Milestone>) {
        if self.woken_at.as_deref() != milestone.as_ref() {
            self.woken_at = milestone.map(Box::new);
            context.cleaner.add(context.id.partition_id());
        }
    }

    /// Asks the controller to take this replica out of ISR and ELR, and retries until it has decided.
    pub fn give_up_eligibility(&mut self, context: &PartitionContext) {
        let controller = context.controller.clone();
        let id = context.id.partition_id();
        let request = async move { controller.replica_lost(id).await };
        self.leaving.get_or_insert_with(|| request.boxed());
    }

    pub fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// Waits until the controller has decided on the request to leave ISR and ELR. Pending forever without a request.
    /// Cancel-safe.
    pub async fn left(&mut self) {
        match &mut self.leaving {
            Some(request) => request.await,
            None => std::future::pending().await,
        }
        self.leaving = None;
    }
}

/// Returns the cleaning state from the log's checkpoint.
pub(in crate::partition) fn stored_cleaned(log: &PartitionLog) -> Cleaned {
    let stored = log.cleaning();
    Cleaned {
        offset: stored.cleaned,
        sparse_end: stored.notes.sparse_end.max(stored.reach),
        everywhere: stored.notes.everywhere,
        unclean_epoch: stored.notes.copied_in,
    }
}
