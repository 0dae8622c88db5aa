//! Decides which of several copies of one cluster may change the store.
//!
//! A cluster that is started from a backup has all ids of its original, and would delete the original's objects. So one broker
//! keeps writing a fencing token (*claim*) to the store, after committing its number. A claim in the store above the metadata's
//! proves that the metadata is an old copy. That cluster only reads, until the claim has been unchanged for so long that the
//! original must be gone.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::cluster_folder;
use crate::metadata::TierStore;

/// The number of checks in a row for which another cluster's lease must stay unchanged, before the store is taken over.
pub const SILENT_CHECKS: u32 = 10;
/// The number of checks in a row without a renewal, after which any broker renews its cluster's lease. A single check may just have
/// missed one.
const STAND_IN_CHECKS: u32 = 2;
/// The number of renewals that proves that the original is running. One or two may be delayed puts of a stopped process.
const RENEWALS_OF_LIVING: u32 = 3;

/// A fencing token for the object store. The upper half is a counter. The lower half is random, so that two clones with the same
/// counter differ.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Claim(pub u64);

impl Claim {
    /// The claim that a probe writes and deletes to test its permissions. It is below all others, and a renewal removes one that
    /// was left behind.
    pub const TRIAL: Claim = Claim(0);

    /// A higher claim.
    pub fn next(self, random: u32) -> Claim {
        Claim((self.0 | u64::from(u32::MAX)).saturating_add(1) | u64::from(random))
    }

    /// The claim of a new owner epoch. It keeps the counter, so that a former owner's [`Claim::next`] still outranks it.
    pub fn just_above(self, random: u16) -> Claim {
        Claim(self.0.saturating_add(1 + u64::from(random)))
    }

    /// The name of an object with this claim. Each renewal has another `nonce`.
    pub fn name(self, folder: &str, nonce: u64) -> String {
        format!("{folder}/claim-{:016x}-{nonce:016x}", self.0)
    }

    /// Reverses [`Claim::name`].
    pub fn of_name(name: &str) -> Option<Claim> {
        let (number, _) = name.rsplit_once("/claim-")?.1.split_once('-')?;
        u64::from_str_radix(number, 16).ok().map(Claim)
    }
}

/// The folder with the marker and the claims of a cluster's store. Unrelated clusters may have the same cluster id.
pub fn store_folder(cluster: &str, store: Uuid) -> String {
    format!("{}/store-{}", cluster_folder(cluster), store.simple())
}

/// A broker's next action after it has listed the claims.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClaimStep {
    /// Write the cluster's claim again.
    Renew,
    /// Commit that the store has this higher claim.
    Yield(Claim),
    Wait,
    /// Commit a claim above this one, and write it.
    TakeOver(Claim),
}

/// One node's observations of the claims in the store.
#[derive(Debug, Default)]
pub struct ClaimWatch {
    is_superseded: bool,
    seen: Vec<String>,
    silent_checks: u32,
    renewals: u32,
}

impl ClaimWatch {
    /// Decides the next step. `names` must have been listed before `store` was read from the current metadata.
    pub fn step(&mut self, store: &TierStore, names: &[String]) -> ClaimStep {
        let higher =
            names.iter().filter_map(|name| Claim::of_name(name)).max().filter(|claim| *claim > store.claim);
        if self.is_superseded != store.is_superseded {
            *self = ClaimWatch { is_superseded: store.is_superseded, ..ClaimWatch::default() };
        }

        let names: Vec<_> =
            names.iter().filter(|name| Claim::of_name(name) != Some(Claim::TRIAL)).cloned().collect();
        if self.seen == names {
            self.silent_checks = self.silent_checks.saturating_add(1);
        } else {
            self.renewals = self.renewals.saturating_add(u32::from(!self.seen.is_empty()));
            self.seen = names;
            self.silent_checks = 0;
        }
        if !store.is_superseded {
            return higher.map_or(ClaimStep::Renew, ClaimStep::Yield);
        }

        // An original that has run concurrently with this copy may only be restarting.
        if self.silent_checks >= SILENT_CHECKS && self.renewals < RENEWALS_OF_LIVING {
            ClaimStep::TakeOver(higher.unwrap_or(store.claim))
        } else {
            ClaimStep::Wait
        }
    }

    /// Returns whether this broker has to renew the claim, since no other broker does. Otherwise the cluster would seem to be
    /// gone, although this broker may still write.
    pub fn needs_stand_in(&self) -> bool {
        self.silent_checks >= STAND_IN_CHECKS
    }

    /// Records that this broker has replaced the claims with its own, so that this is not mistaken for another broker's renewal.
    pub fn renewed(&mut self, name: String) {
        self.seen = vec![name];
    }
}
