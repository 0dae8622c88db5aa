//! Creating, growing and deleting topics.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::topic::{self, TopicName};
use norn_protocol::types::{NodeId, PartitionIndex, TopicId};

use super::bounds;
use super::draft::Draft;
use super::error::ControllerError;
use super::internal::{protect_from_deletion, protect_from_expiry, protect_from_growth};
use super::message::{CreatedTopic, Failure, Response};
use super::mirror_notes;
use super::mirrors;
use super::mutations::Meter;
use super::nodes::NodeError;
use super::placement::wanted::{self, ManualChange};
use super::placement::{Placement, TopicSpread};
use super::reach::Excluded;
use super::replication::min_insync_replicas_with;
use super::{ControllerConfig, tiers};
use crate::metadata::{
    Broker, ConfigLayers, ConfigMap, ConfigResource, Image, Partition, Record, TOPIC_CONFIGS, Tier,
    TopicConfig, WantedPlacement, check_sync_intervals, is_tiered,
};
use crate::mirror::Reservation;
use serde::{Deserialize, Serialize};

/// The maximum number of partitions that one request may add across all topics (Kafka's `MAX_PARTITIONS_PER_BATCH`).
pub const PARTITIONS_MAX: usize = 10_000;

/// The maximum number of partitions that are placed for one request, including those of rejected topics. Placement costs
/// controller time even if a full broker then causes a rejection.
const ATTEMPTED_PARTITIONS_MAX: usize = 10 * PARTITIONS_MAX;

/// A topic to create.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CreatableTopic {
    pub name: String,
    /// The topic's id, chosen by the node that received the request, so that a retry creates the same topic.
    pub id: TopicId,
    /// The number of partitions; -1 for the default, or with a manual assignment.
    pub partitions: i32,
    /// The replicas of each partition; -1 for the default, or with a manual assignment.
    pub replication_factor: i16,
    /// A manual assignment of replicas; empty if the controller places them.
    pub assignments: Vec<(PartitionIndex, Vec<NodeId>)>,
    pub configs: Vec<(String, Option<String>)>,
}

/// Partitions to add to a topic.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartitionsToCreate {
    /// The topic's name.
    pub name: String,
    /// The number of partitions afterwards.
    pub total: i32,
    /// A manual assignment for the new partitions, in order; `None` if the controller places them.
    pub assignments: Option<Vec<Vec<NodeId>>>,
}

/// The name under which Kafka's tools know the cluster's metadata.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// Creates each topic that can be created.
pub(super) fn create_topics(
    config: &ControllerConfig,
    draft: &mut Draft<'_>,
    meter: &mut Meter<'_>,
    requested: &[CreatableTopic],
    protect_internal: bool,
    full_brokers: &[NodeId],
) -> Response {
    let mut settings = CheckedConfigs::default();
    let mut placement = Placement::new(draft.image()).avoiding(full_brokers);
    // Only automatic creation comes without `protect_internal`. The broker's image may have lacked a new mirror.
    let before = draft.image().clone();
    let reservations = if protect_internal { vec![] } else { Reservation::all(&before) };
    let create = |topic: &CreatableTopic| -> Result<CreatedTopic, Failure> {
        let configs = check_new(config, draft.image(), &mut settings, topic)?;
        if reservations.iter().any(|reservation| reservation.covers(&topic.name)) {
            return Err(ControllerError::UnknownTopic.into());
        }
        if protect_internal && !config.change_internal_topics {
            protect_from_expiry(&topic.name, &configs, &config.layers(draft.image()))?;
        }
        meter.charge(draft, |draft| create_topic(config, draft, &mut placement, topic, configs, &[]))
    };
    Response::Topics(requested.iter().map(create).collect())
}

/// Creates a topic whose partitions start with the given tiered states.
pub(super) fn restore_topic(
    config: &ControllerConfig,
    draft: &mut Draft<'_>,
    requested: &CreatableTopic,
    tiers: &[Tier],
) -> Response {
    let mut placement = Placement::new(draft.image());
    let created = check_new(config, draft.image(), &mut CheckedConfigs::default(), requested)
        .map_err(Failure::from)
        .and_then(|configs| create_topic(config, draft, &mut placement, requested, configs, tiers));
    Response::Topics(vec![created])
}

/// Checks the name, the id and the settings of a new topic. Returns the settings in canonical form.
fn check_new(
    config: &ControllerConfig,
    image: &Image,
    settings: &mut CheckedConfigs,
    topic: &CreatableTopic,
) -> Result<ConfigMap, ControllerError> {
    check_name(image, &topic.name)?;
    if image.topic(topic.id).is_some() {
        return Err(ControllerError::TopicIdExists { id: topic.id });
    }
    let configs = settings.check(&topic.configs, &config.layers(image))?;
    tiers::check_configs(image, &topic.name, &ConfigLayers { topic: &configs, ..config.layers(image) })?;
    Ok(configs)
}

