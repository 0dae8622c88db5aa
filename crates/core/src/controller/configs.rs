//! Changing settings entry by entry (IncrementalAlterConfigs, KIP-339).

use std::collections::BTreeSet;

use norn_protocol::ErrorCode;
use norn_protocol::types::NodeId;

use super::acls::check_mode_change;
use super::bounds;
use super::draft::Draft;
use super::error::ControllerError;
use super::internal::protect_from_expiry;
use super::message::{Failure, Response};
use super::mirrors::protect_settings;
use super::reassignment::complete_ready;
use super::replication::{MIN_INSYNC_REPLICAS, clear_eligible};
use super::{ControllerConfig, NO_CONFIGS, tiers};
use crate::acl::MODE_SETTING;
use crate::metadata::{
    ConfigDef, ConfigError, ConfigLayers, ConfigMap, ConfigResource, ConfigTable, ConfigType, GROUP_CONFIGS,
    GroupDefaults, Image, Record, TOPIC_CONFIGS, TopicConfig, UpdateMode, bears_on_sync_intervals,
    check_sync_intervals, list,
};
use serde::{Deserialize, Serialize};

/// The operation of one edit (Kafka's `AlterConfigOp.OpType`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConfigOp {
    Set,
    /// Removes the value, so that the next layer applies.
    Delete,
    /// Adds entries to a list.
    Append,
    /// Removes entries from a list.
    Subtract,
}

impl TryFrom<i8> for ConfigOp {
    type Error = ErrorCode;

    fn try_from(code: i8) -> Result<ConfigOp, ErrorCode> {
        match code {
            0 => Ok(ConfigOp::Set),
            1 => Ok(ConfigOp::Delete),
            2 => Ok(ConfigOp::Append),
            3 => Ok(ConfigOp::Subtract),
            _ => Err(ErrorCode::InvalidRequest),
        }
    }
}

/// One edit of a setting.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConfigEdit {
    pub name: String,
    pub op: ConfigOp,
    pub value: Option<String>,
}

/// The resource whose settings are edited.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConfigTarget {
    /// A topic, by its name.
    Topic(String),
    Broker(NodeId),
    /// The default of all brokers.
    ClusterDefault,
    /// A group, by its id. The group need not exist.
    Group(String),
}

/// One resource of a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResourceEdits {
    pub target: ConfigTarget,
    pub wanted: Wanted,
}

impl ResourceEdits {
    /// Whether the settings belong to one topic or group. Those of a broker affect all topics without a value of their own.
    pub(super) fn is_of_topic(&self) -> bool {
        matches!(self.target, ConfigTarget::Topic(_) | ConfigTarget::Group(_))
    }
}

/// The requested settings of a resource.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Wanted {
    /// The current settings after these edits (IncrementalAlterConfigs).
    Edited(Vec<ConfigEdit>),
    /// Exactly these; all others are removed (AlterConfigs).
    Exactly(Vec<(String, Option<String>)>),
}

impl Wanted {
    fn edits(&self, present: &ConfigMap) -> Vec<ConfigEdit> {
        match self {
            Wanted::Edited(edits) => edits.clone(),
            Wanted::Exactly(wanted) => replacing(present, wanted),
        }
    }
}

/// The new value of a setting; `None` removes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ConfigChange {
    pub name: String,
    pub value: Option<String>,
}

/// Changes the settings of each resource. The edits of one resource are atomic.
pub(super) fn alter_configs(
    config: &ControllerConfig,
    draft: &mut Draft<'_>,
    resources: &[ResourceEdits],
) -> Response {
    let mut concerns_moves = false;
    let items = resources.iter().map(|resource| {
        let (target, changes) = match &resource.target {
            ConfigTarget::Topic(name) => topic_changes(config, draft.image(), name, &resource.wanted)?,
            ConfigTarget::Broker(node) => {
                broker_changes(config, draft.image(), Some(*node), &resource.wanted)?
            }
            ConfigTarget::ClusterDefault => broker_changes(config, draft.image(), None, &resource.wanted)?,
            ConfigTarget::Group(group) => return Ok(alter_group(draft, group, &resource.wanted)?),
        };
        if let ConfigTarget::Topic(name) = &resource.target {
            protect_settings(draft.image(), name, &changes)?;
        }
        if changes
            .iter()
            .any(|change| change.name == MIN_INSYNC_REPLICAS || bears_on_sync_intervals(&change.name))
        {
            clear_eligible(draft, target);
            concerns_moves = true;
        }

        let switched_off = tiers::switch_off(draft.image(), target, &changes);
        let records: Vec<Record> = changes
            .into_iter()
            .map(|ConfigChange { name, value }| Record::Config { resource: target, name, value })
            .chain(switched_off)
            .collect();
        Ok(draft.write(&records)?)
    });
    let items: Vec<Result<(), Failure>> = items.collect();
    if concerns_moves {
        complete_ready(draft);
    }
    Response::Items(items)
}

