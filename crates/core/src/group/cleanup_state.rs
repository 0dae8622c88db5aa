//! The progress of the removal of offsets and groups, kept between the steps of `cleanup`.

use std::collections::BTreeSet;
use std::sync::Arc;

use norn_protocol::ErrorCode;

use super::config::CleanupLimits;
use super::error::is_too_large;
use super::topics::Partition;

/// The state of the cleanup.
#[derive(Debug, Default)]
pub(super) struct Cleanup {
    pub(super) limits: CleanupLimits,
    pub(super) pass: Option<Pass>,
    /// The groups with offsets of deleted topics, which a partial pass has yet to visit.
    pub(super) affected: BTreeSet<Arc<str>>,
    /// A pass requested during the current one, and whether it removes expired offsets.
    pub(super) again: Option<bool>,
    /// A pending append would replace or remove an offset of a deleted topic, but may be rejected: another pass has
    /// to check.
    pub(super) needs_recheck: bool,
    /// The number of pending appends of cleanup passes.
    pub(super) appends: usize,
}

#[derive(Debug)]
pub(super) struct Pass {
    pub(super) expires: bool,
    /// Whether the pass visits only the affected groups.
    pub(super) is_partial: bool,
    pub(super) progress: Progress,
}

impl Pass {
    pub(super) fn full(expires: bool) -> Pass {
        Pass { expires, is_partial: false, progress: Progress::Start }
    }

    pub(super) fn partial() -> Pass {
        Pass { expires: false, is_partial: true, progress: Progress::Start }
    }
}

/// The progress of a pass.
#[derive(Debug)]
pub(super) enum Progress {
    Start,
    After(Arc<str>),
    /// Within a group, after one of its partitions.
    Within(Arc<str>, Partition),
}

impl Cleanup {
    pub(super) fn new(limits: CleanupLimits) -> Cleanup {
        Cleanup { limits, ..Cleanup::default() }
    }

    /// Halves the size of batches if the partition has rejected this one as too large. Returns false if that does not
    /// help.
    pub(super) fn shrink_batches(&mut self, records: usize, error: ErrorCode) -> bool {
        let shrinks = is_too_large(error) && records > 1 && self.limits.batch_bytes > 1;
        if shrinks {
            self.limits.batch_bytes = (self.limits.batch_bytes / 2).max(1);
        }
        shrinks
    }
}
