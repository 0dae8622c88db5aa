//! Tiered storage: the formats in the object store, and the rules for changing it.
//!
//! | subject | modules |
//! | --- | --- |
//! | formats | `name`, `envelope`, `object`, `footer`, `manifest`, `extension`, `lease` |
//! | which clone of a cluster may write | `ownership`, `candidacy`, `fencing_token` |
//! | where a listing of leases begins | `generations` |
//! | the manifests of other writers | `adoption`, `fork`, `divergence` |
//! | uploads, and the next manifest | `schedule`, `uploads`, `revision`, `description`, `commit` |
//! | what may leave the log, the store and the disks | `retention`, `deletion`, `proof` |
//! | small, corrupt and lost objects | `merge_plan`, `merge`, `salvage`, `rebuild` |
//! | when a request is repeated | `attempts` |
//! | restores, and the commands of `norn tier` | `restore`, `restoring`, `groups`, `api` |

mod adoption;
pub mod api;
mod attempts;
pub mod candidacy;
mod commit;
mod deletion;
mod description;
mod divergence;
mod envelope;
mod extension;
mod fencing_token;
mod footer;
mod fork;
#[cfg(test)]
mod format_tests;
pub mod generations;
pub mod groups;
#[cfg(test)]
mod histories;
mod lease;
mod manifest;
mod merge;
mod merge_plan;
mod name;
mod object;
mod ownership;
mod proof;
mod rebuild;
mod restore;
pub mod restoring;
mod retention;
mod revision;
#[cfg(test)]
mod revision_tests;
#[cfg(test)]
mod rule_tests;
mod salvage;
mod schedule;
#[cfg(test)]
mod upkeep_tests;
mod uploads;

pub use adoption::{Adoption, Comparison};
pub use attempts::Attempts;
pub use commit::{TierChange, TierCommit};
pub use deletion::{Delay, Retirement};
pub use description::Description;
pub use divergence::Divergence;
pub use envelope::FormatError;
pub use extension::{DropCause, Dropped, Extension};
pub use fencing_token::{FencingToken, store_folder};
pub use footer::{Chunk, Footer};
pub use fork::{fork_id, is_fork, is_fork_of};
pub use lease::{
    Lease, LeaseState, OwnerEpoch, closed_name, marker_name, reopened_name, taken_folder, taken_name,
};
pub use manifest::{EpochStart, MANIFEST_BYTES_MAX, Manifest, ObjectEntry, Origin};
pub use merge::merge_objects;
pub use merge_plan::MergeLimits;
pub use name::{ObjectId, ObjectKind, ObjectName, Prefix, cluster_folder, cluster_of_folder, topic_folder};
pub use object::{BuiltObject, ObjectBuilder, verify_object};
pub use ownership::{CONFIRMED_INTERVALS, OwnerFacts, OwnerListing, OwnerStep, OwnerWatch, SILENT_CHECKS};
pub use proof::{Proofs, verify_chunks};
pub use rebuild::EpochSearch;
pub use restore::{StoredTopic, newest_manifest};
pub use retention::{Retention, Span};
pub use revision::{Amendments, Revision};
pub use salvage::Salvage;
pub use schedule::{PutSize, UploadTimer};
pub use uploads::Uploads;
