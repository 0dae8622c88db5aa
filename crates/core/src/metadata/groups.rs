//! The settings of groups in the image. They exist whether or not the group does, and outlast it.

use std::sync::Arc;

use super::config_def::ConfigMap;
use super::image::Image;
use super::record::Record;
use super::size;

impl Image {
    /// The own settings of a group, if it has any.
    pub fn group_configs(&self, group: &str) -> Option<&ConfigMap> {
        self.group_configs.get(group).map(|configs| &**configs)
    }

    /// The groups that have settings, by id.
    pub fn configured_groups(&self) -> impl ExactSizeIterator<Item = &str> {
        self.group_configs.keys().map(|group| &**group)
    }

    pub(super) fn set_group_config(
        &mut self,
        group: &str,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), &'static str> {
        let configs = Arc::make_mut(self.group_configs.entry(group.into()).or_default());
        let before = size::group(group, configs);
        match value {
            Some(value) => configs.insert(name.to_owned(), value.to_owned()),
            None => configs.remove(name),
        };
        let after = size::group(group, configs);
        if configs.is_empty() {
            self.group_configs.remove(group);
        }
        self.resized(before, after);
        Ok(())
    }

    /// The records of a snapshot that restore these settings.
    pub(super) fn group_records(&self) -> impl Iterator<Item = Record> + Send {
        self.group_configs.clone().into_iter().flat_map(|(group, configs)| {
            let record = move |(name, value)| Record::GroupConfig {
                group: group.to_string(),
                name,
                value: Some(value),
            };
            ConfigMap::clone(&configs).into_iter().map(record)
        })
    }
}
