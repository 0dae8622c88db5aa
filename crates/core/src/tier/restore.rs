//! Describes a topic from the object store alone, and defines the initial state of a topic that is restored from it.

use std::{collections::BTreeSet, sync::Arc};

use norn_protocol::types::LeaderEpoch;
use serde::{Deserialize, Serialize};

use super::{Manifest, ObjectId, ObjectKind, ObjectName, Prefix};
use crate::metadata::{
    ConfigError, ConfigLayers, ConfigMap, TOPIC_CONFIGS, TierConfig, TopicConfig, check_sync_intervals,
    check_tier_change,
};

/// Returns the newest manifest among the objects of one partition. Committed or not, it lists only stable records.
pub fn newest_manifest(names: &[String]) -> Option<ObjectId> {
    let parsed = names.iter().filter_map(|name| ObjectName::parse(name));
    parsed.filter(|name| name.kind == ObjectKind::Manifest).map(|name| name.id).max()
}

/// A summary of the newest manifests of a topic's partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredTopic {
    pub name: String,
    pub partitions: i32,
    pub replication_factor: i16,
    /// The topic's settings. They stay in the broker, since reading a topic's settings needs an ACL of its own.
    #[serde(skip)]
    pub configs: ConfigMap,
    /// The time of the latest manifest (Unix ms).
    pub written_ms: i64,
    pub manifests: i32,
    pub offsets: u64,
    pub bytes: u64,
    /// The clusters whose objects it reads since a restore without a takeover.
    #[serde(skip)]
    pub reads_from: BTreeSet<Arc<str>>,
}

impl StoredTopic {
    /// Counts one more partition. Leaders write at different times, so the latest manifest has the topic's settings.
    pub fn add(&mut self, manifest: &Manifest) {
        if self.manifests == 0 || manifest.written_ms > self.written_ms {
            self.name = manifest.topic.clone();
            self.configs = manifest.configs.clone();
            self.replication_factor = manifest.replication_factor;
            self.written_ms = manifest.written_ms;
        }
        self.partitions =
            self.partitions.max(manifest.partitions).max(manifest.prefix.partition.saturating_add(1));
        self.manifests += 1;
        self.offsets = self.offsets.saturating_add(manifest.end.0.abs_diff(manifest.start.0));
        self.bytes = self.bytes.saturating_add(manifest.bytes());

        let origins = manifest.objects.iter().filter_map(|object| manifest.origin_of(object));
        self.reads_from
            .extend(origins.filter(|origin| !origin.is_owned).map(|origin| origin.prefix.cluster.clone()));
    }

