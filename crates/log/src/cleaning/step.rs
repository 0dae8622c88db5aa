//! The changes of a log that the cleaner's task or a repair prepares, and that the log's owner applies.

use std::fmt;
use std::sync::Arc;

use norn_protocol::types::Offset;

use super::error::RewriteError;
use crate::durability::SyncFuture;
use crate::partition::view::LogView;
use crate::segment::{Opened, Segment, age::Arrivals};

/// One change, for [`PartitionLog::apply_cleaning`](crate::PartitionLog::apply_cleaning). It is ignored if the log was truncated
/// or opened again after the view that it is based on.
pub struct CleaningStep {
    pub(crate) basis: LogView,
    pub(crate) change: Change,
}

pub(crate) enum Change {
    Flush,
    Begin { reach: Offset },
    Swap(Swap),
    Repair(Swap),
    Finish { cleaned: Offset, first_removable: Option<Offset> },
    Note { passed: Vec<(Offset, i64)> },
}

/// A durable temporary file that replaces adjacent closed segments.
pub(crate) struct Swap {
    pub temporary: String,
    /// The segments to replace; never empty.
    pub inputs: Vec<Arc<Segment>>,
    pub opened: Opened,
    /// When its batches without a timestamp were first written, if it may have any.
    pub untimed: Option<Arrivals>,
    /// Whether the new segment has no known corrupt range.
    pub is_complete: bool,
}

impl CleaningStep {
    pub(super) fn new(basis: &LogView, change: Change) -> CleaningStep {
        CleaningStep { basis: basis.clone(), change }
    }

    /// Makes the log durable before a cleaner pass, so that a power loss cannot drop a record that has superseded another.
    pub fn flush(basis: &LogView) -> CleaningStep {
        CleaningStep::new(basis, Change::Flush)
    }

    /// Records that, from now on, the flushed and committed records below `reach` may supersede older records.
    pub fn begin(basis: &LogView, reach: Offset) -> CleaningStep {
        CleaningStep::new(basis, Change::Begin { reach })
    }

    /// Records the outcome of a pass that has swapped all its segments, or lowers the cleaned offset before a repair with dirty records.
    pub fn finish(basis: &LogView, cleaned: Offset, first_removable: Option<Offset>) -> CleaningStep {
        CleaningStep::new(basis, Change::Finish { cleaned, first_removable })
    }

    /// Replaces [`CleanerCheckpoint::passed`](crate::CleanerCheckpoint::passed).
    pub fn note(basis: &LogView, passed: Vec<(Offset, i64)>) -> CleaningStep {
        CleaningStep::new(basis, Change::Note { passed })
    }

    /// Returns whether the step removes older producer snapshots, so that the owner should store a current one first.
    pub fn wants_snapshot(&self) -> bool {
        matches!(self.change, Change::Begin { .. })
    }

    /// Removes the file of a step that will not be applied. It may be as large as a segment, and no later rewrite may follow.
    pub async fn discard(self) {
        if let Change::Swap(swap) | Change::Repair(swap) = self.change {
            let _left_to_the_next_start = swap.inputs[0].disk().remove(&swap.temporary).await;
        }
    }
}

impl fmt::Debug for CleaningStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.change {
            Change::Flush => "Flush",
            Change::Begin { .. } => "Begin",
            Change::Swap(_) => "Swap",
            Change::Repair(_) => "Repair",
            Change::Finish { .. } => "Finish",
            Change::Note { .. } => "Note",
        })
    }
}

/// The outcome of a step, after which the log is still online.
pub enum Applied {
    Done,
    /// The step is complete once this flush future resolves. The log's owner does not wait for it.
    Flushing(SyncFuture),
    /// The log has changed since the step's view.
    Cancelled,
    /// The disk is full.
    Full,
}

impl Applied {
    pub fn is_done(&self) -> bool {
        matches!(self, Applied::Done)
    }

    /// Waits until the step is done.
    pub async fn completed(self) -> Result<(), RewriteError> {
        match self {
            Applied::Done => Ok(()),
            // The owner reports a failed sync.
            Applied::Flushing(flush) => flush.await.map(drop).map_err(|_| RewriteError::Cancelled),
            Applied::Cancelled => Err(RewriteError::Cancelled),
            Applied::Full => Err(RewriteError::Full),
        }
    }
}

impl fmt::Debug for Applied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Applied::Done => "Done",
            Applied::Flushing(_) => "Flushing",
            Applied::Cancelled => "Cancelled",
            Applied::Full => "Full",
        })
    }
}
