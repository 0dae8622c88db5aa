//! Share groups in the group coordinator (KIP-932): their members, and which partitions have a state at the share coordinators.
//!
//! Members may share a partition, so nothing is revoked: each gets its new assignment with its next heartbeat. `group` handles
//! the members, and `storage` has the share coordinators create, reset and delete state. The rules are those of Kafka 4.3's
//! `GroupMetadataManager`.

mod assignor;
mod event;
mod group;
mod growth;
mod invariants;
mod read;
mod records;
mod requests;
mod state;
mod storage;
mod stored;

#[cfg(test)]
mod tests;

pub use assignor::{ASSIGNOR_NAME, Target};
pub(super) use event::ShareTimer;
pub use event::{Failures, ShareAction, ShareConfig, ShareEvent, ShareHeartbeat, ShareResponse, StateChange};
pub(super) use group::ShareGroup;
pub(super) use invariants::FormerShare;
pub use read::{DescribedShareGroup, DescribedShareMember};
pub use records::{MemberAssignment, MemberMetadata, ShareRecord};
pub(super) use requests::{delete_group, step};
pub use stored::StoredPartitions;
