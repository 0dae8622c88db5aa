//! Tiered storage: the formats in the object store (`name`, `object`, `footer`, `manifest`), and the rules for changing it.
//!
//! `uploads` says what a leader puts and may delete, `commit` what the controller accepts, `retention` what expires, and `claim` which
//! copy of a cluster may write. `restore` makes a topic of manifests, and `api` has the commands of `norn tier`.

pub mod api;
mod attempts;
mod claim;
mod commit;
mod envelope;
mod footer;
#[cfg(test)]
mod format_tests;
mod lease;
mod ledger;
mod manifest;
mod merge;
mod name;
mod object;
mod ownership;
mod restore;
mod retention;
#[cfg(test)]
mod rule_tests;
mod uploads;

pub use attempts::Attempts;
pub use claim::{store_folder, Claim, ClaimStep, ClaimWatch, SILENT_CHECKS};
pub use commit::{TierChange, TierCommit};
pub use envelope::FormatError;
pub use footer::{Chunk, Footer};
pub use lease::{closed_name, marker_name, taken_folder, taken_name, Lease, LeaseState, OwnerEpoch};
pub use ledger::{Annex, DropCause, Dropped, Ledger};
pub use manifest::{EpochStart, Manifest, ObjectEntry, Origin, MANIFEST_BYTES_MAX};
pub use merge::merge_objects;
pub use name::{cluster_folder, cluster_of_folder, topic_folder, ObjectId, ObjectKind, ObjectName, Prefix};
pub use object::{verify_object, BuiltObject, ObjectBuilder};
pub use ownership::{OwnerFacts, OwnerListing, OwnerStep, OwnerWatch};
pub use restore::{newest_manifest, StoredTopic};
pub use retention::{Retention, Span};
pub use uploads::Uploads;
