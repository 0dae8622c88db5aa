//! The topics in the image, with their partitions (Kafka's `TopicsImage`). Each change passes through [`TopicsImage`], which keeps
//! its indexes and counts in step.

use std::sync::Arc;

use imbl::OrdMap;
use norn_protocol::topic::{TopicName, collision_key};
use norn_protocol::types::{NodeId, PartitionIndex, TopicId};
use uuid::Uuid;

use super::apply::Applied;
use super::config_def::ConfigMap;
use super::configs::set_value;
use super::copied_settings::CopiedSettings;
use super::mirrors::Mirrored;
use super::partition::{Partition, PartitionChange};
use super::partition_summary::PartitionSummary;
use super::placement::WantedPlacement;
use super::size::{self, Resize};
use super::tier_config::is_tiered;
use super::tiers::{TIER_BYTES, Tier};

/// A topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topic {
    pub name: TopicName,
    pub id: TopicId,
    /// Numbered from 0 on, without gaps.
    pub(super) partitions: OrdMap<PartitionIndex, Arc<Partition>>,
    /// The tiers that have changed since their partitions were created.
    pub(super) tiers: OrdMap<PartitionIndex, Arc<Tier>>,
    /// The topic's own settings.
    pub configs: ConfigMap,
    pub(super) origin: Option<Arc<Mirrored>>,
    /// Records where the settings of a mirrored topic come from. Empty if the topic has no origin.
    copied_settings: Arc<CopiedSettings>,
    placement: Option<Arc<WantedPlacement>>,
}

impl Topic {
    /// The partition of this index.
    pub fn partition(&self, index: PartitionIndex) -> Option<&Arc<Partition>> {
        self.partitions.get(&index)
    }

    /// All partitions, by index.
    pub fn partitions(&self) -> impl ExactSizeIterator<Item = (PartitionIndex, &Arc<Partition>)> {
        self.partitions.iter().map(|(index, partition)| (*index, partition))
    }

    /// The partitions from this index on, by index.
    pub fn partitions_from(
        &self,
        first: PartitionIndex,
    ) -> impl Iterator<Item = (PartitionIndex, &Arc<Partition>)> {
        self.partitions.range(first..).map(|(index, partition)| (*index, partition))
    }

    /// How many partitions there are, which is the index of the next.
    pub fn partition_count(&self) -> i32 {
        i32::try_from(self.partitions.len()).expect("a partition's index has 31 bits")
    }

    /// How many replicas the first partition has. Moves can give others another number.
    pub fn replication_factor(&self) -> usize {
        self.partition(PartitionIndex(0)).map_or(0, |partition| partition.replication_factor())
    }

    /// The placement that the topic should have; `None` for a topic from before feature level 9.
    pub fn wanted_placement(&self) -> Option<&Arc<WantedPlacement>> {
        self.placement.as_ref()
    }

    /// The settings that the topic's mirror may remove again.
    pub fn copied_settings(&self) -> &CopiedSettings {
        &self.copied_settings
    }

    /// Whether `remote.storage.enable` is true.
    pub fn is_tiered(&self) -> bool {
        is_tiered(&self.configs)
    }

    /// Whether the topic is tiered, or still has objects from when it was tiered.
    pub fn uses_store(&self) -> bool {
        self.is_tiered() || self.tiers.values().any(|tier| tier.is_trimmed)
    }

    /// Returns the tiered state of a partition. It has no records once the topic is no longer tiered.
    pub fn tier(&self, index: PartitionIndex) -> Option<Tier> {
        if let Some(tier) = self.tiers.get(&index) {
            return Some(**tier);
        }
        let is_tiered = self.is_tiered() && self.partitions.contains_key(&index);
        is_tiered.then(Tier::default)
    }

    /// All tiers, by index.
    pub fn tiers(&self) -> impl Iterator<Item = (PartitionIndex, Tier)> {
        self.partitions.keys().filter_map(|index| Some((*index, self.tier(*index)?)))
    }

    /// Whether clients should not write to it.
    pub fn is_internal(&self) -> bool {
        is_internal(&self.name)
    }
}

