//! The cluster's feature level, which says what nodes may write and send (Kafka's `metadata.version`, KIP-778).
//!
//! Writers and senders obey the level of their image. Readers accept all that their build knows, since their image may lag. Only
//! the operator raises the level, and it never falls: until then, each node can go back to its former build.

use std::fmt;

use super::broker::FeatureRange;

/// A set of record kinds, fields, messages and file formats. Each level includes those below it. An image without a cluster has
/// level 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FeatureLevel(pub u16);

impl FeatureLevel {
    /// The first level, at which the voters and the placement of replicas never change.
    pub const FIRST: FeatureLevel = FeatureLevel(1);
    /// Nodes join and leave, replicas move, and a node may be a controller only.
    pub const NODE_CHANGES: FeatureLevel = FeatureLevel(2);
    /// Logs are compacted, and producers write in transactions.
    pub const EXACTLY_ONCE: FeatureLevel = FeatureLevel(3);
    /// The metadata holds users, ACLs and quotas.
    pub const SECURITY: FeatureLevel = FeatureLevel(4);
    /// Groups use the consumer and share protocols and have settings, and changes of ISRs travel in batches.
    pub const GROUPS: FeatureLevel = FeatureLevel(5);
    /// Topics keep their older records in an object store, and mirrors copy topics from other clusters.
    pub const TIERS_AND_MIRRORS: FeatureLevel = FeatureLevel(6);
    /// The object store names its owner, keeps deleted records for a while, and has the data needed to restore the cluster.
    pub const GUARDED_STORE: FeatureLevel = FeatureLevel(7);
    /// Mirrors store what they exclude, what the operator has accepted, and what they have promoted.
    pub const CHECKED_MIRRORS: FeatureLevel = FeatureLevel(7);
    /// The records, calls and formats that version 0.5 cannot read. `docs/operating/upgrades.md` lists them.
    pub const SAFEGUARDS: FeatureLevel = FeatureLevel(8);
    /// The records, calls and formats that version 0.6 cannot read. `docs/operating/upgrades.md` lists them.
    pub const SAFE_DEFAULTS: FeatureLevel = FeatureLevel(9);
    /// The level of the previous release. Below it, a node only takes part in Raft and waits for `norn cluster upgrade`.
    pub const LOWEST_SERVED: FeatureLevel = FeatureLevel::SAFEGUARDS;
    /// The highest level that this build knows.
    pub const HIGHEST: FeatureLevel = FeatureLevel::SAFE_DEFAULTS;

    /// Returns the range of levels that a node supports if this is its highest level.
    pub fn and_below(self) -> FeatureRange {
        FeatureRange { min: FeatureLevel::FIRST.0, max: self.0 }
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// A feature that the cluster's level does not include.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "{what} needs feature level {needed}, and the cluster is at level {current}: once all nodes run a build with that level, raise \
     it with `norn cluster upgrade`."
)]
pub struct LevelTooLow {
    /// The subject of the message, such as "Moving replicas".
    pub what: &'static str,
    pub needed: FeatureLevel,
    pub current: FeatureLevel,
}
