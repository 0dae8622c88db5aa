//! Tracks which of a topic's settings its mirror has set, and may therefore remove again.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::config_def::ConfigMap;
use super::size;

/// The origins of a mirrored topic's settings. The default value describes a topic without a mirror, and has no record in a
/// snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CopiedSettings {
    /// The settings that the source's topic inherits from its brokers. The mirrored topic sets them explicitly, at least until
    /// its promotion.
    pub inherited: BTreeSet<String>,
    /// The mirror's values of settings that the operator may set too. Any other value is the operator's.
    pub optional: ConfigMap,
}

impl CopiedSettings {
    pub(crate) fn is_empty(&self) -> bool {
        self.inherited.is_empty() && self.optional.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        /// The record's header and the topic's id.
        const FIXED_BYTES: usize = 32;
        if self.is_empty() {
            return 0;
        }
        let inherited = self.inherited.iter().map(|name| size::setting(name, ""));
        let optional = self.optional.iter().map(|(name, value)| size::setting(name, value));
        FIXED_BYTES + inherited.chain(optional).sum::<usize>()
    }
}
