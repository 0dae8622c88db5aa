//! The properties of the world that the plan's generation may use.

use std::collections::BTreeMap;

/// The properties of a world.
#[derive(Clone, Debug, Default)]
pub struct WorldShape {
    /// The first broker's configuration, by Kafka's names. Missing settings have their defaults.
    pub settings: BTreeMap<String, String>,
    /// Whether the network carries a MiB in far less time than any timeout of the brokers.
    pub has_fast_network: bool,
}

impl WorldShape {
    /// Whether topics use `flush.mode=async` by default.
    pub fn flush_async(&self) -> bool {
        self.settings.get("flush.mode").is_some_and(|mode| mode == "async")
    }

    /// Whether topics use the append time by default.
    pub fn append_time(&self) -> bool {
        self.settings.get("log.message.timestamp.type").is_some_and(|kind| kind == "LogAppendTime")
    }
}