/// Whether a topic of this name is the cluster's own (Kafka's `Topic.INTERNAL_TOPICS`).
pub fn is_internal(name: &str) -> bool {
    matches!(name, "__consumer_offsets" | "__transaction_state" | "__share_group_state")
}

/// All topics. Clones are cheap.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct TopicsImage {
    by_id: OrdMap<TopicId, Arc<Topic>>,
    /// Index by name.
    ids: OrdMap<TopicName, TopicId>,
    /// Index of the names that contain `.` or `_`, by the key that is equal for names that collide in metrics.
    collisions: OrdMap<String, TopicName>,
    summary: PartitionSummary,
}

impl TopicsImage {
    pub fn by_id(&self) -> &OrdMap<TopicId, Arc<Topic>> {
        &self.by_id
    }

    pub fn by_name(&self, name: &str) -> Option<&Arc<Topic>> {
        self.by_id.get(self.ids.get(name)?)
    }

    pub fn sorted_by_name(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.ids.values().filter_map(|id| self.by_id.get(id))
    }

    pub fn sorted_by_name_from(&self, name: &str) -> impl Iterator<Item = &Arc<Topic>> + use<'_> {
        self.ids.range(TopicName::from(name)..).filter_map(|(_, id)| self.by_id.get(id))
    }

    /// Another topic whose metrics would have the same name.
    pub fn colliding(&self, name: &str) -> Option<&TopicName> {
        if !can_collide(name) {
            return None;
        }
        let other = self.collisions.get(&collision_key(name))?;
        (**other != *name).then_some(other)
    }

    pub fn summary(&self) -> &PartitionSummary {
        &self.summary
    }

    /// Adds a topic without partitions, whose id and name must be free.
    pub fn create(&mut self, id: TopicId, name: &TopicName) -> Applied {
        if self.by_id.contains_key(&id) || self.by_name(name).is_some() || self.colliding(name).is_some() {
            return Err("two topics have the same name");
        }

        let topic = Topic {
            name: name.clone(),
            id,
            partitions: OrdMap::new(),
            tiers: OrdMap::new(),
            configs: ConfigMap::new(),
            origin: None,
            copied_settings: Arc::default(),
            placement: None,
        };
        let bytes = size::topic(&topic);
        self.ids.insert(name.clone(), id);
        if can_collide(name) {
            self.collisions.insert(collision_key(name), name.clone());
        }
        self.by_id.insert(id, Arc::new(topic));
        Ok(Resize::added(bytes))
    }

    pub fn remove(&mut self, id: TopicId) -> Applied {
        let topic = self.by_id.remove(&id).ok_or("there is no such topic")?;
        self.summary.count_replicas(id, topic.partitions(), -1);
        self.ids.remove(&topic.name);
        if can_collide(&topic.name) {
            self.collisions.remove(&collision_key(&topic.name));
        }
        Ok(Resize::removed(size::topic(&topic)))
    }

    pub fn set_config(&mut self, id: TopicId, name: &str, value: Option<&str>) -> Applied {
        let topic = self.topic_mut(id).ok_or("a setting of a topic that does not exist")?;
        Ok(set_value(&mut topic.configs, name, value))
    }

    pub fn set_origin(&mut self, id: TopicId, origin: Option<&Mirrored>) -> Applied {
        let topic = self.topic_mut(id).ok_or("there is no such topic")?;
        let mut before = topic.origin().map_or(0, Mirrored::bytes);
        if origin.is_none() {
            before += std::mem::take(&mut topic.copied_settings).bytes();
        }
        topic.origin = origin.cloned().map(Arc::new);
        Ok(Resize { before, after: origin.map_or(0, Mirrored::bytes) })
    }

    pub fn set_copied_settings(&mut self, id: TopicId, copied: &CopiedSettings) -> Applied {
        let topic = self.topic_mut(id).filter(|topic| topic.origin.is_some());
        let topic = topic.ok_or("no mirror has such a topic")?;
        let former = std::mem::replace(&mut topic.copied_settings, Arc::new(copied.clone()));
        Ok(Resize { before: former.bytes(), after: copied.bytes() })
    }

    /// The size stays the same, since that of each partition allows for its index among the manual ones.
    pub fn set_placement(&mut self, id: TopicId, placement: &WantedPlacement) -> Applied {
        let topic = self.topic_mut(id).ok_or("there is no such topic")?;
        topic.placement = Some(Arc::new(placement.clone()));
        Ok(Resize::default())
    }

    pub fn set_tier(&mut self, id: TopicId, index: PartitionIndex, tier: Tier) -> Applied {
        let topic = self.topic_mut(id).filter(|topic| topic.partitions.contains_key(&index));
        let topic = topic.ok_or("there is no such partition")?;
        let before = topic.tiers.insert(index, Arc::new(tier));
        Ok(Resize::added(if before.is_none() { TIER_BYTES } else { 0 }))
    }

    pub fn add_partition(&mut self, id: TopicId, index: PartitionIndex, partition: &Partition) -> Applied {
        let topic = self.topic_mut(id).ok_or("there is no such topic")?;
        if index.0 != topic.partition_count() {
            return Err("it is not the topic's next partition");
        }
        let partition = Arc::new(partition.clone());
        topic.partitions.insert(index, partition.clone());
        self.summary.count_replicas(id, [(index, &partition)], 1);
        Ok(Resize::added(size::partition(&partition)))
    }

    pub fn change_partition(
        &mut self,
        topic: TopicId,
        index: PartitionIndex,
        change: &PartitionChange,
    ) -> Applied {
        let partition = self.partition_mut(topic, index).ok_or("there is no such partition")?;
        if change.partition_epoch <= partition.partition_epoch {
            return Err("the partition epoch does not increase");
        }
        let after = Arc::new(partition.changed(change));
        let before = std::mem::replace(partition, after.clone());
        self.summary.count_partition(&before, -1);
        self.summary.count_partition(&after, 1);
        Ok(Resize::default())
    }

    pub fn change_replicas(&mut self, topic: TopicId, index: PartitionIndex, next: &Partition) -> Applied {
        let partition = self.partition_mut(topic, index).ok_or("there is no such partition")?;
        if next.partition_epoch <= partition.partition_epoch {
            return Err("the partition epoch does not increase");
        }
        let after = Arc::new(next.clone());
        let before = std::mem::replace(partition, after.clone());
        self.summary.count_replicas(topic, [(index, &before)], -1);
        self.summary.count_replicas(topic, [(index, &after)], 1);
        Ok(Resize { before: size::partition(&before), after: size::partition(&after) })
    }

    pub fn move_replica(
        &mut self,
        topic: TopicId,
        index: PartitionIndex,
        node: NodeId,
        directory: Uuid,
    ) -> Applied {
        let partition = self.partition_mut(topic, index).ok_or("there is no such partition")?;
        let before = partition.directory_on(node);
        let preferred = isize::from(partition.replicas.first() == Some(&node));
        *partition = Arc::new(partition.moved_to(node, directory).ok_or("there is no such replica")?);
        if let Some(before) = before {
            self.summary.count_in_directory(before, -1, -preferred);
        }
        self.summary.count_in_directory(directory, 1, preferred);
        Ok(Resize::default())
    }

    /// Replaces a partition's leader, but leaves its epoch and the summary unchanged. No record may be applied afterwards.
    pub fn redirect(&mut self, topic: TopicId, index: PartitionIndex, leader: NodeId) {
        if let Some(known) = self.partition_mut(topic, index) {
            *known = Arc::new(Partition { leader: Some(leader), ..Partition::clone(known) });
        }
    }

    /// Recomputes the partition summary.
    #[cfg(test)]
    pub fn recount(&mut self) {
        self.summary = PartitionSummary::default();
        for topic in self.by_id.values() {
            self.summary.count_replicas(topic.id, topic.partitions(), 1);
        }
    }

    fn topic_mut(&mut self, id: TopicId) -> Option<&mut Topic> {
        self.by_id.get_mut(&id).map(Arc::make_mut)
    }

    fn partition_mut(&mut self, topic: TopicId, index: PartitionIndex) -> Option<&mut Arc<Partition>> {
        self.topic_mut(topic)?.partitions.get_mut(&index)
    }
}

fn can_collide(name: &str) -> bool {
    name.contains(['.', '_'])
}