fn create_topic(
    config: &ControllerConfig,
    draft: &mut Draft<'_>,
    placement: &mut Placement,
    requested: &CreatableTopic,
    configs: ConfigMap,
    restored: &[Tier],
) -> Result<CreatedTopic, Failure> {
    let restored = if is_tiered(&configs) { restored } else { &[] };
    let image = draft.image();
    let excluded = Excluded::new(image, is_tiered(&configs));
    placement.set_min_insync_replicas(image, min_insync_replicas_with(image, &configs));
    let configs: Vec<(String, String)> = configs.into_iter().collect();
    let assignments = assignments(config, image, placement, &excluded, requested)?;
    excluded.check(&assignments)?;
    bounds::check_topic(image, &requested.name, &assignments, &configs)?;
    check_capacity(image, &assignments)?;

    let mut records =
        vec![Record::Topic { id: requested.id, name: TopicName::from(requested.name.as_str()) }];
    let mut placed = placement.clone();
    records.extend(new_partitions(image, requested.id, 0, &assignments, &mut placed));
    records.extend(wanted::record(image, requested.id, wanted_placement(config, requested, &assignments)));
    let resource = ConfigResource::Topic(requested.id);
    records.extend(configs.iter().cloned().map(|(name, value)| Record::Config {
        resource,
        name,
        value: Some(value),
    }));
    tiers::add_restored(&mut records, restored)?;
    draft.write(&records)?;
    *placement = placed;
    Ok(CreatedTopic {
        id: requested.id,
        partitions: assignments.len() as i32,
        replication_factor: assignments.first().map_or(0, Vec::len) as i16,
        configs,
    })
}

/// The placement that a new topic should keep. A default factor applies in full, even if the brokers were too few for it.
fn wanted_placement(
    config: &ControllerConfig,
    requested: &CreatableTopic,
    assignments: &[Vec<NodeId>],
) -> WantedPlacement {
    let mut placement = WantedPlacement::with_factor(assignments.first().map_or(1, Vec::len));
    if !requested.assignments.is_empty() {
        placement.manual.extend(requested.assignments.iter().map(|(index, _)| *index));
    } else if requested.replication_factor == -1 {
        placement.factor = config.default_replication_factor.unsigned_abs().into();
    }
    placement
}

fn check_name(image: &Image, name: &str) -> Result<(), ControllerError> {
    topic::validate(name)?;
    if name == METADATA_TOPIC {
        return Err(ControllerError::Prohibited(METADATA_TOPIC));
    }
    if image.topic_by_name(name).is_some() {
        return Err(ControllerError::TopicExists { name: name.to_owned() });
    }
    if let Some(other) = image.colliding_topic(name) {
        return Err(ControllerError::TopicCollides { name: name.to_owned(), other: other.to_string() });
    }
    Ok(())
}

/// The replicas of each partition of a new topic.
fn assignments(
    config: &ControllerConfig,
    image: &Image,
    placement: &mut Placement,
    excluded: &Excluded,
    requested: &CreatableTopic,
) -> Result<Vec<Vec<NodeId>>, Failure> {
    if !requested.assignments.is_empty() {
        bounded(placement, requested.assignments.len())?;
        return Ok(by_hand(image, requested)?);
    }

    let partitions = match requested.partitions {
        -1 => config.num_partitions,
        count => count,
    };
    let factor = match requested.replication_factor {
        -1 if config.caps_default_replicas => {
            let brokers = i16::try_from(image.brokers().count()).unwrap_or(i16::MAX);
            config.default_replication_factor.min(brokers.max(1))
        }
        -1 => config.default_replication_factor,
        factor => factor,
    };
    let partitions = usize::try_from(partitions).unwrap_or(0);
    let factor = usize::try_from(factor).unwrap_or(0);
    match (partitions, factor) {
        (0, _) => return Err(ControllerError::NoPartitions.into()),
        (_, 0) => return Err(ControllerError::NoReplicas.into()),
        _ => {}
    }
    bounded(placement, partitions)?;
    excluded.assign(placement, None, partitions, factor)
}

