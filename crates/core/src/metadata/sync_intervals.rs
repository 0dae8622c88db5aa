//! Relates Kafka's fsync intervals (`flush.messages`, `flush.ms`) to Norn's `flush.mode`.
//!
//! `sync` satisfies any interval, since it fsyncs each record before the acknowledgement. `async` never fsyncs, so it contradicts
//! an interval, and a change that combines both is rejected. But a topic's own interval wins over a mode that it only inherits,
//! so that tools can copy Kafka's topics. The combination also arises as brokers are started with settings that the controller
//! does not see. In both cases the topic is fsynced.

use super::config_def::ConfigError;
use super::config_layers::ConfigLayers;
use super::topic_config_table::TOPIC_CONFIGS;

/// The topic settings that the rule is about.
const NAMES: [&str; 3] = ["flush.mode", "flush.messages", "flush.ms"];

/// Whether a topic or broker setting is `flush.mode` or an interval between fsyncs.
pub(crate) fn bears_on_them(name: &str) -> bool {
    let named = |def: &str| {
        TOPIC_CONFIGS.get(def).is_ok_and(|def| def.synonyms.iter().any(|synonym| synonym.name == name))
    };
    NAMES.iter().any(|def| *def == name || named(def))
}

/// Returns an error if these layers set an interval between fsyncs although `flush.mode` is `async`.
pub fn unkept(layers: &ConfigLayers<'_>) -> Result<(), ConfigError> {
    let value = |name| TOPIC_CONFIGS.get(name).ok().and_then(|def| layers.value(def));
    if value("flush.mode").is_none_or(|set| set.value.trim() != "async") {
        return Ok(());
    }
    for name in ["flush.messages", "flush.ms"] {
        // The default is the longest possible interval, which leaves flushing to the operating system.
        if let Some(set) = value(name).filter(|set| set.value.trim().parse() != Ok(i64::MAX)) {
            return Err(ConfigError::NeverSynced { name: set.name, value: set.value });
        }
    }
    Ok(())
}

/// Rejects a change that newly combines an interval with `flush.mode=async`.
pub(crate) fn check_change(before: &ConfigLayers<'_>, after: &ConfigLayers<'_>) -> Result<(), ConfigError> {
    match contradiction(before) {
        Ok(()) => contradiction(after),
        Err(_) => Ok(()),
    }
}

fn contradiction(layers: &ConfigLayers<'_>) -> Result<(), ConfigError> {
    let is_own = |name: &str| layers.topic.contains_key(name);
    match unkept(layers) {
        Err(ConfigError::NeverSynced { name, .. }) if is_own(name) && !is_own("flush.mode") => Ok(()),
        checked => checked,
    }
}