    /// Removes the retention limits that the topic would inherit from its new cluster, and returns the changed settings. The old
    /// cluster's defaults are unknown, and a shorter one on any broker would delete the records that were just restored.
    pub fn lift_retention(&mut self, defaults: &ConfigLayers<'_>) -> Vec<&'static str> {
        let local_limits = |configs: &ConfigMap| {
            let config = TierConfig::resolve(&ConfigLayers { topic: configs, ..*defaults });
            config.ok().filter(|config| config.copies).unwrap_or_default().local
        };
        let before = local_limits(&self.configs);
        let mut changed = vec!["retention.ms", "retention.bytes"];
        changed.retain(|name| !self.configs.contains_key(*name));
        self.configs.extend(changed.iter().map(|name| ((*name).to_owned(), "-1".to_owned())));

        // Local limits follow the total ones by default, but the disks still need them.
        let after = local_limits(&self.configs);
        for (name, before, after) in [
            ("local.retention.ms", before.ms, after.ms),
            ("local.retention.bytes", before.bytes, after.bytes),
        ] {
            if let (Some(limit), None) = (before, after) {
                self.configs.insert(name.to_owned(), limit.to_string());
                changed.push(name);
            }
        }
        changed
    }

    /// Gives Norn's default to each setting for which the new cluster would reject the topic, unless the operator has `chosen` its
    /// value. Returns these settings, each with the value that it would have had.
    pub fn resolve_conflicts(
        &mut self,
        defaults: &ConfigLayers<'_>,
        chosen: &ConfigMap,
    ) -> Vec<(&'static str, String)> {
        let mut changed = vec![];
        while let Some((name, value)) = self.conflict(defaults) {
            let default = TOPIC_CONFIGS.get(name).ok().and_then(|def| def.default);
            let is_fixed = chosen.contains_key(name) || changed.iter().any(|(done, _)| *done == name);
            if is_fixed {
                break;
            }
            let Some(default) = default else { break };
            self.configs.insert(name.to_owned(), default.to_owned());
            changed.push((name, value));
        }
        changed
    }

    /// Returns the setting that has to change to resolve the first conflict, and its value.
    fn conflict(&self, defaults: &ConfigLayers<'_>) -> Option<(&'static str, String)> {
        let layers = ConfigLayers { topic: &self.configs, ..*defaults };
        let checked = TopicConfig::resolve(&layers)
            .and(check_sync_intervals(defaults, &layers))
            .and(check_tier_change(false, &layers));
        let is_inherited = |name: &str| !self.configs.contains_key(name);
        match checked.err()? {
            // A stored local limit may have matched a total one that the restore has replaced.
            ConfigError::Value { name, value, .. } if is_inherited(name) || name.starts_with("local.") => {
                Some((name, value))
            }
            ConfigError::Above { name, value, .. } if is_inherited(name) => Some((name, value.to_string())),
            ConfigError::Above { limit_name, limit, .. } => Some((limit_name, limit.to_string())),
            ConfigError::NeverSynced { .. } => Some(("flush.mode", "async".to_owned())),
            ConfigError::Value { .. } | ConfigError::Unknown { .. } => None,
        }
    }
}

impl Manifest {
    /// The first manifest of a restored partition. Its epoch is the last of the old partition, and the first leader has the next.
    /// Its sequence is therefore below those of all leaders.
    pub fn restored(&self, prefix: Prefix, takes_over: bool) -> Manifest {
        let epoch = self.id.epoch.max(self.last_epoch().unwrap_or_default()).max(LeaderEpoch(0));
        let mut restored = self.moved_to(prefix, takes_over);
        restored.id = ObjectId { sequence: 1, epoch, nonce: self.id.nonce };
        restored.extension.deleted_ms = None;
        // The divergences refer to manifest ids of the old folder.
        restored.extension.divergences.clear();
        restored
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::{Offset, TopicId};

    use super::*;
    use crate::tier::{EpochStart, ObjectEntry, Uploads, revision_tests::entry};

    fn prefix(cluster: usize) -> Prefix {
        Prefix { cluster: cluster.to_string().into(), topic_id: TopicId::default(), partition: 0 }
    }

    /// Lets the next leader add an object, and returns its name.
    fn copy(manifest: &mut Manifest) -> String {
        let first = manifest.end;
        let epoch = LeaderEpoch(manifest.id.epoch.0 + 1);
        let mut uploads = Uploads::new(epoch);
        let id = uploads.next_id(0);
        let next = first.plus(10);
        assert!(id > manifest.id && Some(epoch) > manifest.last_epoch());

        let entry = ObjectEntry { bytes: 100, max_timestamp: 1, ..entry(id, first.0..next.0) };
        manifest.add(entry, &[EpochStart { epoch, start: first }]);
        manifest.id = uploads.next_id(0);
        manifest.name_of(&entry)
    }

    #[test]
    fn each_chain_of_restores_keeps_all_objects_and_may_delete_only_those_since_its_last_drill() {
        for choices in 0..16 {
            let mut manifest = Manifest::new(prefix(0), Offset::ZERO);
            let mut names = vec![copy(&mut manifest)];
            let mut owned_from = 0;
            for cluster in 1..=4 {
                let takes_over = (choices >> (cluster - 1)) & 1 == 1;
                owned_from = if takes_over { owned_from } else { cluster };
                manifest =
                    Manifest::decode(&manifest.restored(prefix(cluster), takes_over).encode()).unwrap();
                names.push(copy(&mut manifest));
            }
            assert_eq!(
                manifest.objects.iter().map(|object| manifest.name_of(object)).collect::<Vec<_>>(),
                names
            );
            assert!(manifest.garbage_among(names.clone(), &[]).is_empty());
            manifest.trim(manifest.end);
            assert_eq!(manifest.garbage_among(names.clone(), &[]), names[owned_from..]);
        }
    }

    #[test]
    fn a_topic_has_the_latest_settings_the_most_partitions_and_no_inherited_retention() {
        let mut topic = StoredTopic::default();
        for (written_ms, partitions) in [(2, 5), (3, 4), (1, 3)] {
            let configs = ConfigMap::from([("retention.bytes".to_owned(), written_ms.to_string())]);
            topic.add(&Manifest {
                written_ms,
                partitions,
                configs,
                ..Manifest::new(prefix(0), Offset::ZERO)
            });
        }

        let none = &ConfigMap::new();
        let defaults = ConfigLayers { topic: none, broker: none, cluster: none, file: none };
        assert_eq!(topic.lift_retention(&defaults), ["retention.ms"]);
        assert_eq!((topic.partitions, topic.configs["retention.bytes"].as_str()), (5, "3"));
    }
}
