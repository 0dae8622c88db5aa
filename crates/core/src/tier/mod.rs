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
pub use fencing_token::{store_folder, FencingToken};
pub use footer::{Chunk, Footer};
pub use fork::{fork_id, is_fork, is_fork_of};
pub use lease::{
    closed_name, marker_name, reopened_name, taken_folder, taken_name, Lease, LeaseState, OwnerEpoch,
};
pub use manifest::{EpochStart, Manifest, ObjectEntry, Origin, MANIFEST_BYTES_MAX};
pub use merge::merge_objects;
pub use merge_plan::MergeLimits;
pub use name::{cluster_folder, cluster_of_folder, topic_folder, ObjectId, ObjectKind, ObjectName, Prefix};
pub use object::{verify_object, BuiltObject, ObjectBuilder};
pub use ownership::{OwnerFacts, OwnerListing, OwnerStep, OwnerWatch, CONFIRMED_INTERVALS, SILENT_CHECKS};
pub use proof::{verify_chunks, Proofs};
pub use rebuild::EpochSearch;
pub use restore::{newest_manifest, StoredTopic};
pub use retention::{Retention, Span};
pub use revision::{Amendments, Revision};
pub use salvage::Salvage;
pub use schedule::{PutSize, UploadTimer};
pub use uploads::Uploads;