fn alter_group(draft: &mut Draft<'_>, group: &str, wanted: &Wanted) -> Result<(), ControllerError> {
    let record = |ConfigChange { name, value }| Record::GroupConfig { group: group.to_owned(), name, value };
    let records: Vec<Record> = group_changes(draft.image(), group, wanted)?.into_iter().map(record).collect();
    draft.write(&records)
}

/// Checks a change of a group's settings against the bounds of a broker. The broker does that before it asks the controller,
/// whose own settings need not contain them.
pub fn check_group_change(
    defaults: &GroupDefaults,
    image: &Image,
    group: &str,
    wanted: &Wanted,
) -> Result<(), ControllerError> {
    let present = image.group_configs(group).unwrap_or(&NO_CONFIGS);
    Ok(defaults.check(present, &changed(present, &group_changes(image, group, wanted)?))?)
}

/// The changes of a group's settings.
fn group_changes(image: &Image, group: &str, wanted: &Wanted) -> Result<Vec<ConfigChange>, ControllerError> {
    let none = &NO_CONFIGS;
    let present = image.group_configs(group).unwrap_or(none);
    let layers = ConfigLayers { topic: present, broker: none, cluster: none, file: none };
    let changes = changes(&GROUP_CONFIGS, present, &layers, &wanted.edits(present))?;
    bounds::check_group(image, group, present, &changed(present, &changes))?;
    Ok(changes)
}

/// The changes of a topic's settings.
pub(super) fn topic_changes(
    config: &ControllerConfig,
    image: &Image,
    name: &str,
    wanted: &Wanted,
) -> Result<(ConfigResource, Vec<ConfigChange>), Failure> {
    let Some(topic) = image.topic_by_name(name) else {
        let message = format!("The topic '{name}' does not exist.");
        return Err(Failure { code: ErrorCode::UnknownTopicOrPartition, message });
    };
    let layers = config.layers(image);
    let inherited = ConfigLayers { topic: &topic.configs, ..layers };
    let changes = changes(&TOPIC_CONFIGS, &topic.configs, &inherited, &wanted.edits(&topic.configs))?;
    let next = changed(&topic.configs, &changes);
    let layers_then = ConfigLayers { topic: &next, ..layers };
    TopicConfig::resolve(&layers_then).map_err(ControllerError::from)?;
    check_sync_intervals(&inherited, &layers_then).map_err(ControllerError::from)?;
    tiers::check_configs(image, name, &layers_then)?;
    bounds::check_configs(image, &topic.configs, &changes)?;
    if !config.change_internal_topics && !changes.is_empty() {
        protect_from_expiry(name, &next, &layers)?;
    }
    Ok((ConfigResource::Topic(topic.id), changes))
}

/// Returns the changes of one broker's dynamic settings, or of the cluster-wide defaults if `node` is `None`.
fn broker_changes(
    config: &ControllerConfig,
    image: &Image,
    node: Option<NodeId>,
    wanted: &Wanted,
) -> Result<(ConfigResource, Vec<ConfigChange>), ControllerError> {
    let none = ConfigMap::new();
    let present = match node {
        Some(node) => image.broker_configs(node).unwrap_or(&none),
        None => image.cluster_configs(),
    };
    let edits = (config.effective_edits)(wanted.edits(present))?;
    let (resource, broker) = match node {
        Some(node) if image.broker(node).is_none() => return Err(ControllerError::UnknownBroker { node }),
        Some(node) => (ConfigResource::Broker(node), present),
        None => (ConfigResource::ClusterDefault, &none),
    };

    let table = config.broker_configs;
    for edit in &edits {
        if table.get(&edit.name)?.update == UpdateMode::ReadOnly {
            return Err(ControllerError::ReadOnlyConfig { name: edit.name.clone() });
        }
    }
    let inherited =
        ConfigLayers { topic: &none, broker, cluster: image.cluster_configs(), file: &config.static_configs };
    let changes = changes(table, present, &inherited, &edits)?;
    for change in &changes {
        let def = table.get(&change.name)?;
        let is_stated = change.value.as_deref().is_some_and(|value| Some(value) != def.default);
        if is_stated && let Some(level) = def.level {
            image.require_level(level, def.name)?;
        }
    }
    if changes.iter().any(|change| change.name == MODE_SETTING) {
        check_mode_change(node)?;
    }

    // Topics inherit these settings, and each must stay valid with the new values.
    let bears_on_topics = |name: &str| {
        bears_on_sync_intervals(name) || name.ends_with(".compaction.lag.ms") || name == "log.cleanup.policy"
    };
    if changes.iter().any(|change| bears_on_topics(&change.name)) {
        let next = changed(present, &changes);
        match node {
            Some(_) => {
                let after = ConfigLayers { broker: &next, ..inherited };
                check_all_topics(image, &inherited, &after)?;
            }
            // A broker's own values override the cluster-wide defaults.
            None => {
                let own = image.brokers().filter_map(|broker| image.broker_configs(broker.node));
                for broker in std::iter::once(&none).chain(own) {
                    let before = ConfigLayers { broker, ..inherited };
                    let after = ConfigLayers { cluster: &next, ..before };
                    check_all_topics(image, &before, &after)?;
                }
            }
        }
    }

    bounds::check_configs(image, present, &changes)?;
    Ok((resource, changes))
}

