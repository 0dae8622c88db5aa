//! The retention that all brokers apply to a topic without settings of its own.
//!
//! Each broker takes such defaults from its own file, and a leader's retention moves the log start offset of all replicas. One broker
//! whose file lacks `log.retention.ms=-1` would therefore delete records everywhere. So brokers register their defaults, and each
//! deletes only what all of them would delete. Refusing a difference instead would rule out changes by a rolling restart.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::config_def::ConfigMap;
use super::config_layers::{ConfigLayers, ConfigSource};
use super::image::Image;
use super::topic_config::TopicConfig;
use super::topic_config_table::TOPIC_CONFIGS;

/// The settings in a broker's file that delete records or committed offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RetentionDefaults {
    /// `log.retention.ms`; `None` is no limit.
    pub ms: Option<i64>,
    /// `log.retention.bytes`; `None` is no limit.
    pub bytes: Option<i64>,
    /// Whether `log.cleanup.policy` has `delete`.
    pub delete: bool,
    /// Whether `log.cleanup.policy` has `compact`.
    pub compact: bool,
    /// `log.cleaner.delete.retention.ms`
    pub tombstone_ms: i64,
    /// `log.cleaner.min.compaction.lag.ms`
    pub compaction_lag_ms: i64,
    /// `offsets.retention.minutes`
    pub offsets_ms: i64,
}

impl RetentionDefaults {
    /// Reads the defaults from a broker's static settings. Invalid settings delete nothing.
    pub fn of_file(file: &ConfigMap, offsets_retention: Duration) -> RetentionDefaults {
        let none = ConfigMap::new();
        let layers = ConfigLayers { topic: &none, broker: &none, cluster: &none, file };
        let config = TopicConfig::resolve(&layers).unwrap_or_else(|_| TopicConfig::frozen());
        RetentionDefaults {
            ms: config.retention_ms,
            bytes: config.retention_bytes,
            delete: config.cleanup_policy.delete,
            compact: config.cleanup_policy.compact,
            tombstone_ms: config.delete_retention_ms,
            compaction_lag_ms: config.min_compaction_lag_ms,
            offsets_ms: i64::try_from(offsets_retention.as_millis()).unwrap_or(i64::MAX),
        }
    }

    /// Returns the defaults that keep every record that some registered broker keeps; `None` if no broker has registered any.
    pub fn agreed(image: &Image) -> Option<RetentionDefaults> {
        image.brokers().filter_map(|broker| broker.retention).reduce(RetentionDefaults::longest)
    }

    /// Returns the defaults that keep every record that `self` or `other` keeps.
    pub fn longest(self, other: RetentionDefaults) -> RetentionDefaults {
        RetentionDefaults {
            ms: higher_limit(self.ms, other.ms),
            bytes: higher_limit(self.bytes, other.bytes),
            delete: self.delete && other.delete,
            compact: self.compact && other.compact,
            tombstone_ms: self.tombstone_ms.max(other.tombstone_ms),
            compaction_lag_ms: self.compaction_lag_ms.max(other.compaction_lag_ms),
            offsets_ms: self.offsets_ms.max(other.offsets_ms),
        }
    }

    /// Makes `config`, which was resolved from `layers`, keep what these defaults keep. Topic settings and dynamic settings stay as
    /// they are, because an operator has set them for the cluster to see.
    pub fn extend(self, config: &mut TopicConfig, layers: &ConfigLayers<'_>) {
        let is_static = |name: &str| {
            let set = TOPIC_CONFIGS.get(name).ok().and_then(|def| layers.value(def));
            set.is_none_or(|set| matches!(set.source, ConfigSource::StaticBroker | ConfigSource::Default))
        };
        if is_static("retention.ms") {
            config.retention_ms = higher_limit(config.retention_ms, self.ms);
        }
        if is_static("retention.bytes") {
            config.retention_bytes = higher_limit(config.retention_bytes, self.bytes);
        }
        if is_static("cleanup.policy") {
            config.cleanup_policy.delete &= self.delete;
            config.cleanup_policy.compact &= self.compact;
        }
        if is_static("delete.retention.ms") {
            config.delete_retention_ms = config.delete_retention_ms.max(self.tombstone_ms);
        }
        if is_static("min.compaction.lag.ms") {
            let lag_ms = config.min_compaction_lag_ms.max(self.compaction_lag_ms);
            config.min_compaction_lag_ms = lag_ms.min(config.max_compaction_lag_ms);
        }
    }
}

fn higher_limit(one: Option<i64>, other: Option<i64>) -> Option<i64> {
    Some(one?.max(other?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(text: &str) -> ConfigMap {
        let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn a_broker_keeps_what_another_brokers_file_keeps_unless_the_metadata_has_a_value() {
        // This broker's file, the other broker's file, the cluster's settings, the topic's settings, and the result.
        let cases = [
            ("", "log.retention.hours=-1", "", "", "retention.ms=-1"),
            ("log.retention.ms=5", "log.retention.minutes=1", "", "", "retention.ms=60000"),
            ("log.retention.minutes=1", "log.retention.ms=5", "", "", "retention.ms=60000"),
            ("log.retention.bytes=5", "", "", "", ""),
            ("log.retention.bytes=5", "log.retention.bytes=7", "", "", "retention.bytes=7"),
            ("log.cleanup.policy=compact,delete", "", "", "", ""),
            (
                "log.cleanup.policy=compact,delete",
                "log.cleanup.policy=compact",
                "",
                "",
                "cleanup.policy=compact",
            ),
            ("log.cleaner.delete.retention.ms=5", "", "", "", ""),
            ("", "log.cleaner.min.compaction.lag.ms=5", "", "", "min.compaction.lag.ms=5"),
            ("", "log.retention.ms=-1", "log.retention.ms=5", "", "retention.ms=5"),
            ("", "log.retention.ms=-1", "", "retention.ms=5", "retention.ms=5"),
            ("", "", "", "cleanup.policy=compact", "cleanup.policy=compact"),
        ];
        for case in cases {
            let [file, other, cluster, topic, expected] = <[&str; 5]>::from(case).map(settings);
            let layers =
                ConfigLayers { topic: &topic, broker: &ConfigMap::new(), cluster: &cluster, file: &file };
            let mut config = TopicConfig::resolve(&layers).unwrap();
            let of_file = |file| RetentionDefaults::of_file(file, Duration::ZERO);
            let agreed = of_file(&file).longest(of_file(&other));
            agreed.extend(&mut config, &layers);
            assert_eq!(config, TopicConfig::with_overrides(&expected).unwrap(), "{case:?}");
        }
    }
}
