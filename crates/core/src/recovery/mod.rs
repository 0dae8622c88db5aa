//! Plans the recovery of a cluster that has permanently lost a majority of its voters.
//!
//! Each surviving node describes its disks in a [`Report`]. The [`Plan`] depends on these reports alone, so each survivor finds
//! the same one, and executes its own part. The node with the newest metadata log bootstraps a new quorum, as its only member.
//! All others discard their metadata logs, and join it.

mod invariants;
mod metadata;
mod plan;
mod report;
#[cfg(test)]
mod tests;

pub use metadata::{Outlook, PartitionPlan};
pub use plan::{Plan, PlanError, Rebootstrap};
pub use report::{FoundLog, LogEnd, MetadataCopy, Report, ReportError};