fn new_partitions<'a>(
    image: &'a Image,
    topic: TopicId,
    first: i32,
    assignments: &'a [Vec<NodeId>],
    placement: &'a mut Placement,
) -> impl Iterator<Item = Record> + 'a {
    let active = |node| image.broker(node).is_some_and(Broker::is_active);
    let mut spread = TopicSpread::new(image, topic);
    assignments.iter().zip(first..).map(move |(replicas, index)| {
        let mut partition = Partition::create(replicas.clone(), active)
            .in_directories(placement.place(replicas, &mut spread));
        let undrained = replicas.iter().copied().find(|node| active(*node) && !image.is_drained(*node));
        partition.leader = undrained.or(partition.leader);
        Record::Partition { topic, index: PartitionIndex(index), partition }
    })
}

/// Rejects partitions that a broker cannot hold.
pub(super) fn check_capacity(image: &Image, assignments: &[Vec<NodeId>]) -> Result<(), ControllerError> {
    let mut added: BTreeMap<NodeId, usize> = BTreeMap::new();
    for node in assignments.iter().flatten() {
        *added.entry(*node).or_default() += 1;
    }
    for (node, logs) in added {
        let logs_max = image.broker(node).and_then(|broker| broker.logs_max).map(|max| max as usize);
        let available = logs_max.map(|max| max.saturating_sub(image.replicas_on(node).all));
        if let Some(available) = available.filter(|available| logs > *available) {
            return Err(ControllerError::TooManyReplicas { node, logs, available });
        }
    }
    Ok(())
}

fn bounded(placement: &mut Placement, partitions: usize) -> Result<(), ControllerError> {
    let requested = placement.placed().saturating_add(partitions);
    if requested > PARTITIONS_MAX {
        return Err(ControllerError::TooManyPartitions { requested });
    }
    match placement.count_attempt(partitions) {
        ..=ATTEMPTED_PARTITIONS_MAX => Ok(()),
        requested => Err(ControllerError::TooManyPartitions { requested }),
    }
}

/// Caches the validated settings of the last topic of a request, since the next topic mostly has the same.
#[derive(Default)]
struct CheckedConfigs(Option<(RequestedConfigs, Result<ConfigMap, ControllerError>)>);

/// Settings as in the request: names with optional values.
type RequestedConfigs = Vec<(String, Option<String>)>;

impl CheckedConfigs {
    fn check(
        &mut self,
        requested: &RequestedConfigs,
        layers: &ConfigLayers<'_>,
    ) -> Result<ConfigMap, ControllerError> {
        match &self.0 {
            Some((same, checked)) if same == requested => checked.clone(),
            _ => self.0.insert((requested.clone(), new_configs(requested, layers))).1.clone(),
        }
    }
}

fn new_configs(
    requested: &[(String, Option<String>)],
    layers: &ConfigLayers<'_>,
) -> Result<ConfigMap, ControllerError> {
    let mut configs = ConfigMap::new();
    for (name, value) in requested {
        let def = TOPIC_CONFIGS.get(name)?;
        let Some(value) = value else {
            return Err(ControllerError::NullConfig { name: name.clone() });
        };
        def.check_new(value)?;
        configs.insert(name.clone(), def.canonical(value));
    }
    let with_them = ConfigLayers { topic: &configs, ..*layers };
    TopicConfig::resolve(&with_them)?;
    check_sync_intervals(&ConfigLayers { topic: &ConfigMap::new(), ..*layers }, &with_them)?;
    Ok(configs)
}

/// A manual assignment, in the order of partitions.
fn by_hand(image: &Image, requested: &CreatableTopic) -> Result<Vec<Vec<NodeId>>, ControllerError> {
    if requested.replication_factor != -1 {
        return Err(ControllerError::CountBesideAssignment { field: "replicationFactor" });
    }
    if requested.partitions != -1 {
        return Err(ControllerError::CountBesideAssignment { field: "numPartitions" });
    }

    let by_index: BTreeMap<_, _> =
        requested.assignments.iter().map(|(index, nodes)| (*index, nodes)).collect();
    let consecutive = by_index.keys().zip(0..).all(|(index, expected)| index.0 == expected);
    if by_index.len() < requested.assignments.len() || !consecutive {
        return Err(ControllerError::PartitionsNotConsecutive);
    }

    let assignments: Vec<_> = by_index.into_values().cloned().collect();
    let factor = assignments.first().map_or(0, Vec::len);
    check_replicas(image, &assignments, 0, factor)?;
    Ok(assignments)
}

