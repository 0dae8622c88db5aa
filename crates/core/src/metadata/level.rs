//! The cluster's feature level, which says what nodes may write and send (Kafka's `metadata.version`, KIP-778).
//!
//! Writers and senders obey the level of their image. Readers accept all that their build knows, since their image may lag. Only
//! the operator raises the level, and it never falls: until then, each node can go back to its former build.

use std::fmt;

use super::broker::FeatureRange;

/// A set of record kinds, fields, messages and file formats. Each level includes those below it. An image without a cluster has
/// level 0. Only the levels that the code still distinguishes have names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FeatureLevel(pub u16);

impl FeatureLevel {
    /// The first level, at which the voters and the placement of replicas never change.
    pub const FIRST: FeatureLevel = FeatureLevel(1);
    /// Nodes join and leave, replicas move, and a node may be a controller only.
    pub const NODE_CHANGES: FeatureLevel = FeatureLevel(2);
    /// The metadata holds users, ACLs and quotas.
    pub const SECURITY: FeatureLevel = FeatureLevel(4);
    /// The records, calls and formats that version 0.5 cannot read. `docs/operating/upgrades.md` lists all levels.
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
    /// The subject of the message, such as "This request".
    pub what: &'static str,
    pub needed: FeatureLevel,
    pub current: FeatureLevel,
}
