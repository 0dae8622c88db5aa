//! Finds the partitions that lack replicas or racks. Repairs and the health report both use the result.
//!
//! Only a change of the brokers makes the scan read all partitions. Otherwise it reads those that differ from the last image.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::topic::TopicName;
use norn_protocol::types::{NodeId, PartitionId, PartitionIndex};

use super::{Goal, InternalFactors};
use crate::health::{HealthIssue, Partitions, Subject};
use crate::metadata::{Image, ImageDelta, Partition, Topic};

/// The kinds of defects, each with the text before and after the names of its partitions.
const ISSUES: [(Subject, &str, &str); 3] = [
    (
        Subject::ShortInternalTopic,
        "internal partitions with fewer replicas than the cluster could give them",
        "",
    ),
    (Subject::ShortTopic, "partitions with fewer replicas than their replication factor", ""),
    (
        Subject::SharedRacks,
        "partitions with replicas in fewer racks than possible",
        " The loss of one rack may lose their records.",
    ),
];

/// Who can fix a defect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Remedy {
    Repair,
    /// A repair is in progress, or has to wait for a rack or a replica that is down.
    LaterRepair,
    Operator,
}

/// The defects of one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Defects {
    topic: TopicName,
    found: Vec<(Subject, Remedy)>,
}

/// The brokers that are not leaving. A broker that is down still counts for its rack.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Brokers {
    /// The number of each broker's rack.
    racks: BTreeMap<NodeId, usize>,
    rack_count: usize,
    has_broker_without_rack: bool,
    running: BTreeSet<NodeId>,
    running_racks: BTreeSet<usize>,
}

/// The defects of a cluster's placement, as of the last update.
#[derive(Debug, Default)]
pub struct PlacementScan {
    image: Image,
    brokers: Brokers,
    internal: InternalFactors,
    defects: BTreeMap<PartitionId, Defects>,
    issues: Vec<HealthIssue>,
    is_repairable: bool,
}

impl PlacementScan {
    /// Brings the scan up to date. Returns the number of partitions that it has read.
    pub fn update(&mut self, image: &Image, internal: &InternalFactors) -> usize {
        let brokers = Brokers::of(image);
        if brokers != self.brokers || *internal != self.internal {
            *self = PlacementScan { brokers, internal: internal.clone(), ..PlacementScan::default() };
        }

        let delta = ImageDelta::between(&self.image, image);
        let mut has_changed = false;
        for topic in &delta.deleted {
            for (index, _) in topic.partitions() {
                has_changed |= self.defects.remove(&PartitionId::new(topic.id, index)).is_some();
            }
        }

        let mut read = 0;
        for change in delta.changed {
            let topic = &change.topic;
            let former = self.image.topic(topic.id).and_then(|former| former.wanted_placement());
            let indexes = if former == topic.wanted_placement() {
                change.partitions
            } else {
                topic.partitions().map(|(index, _)| index).collect()
            };
            let goal = Goal::of(topic, internal);
            read += indexes.len();
            for index in indexes {
                has_changed |= self.examine(topic, goal.as_ref(), index);
            }
        }

        self.image = image.clone();
        if has_changed {
            self.summarize();
        }
        read
    }

    /// Whether a repair could begin now, provided that the brokers have the space.
    pub fn is_repairable(&self) -> bool {
        self.is_repairable
    }

    /// One issue for each kind of defect that exists.
    pub fn issues(&self) -> &[HealthIssue] {
        &self.issues
    }

    /// Updates the defects of a partition. Returns whether they have changed.
    fn examine(&mut self, topic: &Topic, goal: Option<&Goal>, index: PartitionIndex) -> bool {
        let Some(partition) = topic.partition(index) else { return false };
        let mut found = vec![];
        if let Some(remedy) = self.brokers.lack_of_replicas(goal, index, partition) {
            let subject = if topic.is_internal() { Subject::ShortInternalTopic } else { Subject::ShortTopic };
            found.push((subject, remedy));
        }
        if let Some(remedy) = self.brokers.lack_of_racks(goal, index, partition) {
            found.push((Subject::SharedRacks, remedy));
        }

        let id = PartitionId::new(topic.id, index);
        if found.is_empty() {
            return self.defects.remove(&id).is_some();
        }
        let defects = Defects { topic: topic.name.clone(), found };
        self.defects.insert(id, defects.clone()) != Some(defects)
    }

    fn summarize(&mut self) {
        self.issues.clear();
        self.is_repairable = false;
        for (subject, problem, risk) in ISSUES {
            let mut names = Partitions::default();
            let mut needs_operator = false;
            for (id, defects) in &self.defects {
                for (_, remedy) in defects.found.iter().filter(|(found, _)| *found == subject) {
                    names.add(format_args!("{}-{}", defects.topic, id.index));
                    needs_operator |= *remedy == Remedy::Operator;
                    self.is_repairable |= *remedy == Remedy::Repair;
                }
            }
            if names.count == 0 {
                continue;
            }

            let advice = if needs_operator {
                "Run `norn cluster balance`"
            } else {
                "The cluster repairs that by itself, if its brokers run and have the space"
            };
            let text = format!("{problem}: {names}.{risk} {advice}");
            self.issues.push(HealthIssue { subject, count: names.count, text });
        }
    }
}

impl Brokers {
    fn of(image: &Image) -> Brokers {
        let mut brokers = Brokers::default();
        let mut numbers: BTreeMap<&String, usize> = BTreeMap::new();
        for broker in image.brokers().filter(|broker| !image.is_leaving(broker.node)) {
            if broker.is_active() {
                brokers.running.insert(broker.node);
            }
            let Some(rack) = &broker.rack else {
                brokers.has_broker_without_rack = true;
                continue;
            };
            let number = *numbers.entry(rack).or_insert(brokers.rack_count);
            brokers.rack_count = numbers.len();
            brokers.racks.insert(broker.node, number);
            if broker.is_active() {
                brokers.running_racks.insert(number);
            }
        }
        brokers
    }

    /// A replica that a repair adds counts only once its move is complete. An operator's move is checked after its end.
    fn lack_of_replicas(
        &self,
        goal: Option<&Goal>,
        index: PartitionIndex,
        partition: &Partition,
    ) -> Option<Remedy> {
        let goal = goal?;
        if partition.replication_factor() >= goal.factor.min(self.running.len()) {
            return None;
        }
        match (goal.may_grow(index), &partition.reassignment) {
            (true, None) => Some(Remedy::Repair),
            (true, Some(_)) => Some(Remedy::LaterRepair),
            (false, None) => Some(Remedy::Operator),
            (false, Some(_)) => None,
        }
    }

    /// A partition that moves is checked after its move.
    fn lack_of_racks(
        &self,
        goal: Option<&Goal>,
        index: PartitionIndex,
        partition: &Partition,
    ) -> Option<Remedy> {
        if self.rack_count < 2 || partition.reassignment.is_some() {
            return None;
        }
        let mut used: Vec<usize> =
            partition.replicas.iter().filter_map(|node| self.racks.get(node)).copied().collect();
        let possible = used.len().min(self.rack_count);
        used.sort_unstable();
        used.dedup();
        if used.len() >= possible {
            return None;
        }

        let are_replicas_running = partition.replicas.iter().all(|node| self.running.contains(node));
        if self.has_broker_without_rack || !goal.is_some_and(|goal| goal.may_move(index)) {
            Some(Remedy::Operator)
        } else if are_replicas_running && self.running_racks.iter().any(|rack| !used.contains(rack)) {
            Some(Remedy::Repair)
        } else {
            Some(Remedy::LaterRepair)
        }
    }
}
