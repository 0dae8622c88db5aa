//! The dynamic settings of brokers and groups in the image (Kafka's `ConfigurationsImage`). Those of a group exist whether or not
//! the group does, and outlast it. Those of a topic are part of the topic.

use std::sync::Arc;

use imbl::OrdMap;
use norn_protocol::types::NodeId;

use super::config_def::ConfigMap;
use super::record::Record;
use super::size::{self, Resize};

/// The dynamic settings of all brokers and groups. A broker or group without any has no entry. Clones are cheap.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct ConfigsImage {
    brokers: OrdMap<NodeId, Arc<ConfigMap>>,
    /// The defaults of all brokers.
    cluster: Arc<ConfigMap>,
    groups: OrdMap<Arc<str>, Arc<ConfigMap>>,
}

impl ConfigsImage {
    pub fn brokers(&self) -> &OrdMap<NodeId, Arc<ConfigMap>> {
        &self.brokers
    }

    pub fn cluster(&self) -> &Arc<ConfigMap> {
        &self.cluster
    }

    pub fn groups(&self) -> &OrdMap<Arc<str>, Arc<ConfigMap>> {
        &self.groups
    }

    pub fn set_for_broker(&mut self, node: NodeId, name: &str, value: Option<&str>) -> Resize {
        let configs = Arc::make_mut(self.brokers.entry(node).or_default());
        let resize = set_value(configs, name, value);
        if configs.is_empty() {
            self.brokers.remove(&node);
        }
        resize
    }

    pub fn set_for_cluster(&mut self, name: &str, value: Option<&str>) -> Resize {
        set_value(Arc::make_mut(&mut self.cluster), name, value)
    }

    pub fn set_for_group(&mut self, group: &str, name: &str, value: Option<&str>) -> Resize {
        let configs = Arc::make_mut(self.groups.entry(group.into()).or_default());
        let before = size::group(group, configs);
        let _without_the_groups_id = set_value(configs, name, value);
        let after = size::group(group, configs);
        if configs.is_empty() {
            self.groups.remove(group);
        }
        Resize { before, after }
    }

    /// The records of a snapshot that restore the settings of groups.
    pub fn group_records(&self) -> impl Iterator<Item = Record> + Send + use<> {
        self.groups.clone().into_iter().flat_map(|(group, configs)| {
            let record = move |(name, value)| Record::GroupConfig {
                group: group.to_string(),
                name,
                value: Some(value),
            };
            ConfigMap::clone(&configs).into_iter().map(record)
        })
    }

    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        let of_brokers = self.brokers.values().map(|configs| size::configs(configs)).sum::<usize>();
        let of_groups = self.groups.iter().map(|(group, own)| size::group(group, own)).sum::<usize>();
        of_brokers + size::configs(&self.cluster) + of_groups
    }
}

/// Sets a value, or removes the setting.
pub(super) fn set_value(configs: &mut ConfigMap, name: &str, value: Option<&str>) -> Resize {
    let before = match value {
        Some(value) => configs.insert(name.to_owned(), value.to_owned()),
        None => configs.remove(name),
    };
    let size = |value: Option<&str>| value.map_or(0, |value| size::setting(name, value));
    Resize { before: size(before.as_deref()), after: size(value) }
}
