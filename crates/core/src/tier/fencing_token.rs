//! The fencing token, which tells a cluster whether its metadata is older than the store.
//!
//! A cluster that is started from a backup has all ids of its original, and would delete the original's objects. So the owner
//! commits each new fencing token before it puts that claim into the name of a lease. A fencing token in the store above the metadata's proves
//! that the metadata is an old copy. Norn 0.4 wrote claims without leases, and those count too.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::cluster_folder;

/// A fencing token for the object store. The upper half is a counter. The lower half is random, so that two clones with the same
/// counter differ.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct FencingToken(pub u64);

impl FencingToken {
    /// The fencing token that a probe writes and deletes to test its permissions. It is below all others, and a renewal removes one that
    /// was left behind.
    pub const TRIAL: FencingToken = FencingToken(0);

    /// A higher fencing token.
    pub fn next(self, random: u32) -> FencingToken {
        FencingToken((self.0 | u64::from(u32::MAX)).saturating_add(1) | u64::from(random))
    }

    /// The fencing token of a new owner epoch. It keeps the counter, so that a former owner's [`FencingToken::next`] still outranks it.
    pub fn just_above(self, random: u16) -> FencingToken {
        FencingToken(self.0.saturating_add(1 + u64::from(random)))
    }

    /// The name of an object with this claim. Each renewal has another `nonce`.
    pub fn name(self, folder: &str, nonce: u64) -> String {
        format!("{folder}/claim-{:016x}-{nonce:016x}", self.0)
    }

    /// Reverses [`FencingToken::name`].
    pub fn of_name(name: &str) -> Option<FencingToken> {
        let (number, _) = name.rsplit_once("/claim-")?.1.split_once('-')?;
        u64::from_str_radix(number, 16).ok().map(FencingToken)
    }
}

/// The folder with the marker and the fencing tokens of a cluster's store. Unrelated clusters may have the same cluster id.
pub fn store_folder(cluster: &str, store: Uuid) -> String {
    format!("{}/store-{}", cluster_folder(cluster), store.simple())
}