/// Validates the manual assignments of partitions from `first` on.
fn check_replicas(
    image: &Image,
    assignments: &[Vec<NodeId>],
    first: usize,
    factor: usize,
) -> Result<(), ControllerError> {
    for (index, replicas) in assignments.iter().enumerate() {
        if replicas.is_empty() {
            let partition = PartitionIndex((first + index) as i32);
            return Err(ControllerError::EmptyAssignment { partition });
        }
        if replicas.len() != factor {
            return Err(ControllerError::UnevenAssignment { found: replicas.len(), expected: factor });
        }
        let mut seen = BTreeSet::new();
        for node in replicas {
            if !seen.insert(node) {
                return Err(ControllerError::DuplicateReplica { node: *node });
            }
            if !image.is_broker(*node) {
                return Err(ControllerError::UnknownReplica { node: *node });
            }
            if image.is_leaving(*node) {
                return Err(NodeError::LeavingReplica { node: *node }.into());
            }
        }
        if !replicas.iter().any(|node| image.broker(*node).is_some_and(|broker| broker.is_active())) {
            let partition = PartitionIndex((first + index) as i32);
            return Err(ControllerError::InactiveAssignment { partition });
        }
    }
    Ok(())
}

/// Adds partitions to each topic that can grow.
pub(super) fn create_partitions(
    config: &ControllerConfig,
    draft: &mut Draft<'_>,
    meter: &mut Meter<'_>,
    requested: &[PartitionsToCreate],
    full_brokers: &[NodeId],
) -> Response {
    let mut placement = Placement::new(draft.image()).avoiding(full_brokers);
    let grow = |requested: &PartitionsToCreate| -> Result<(), Failure> {
        mirrors::protect(draft.image(), &requested.name, "its partitions")?;
        meter.charge(draft, |draft| grow(config, draft, &mut placement, requested))
    };
    Response::Items(requested.iter().map(grow).collect())
}

pub(super) fn grow(
    config: &ControllerConfig,
    draft: &mut Draft<'_>,
    placement: &mut Placement,
    requested: &PartitionsToCreate,
) -> Result<(), Failure> {
    let image = draft.image();
    let topic = image.topic_by_name(&requested.name).ok_or(ControllerError::UnknownTopic)?;
    let first = topic.partition_count();
    let current = first as usize;
    let total = usize::try_from(requested.total).unwrap_or(0);
    let added = total.checked_sub(current).filter(|added| *added > 0).ok_or_else(|| {
        ControllerError::NoIncrease { name: requested.name.clone(), current, requested: requested.total }
    })?;
    bounded(placement, added)?;

    let factor = topic.replication_factor();
    let excluded = Excluded::new(image, topic.is_tiered());
    placement.set_min_insync_replicas(image, image.min_insync_replicas_of(topic.id));
    let assignments = match &requested.assignments {
        Some(assigned) if assigned.len() != added => {
            return Err(ControllerError::AssignmentCount { added, assigned: assigned.len() }.into());
        }
        Some(assigned) => {
            check_replicas(image, assigned, current, factor)?;
            excluded.check(assigned)?;
            assigned.clone()
        }
        None => excluded.assign(placement, Some(topic), added, factor)?,
    };
    if !config.change_internal_topics {
        protect_from_growth(topic)?;
    }
    bounds::check_partitions(image, &assignments)?;
    check_capacity(image, &assignments)?;

    let mut placed = placement.clone();
    let mut records: Vec<_> = new_partitions(image, topic.id, first, &assignments, &mut placed).collect();
    records.extend(tiers::growth(image, topic, requested.total));
    let mut change = ManualChange::default();
    if requested.assignments.is_some() {
        change.partitions.extend((first..requested.total).map(PartitionIndex));
    }
    records.extend(wanted::record_of_manual(image, topic, change));
    draft.write(&records)?;
    *placement = placed;
    Ok(())
}

/// Deletes each topic that can be deleted.
pub(super) fn delete_topics(
    config: &ControllerConfig,
    draft: &mut Draft<'_>,
    meter: &mut Meter<'_>,
    ids: &[TopicId],
) -> Response {
    let before = draft.image().clone();
    let delete = |id: &TopicId| -> Result<(), ControllerError> {
        let topic = draft.image().topic(*id).ok_or(ControllerError::UnknownTopicId { id: *id })?;
        if !config.change_internal_topics {
            protect_from_deletion(topic)?;
        }
        let records: Vec<_> = tiers::deletion(draft.image(), topic)
            .into_iter()
            .chain(mirror_notes::deletion(draft.image(), topic))
            .chain([Record::RemoveTopic { id: *id }])
            .collect();
        meter.charge(draft, |draft| draft.write(&records))
    };
    let results = ids.iter().map(delete).map(|deleted| deleted.map_err(Failure::from)).collect();

    let deleted: Vec<_> = ids.iter().copied().filter(|id| draft.image().topic(*id).is_none()).collect();
    mirrors::finish_moves(draft, &before, &deleted);
    Response::Items(results)
}
