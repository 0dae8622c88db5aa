//! Topics, partition counts and settings as plain maps, decided in the naive way.

use std::collections::BTreeMap;

use super::*;

/// What a naive controller knows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Names {
    topics: BTreeMap<String, Named>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Named {
    id: TopicId,
    partitions: usize,
    factor: usize,
    configs: BTreeMap<String, String>,
}

fn can_place(image: &Image, factor: usize) -> bool {
    factor <= image.brokers().count() && image.brokers().any(|broker| broker.is_active())
}

impl Names {
    /// What an image holds.
    pub fn new(image: &Image) -> Names {
        let topics = image.topics().map(|topic| {
            let named = Named {
                id: topic.id,
                partitions: topic.partition_count() as usize,
                factor: topic.replication_factor(),
                configs: topic.configs.clone(),
            };
            (topic.name.to_string(), named)
        });
        Names { topics: topics.collect() }
    }

    /// Carries a request out, and says which of its items succeed; `None` for requests that do not concern topics.
    pub fn ask(&mut self, image: &Image, request: &Request) -> Option<Vec<bool>> {
        let validate_only = request.validate_only();
        let mut next = self.clone();
        let done = match request {
            Request::CreateTopics { topics, .. } => {
                topics.iter().map(|topic| next.create(image, topic)).collect()
            }
            Request::CreatePartitions { topics, .. } => {
                topics.iter().map(|topic| next.grow(image, topic)).collect()
            }
            Request::DeleteTopics { ids } => ids.iter().map(|id| next.delete(*id)).collect(),
            Request::AlterConfigs { resources, .. } => {
                let of_topics = resources.iter().all(|edits| matches!(edits.target, ConfigTarget::Topic(_)));
                of_topics.then(|| resources.iter().map(|edits| next.alter(edits)).collect())?
            }
            _ => return None,
        };
        if !validate_only {
            *self = next;
        }
        Some(done)
    }

    fn create(&mut self, image: &Image, requested: &CreatableTopic) -> bool {
        let collides = |other: &String| other.replace('.', "_") == requested.name.replace('.', "_");
        if requested.name.contains(' ') || self.topics.keys().any(collides) {
            return false;
        }

        let mut configs = BTreeMap::new();
        for (name, value) in &requested.configs {
            let value = value.as_ref().expect("no setting without a value is generated");
            if name == "nope" || value == "soon" {
                return false;
            }
            configs.insert(name.clone(), value.clone());
        }

        let (partitions, factor) = match requested.assignments.first() {
            None => {
                let partitions = if requested.partitions == -1 { 2 } else { requested.partitions as usize };
                let factor = if requested.replication_factor == -1 {
                    1
                } else {
                    requested.replication_factor as usize
                };
                if !can_place(image, factor) {
                    return false;
                }
                (partitions, factor)
            }
            Some((_, first)) => {
                let good = |replicas: &Vec<NodeId>| {
                    let known = replicas.iter().all(|node| image.broker(*node).is_some());
                    let distinct: std::collections::BTreeSet<_> = replicas.iter().collect();
                    let is_active =
                        |node: &NodeId| image.broker(*node).is_some_and(|broker| broker.is_active());
                    let can_serve = replicas.iter().any(is_active);
                    replicas.len() == first.len() && known && can_serve && distinct.len() == replicas.len()
                };
                if !requested.assignments.iter().all(|(_, replicas)| good(replicas)) {
                    return false;
                }
                (requested.assignments.len(), first.len())
            }
        };
        if partitions == 0 || factor == 0 {
            return false;
        }
        self.topics.insert(requested.name.clone(), Named { id: requested.id, partitions, factor, configs });
        true
    }

    fn grow(&mut self, image: &Image, requested: &PartitionsToCreate) -> bool {
        match self.topics.get_mut(&requested.name) {
            Some(topic) if requested.total as usize > topic.partitions && can_place(image, topic.factor) => {
                topic.partitions = requested.total as usize;
                true
            }
            _ => false,
        }
    }

    fn delete(&mut self, id: TopicId) -> bool {
        let before = self.topics.len();
        self.topics.retain(|_, topic| topic.id != id);
        self.topics.len() < before
    }

    fn alter(&mut self, requested: &ResourceEdits) -> bool {
        let ConfigTarget::Topic(name) = &requested.target else { return false };
        let Some(topic) = self.topics.get_mut(name) else { return false };
        match &requested.wanted {
            Wanted::Exactly(wanted) => {
                topic.configs.clear();
                let wanted = wanted.iter().map(|(name, value)| (name.clone(), value.clone().unwrap()));
                topic.configs.extend(wanted);
                true
            }
            Wanted::Edited(edits) => {
                let mut next = topic.configs.clone();
                for (index, edit) in edits.iter().enumerate() {
                    if edits[..index].iter().any(|before| before.name == edit.name) {
                        return false;
                    }
                    match &edit.value {
                        None => {
                            next.remove(&edit.name);
                        }
                        Some(value) if edit.name == "nope" || value == "soon" => return false,
                        Some(value) => {
                            next.insert(edit.name.clone(), value.clone());
                        }
                    }
                }
                topic.configs = next;
                true
            }
        }
    }
}
