//! The files of compaction: the cleaner's checkpoint, and segments that are rewritten beside a log.
//!
//! This crate does not decide which records are retained. The cleaner's task reads a view's segments with a [`SegmentReader`],
//! and writes the retained records to a [`CleanedSegment`]. Each change to the log itself is a [`CleaningStep`], which the log's
//! owner applies. A [`RepairedSegment`] is applied in the same way.

pub(crate) mod checkpoint;
mod cleaned_segment;
mod error;
mod reader;
mod repaired_segment;
pub(crate) mod step;
mod temporary;

pub use checkpoint::{CleanerCheckpoint, ReplicaNotes};
pub use cleaned_segment::CleanedSegment;
pub use error::RewriteError;
pub use reader::SegmentReader;
pub use repaired_segment::RepairedSegment;
pub use step::{Applied, CleaningStep};