/// The edits that turn the settings `present` into exactly `wanted` (AlterConfigs). The authorizer mode changes only if the
/// request names it, since that needs an additional permission.
pub fn replacing(present: &ConfigMap, wanted: &[(String, Option<String>)]) -> Vec<ConfigEdit> {
    let set = wanted.iter().map(|(name, value)| ConfigEdit {
        name: name.clone(),
        op: ConfigOp::Set,
        value: value.clone(),
    });
    let kept: BTreeSet<&str> = wanted.iter().map(|(name, _)| name.as_str()).collect();
    let others = present.keys().filter(|name| !kept.contains(name.as_str()) && *name != MODE_SETTING);
    let delete = others.map(|name| ConfigEdit { name: name.clone(), op: ConfigOp::Delete, value: None });
    set.chain(delete).collect()
}

/// Rejects a change of broker settings that would disable the flush interval of an existing or future topic, or make its settings
/// invalid.
fn check_all_topics(
    image: &Image,
    before: &ConfigLayers<'_>,
    after: &ConfigLayers<'_>,
) -> Result<(), ControllerError> {
    check_topic(before, after)?;
    for topic in image.topics() {
        let before = ConfigLayers { topic: &topic.configs, ..*before };
        let after = ConfigLayers { topic: &topic.configs, ..*after };
        let checked = check_topic(&before, &after);
        checked.map_err(|source| ControllerError::ConfigOfTopic { topic: topic.name.to_string(), source })?;
    }
    Ok(())
}

/// Validates a topic's settings after a change. Settings that were already invalid do not block the change, which may be part of
/// correcting them.
fn check_topic(before: &ConfigLayers<'_>, after: &ConfigLayers<'_>) -> Result<(), ConfigError> {
    check_sync_intervals(before, after)?;
    match TopicConfig::resolve(after) {
        Err(cause) if TopicConfig::resolve(before).is_ok() => Err(cause),
        _ => Ok(()),
    }
}

/// The settings after `changes`.
fn changed(present: &ConfigMap, changes: &[ConfigChange]) -> ConfigMap {
    let mut next = present.clone();
    for change in changes {
        match &change.value {
            Some(value) => next.insert(change.name.clone(), value.clone()),
            None => next.remove(&change.name),
        };
    }
    next
}

/// The edits as changes of the settings in `present`, without those that change nothing.
fn changes(
    table: &ConfigTable,
    present: &ConfigMap,
    inherited: &ConfigLayers<'_>,
    edits: &[ConfigEdit],
) -> Result<Vec<ConfigChange>, ControllerError> {
    let mut seen = BTreeSet::new();
    let mut changes = Vec::new();
    for edit in edits {
        let name = edit.name.clone();
        if !seen.insert(&edit.name) {
            return Err(ControllerError::DuplicateConfig { name });
        }
        if edit.op == ConfigOp::Delete {
            changes.extend(present.get(&name).map(|_| ConfigChange { name, value: None }));
            continue;
        }

        let def = table.get(&name)?;
        let Some(value) = &edit.value else { return Err(ControllerError::NullEdit { name }) };
        let change = match edit.op {
            ConfigOp::Set | ConfigOp::Delete => {
                // The canonical form of a list has lost its empty entries.
                def.check_new(value)?;
                ConfigChange { name, value: Some(def.canonical(value)) }
            }
            ConfigOp::Append => {
                let mut entries = entries(def, inherited, "APPEND")?;
                let mut known: BTreeSet<String> = entries.iter().cloned().collect();
                for entry in list(value) {
                    let is_new = known.insert(entry.to_owned());
                    if is_new {
                        entries.push(entry.to_owned());
                    }
                }
                ConfigChange { name, value: Some(entries.join(",")) }
            }
            ConfigOp::Subtract => {
                let mut entries = entries(def, inherited, "SUBTRACT")?;
                let taken: BTreeSet<&str> = list(value).into_iter().collect();
                entries.retain(|entry| !taken.contains(entry.as_str()));
                ConfigChange { name, value: Some(entries.join(",")) }
            }
        };
        if let Some(value) = &change.value {
            def.check_new(value)?;
        }
        if present.get(&change.name) != change.value.as_ref() {
            changes.push(change);
        }
    }
    Ok(changes)
}

/// The entries of a list in its effective value, which may be inherited.
fn entries(
    def: &ConfigDef,
    inherited: &ConfigLayers<'_>,
    op: &'static str,
) -> Result<Vec<String>, ControllerError> {
    if def.kind != ConfigType::List {
        return Err(ControllerError::NotAList { op, name: def.name.to_owned() });
    }
    let value = inherited.value(def).map(|set| set.value).unwrap_or_default();
    Ok(list(&value).into_iter().map(str::to_owned).collect())
}
