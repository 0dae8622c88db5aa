//! The description of the topic and of the writer in a manifest. A change of the description requires a new manifest.

use uuid::Uuid;

use super::{Manifest, Retention};
use crate::metadata::{ConfigLayers, ConfigMap, ConfigSource, TOPIC_CONFIGS, Topic};

const RETENTION_SETTINGS: [&str; 2] = ["retention.ms", "retention.bytes"];

/// The part of a manifest that follows from the metadata alone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    topic: String,
    partitions: i32,
    replication_factor: i16,
    configs: ConfigMap,
    /// `None` in a manifest of version 1.
    store: Option<Uuid>,
    defaults: ConfigMap,
}

impl Description {
    pub fn of_topic(topic: &Topic) -> Description {
        Description {
            topic: topic.name.to_string(),
            partitions: topic.partition_count(),
            replication_factor: topic.replication_factor() as i16,
            configs: topic.configs.clone(),
            ..Description::default()
        }
    }

    /// The values that a topic without settings inherits under these layers. Of Norn's own defaults, only the retention is among them.
    pub fn defaults(layers: &ConfigLayers<'_>) -> ConfigMap {
        let mut defaults = ConfigMap::new();
        for def in TOPIC_CONFIGS.defs {
            let Some(set) = layers.value(def) else { continue };
            if set.source != ConfigSource::Default || RETENTION_SETTINGS.contains(&def.name) {
                defaults.insert(def.name.to_owned(), def.canonical(&set.value));
            }
        }
        defaults
    }

    /// Adds the cluster's store id, and those of its `defaults` that the topic inherits.
    pub fn with_cluster(self, store: Uuid, mut defaults: ConfigMap) -> Description {
        defaults.retain(|name, _| !self.configs.contains_key(name));
        Description { store: Some(store), defaults, ..self }
    }
}

impl Manifest {
    /// Returns the manifest's description, or `None` for a tombstone, which describes no tiered topic.
    pub fn description(&self) -> Option<Description> {
        if self.extension.deleted_ms.is_some() {
            return None;
        }
        Some(Description {
            topic: self.topic.clone(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            configs: self.configs.clone(),
            store: self.extension.store,
            defaults: self.extension.defaults.clone(),
        })
    }

    pub fn describe(&mut self, description: Description) {
        self.topic = description.topic;
        self.partitions = description.partitions;
        self.replication_factor = description.replication_factor;
        self.configs = description.configs;
        self.extension.store = description.store;
        self.extension.defaults = description.defaults;
    }

    /// The settings with which its writer kept more records than `own` would, each with its value.
    pub fn longer_retention(&self, own: Retention) -> Vec<(&'static str, i64)> {
        let mut longer = vec![];
        for (name, own) in RETENTION_SETTINGS.into_iter().zip([own.ms, own.bytes]) {
            let text = self.configs.get(name).or(self.extension.defaults.get(name));
            let Some(stored) = text.and_then(|text| text.parse::<i64>().ok()) else { continue };
            if own.is_some_and(|own| stored < 0 || stored > own) {
                longer.push((name, stored.max(-1)));
            }
        }
        longer
    }
}
