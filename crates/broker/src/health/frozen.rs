//! Tracks frozen topics, whose settings this node cannot apply. Only topics that changed between two metadata images are checked
//! again.

use std::{collections::BTreeMap, sync::Arc};

use norn_core::metadata::{Image, ImageDelta, Topic, TopicConfig};
use norn_env::task;
use norn_node::effective_config::EffectiveConfig;
use norn_protocol::types::{NodeId, TopicId};

#[derive(Default)]
pub(super) struct FrozenTopics {
    image: Arc<Image>,
    /// The reason why each frozen topic is frozen, including topics without a replica on this node.
    causes: BTreeMap<TopicId, String>,
}

impl FrozenTopics {
    /// Returns the names of the frozen topics with a replica on `node`, each with the cause.
    pub fn on(
        &mut self,
        node: NodeId,
        image: &Arc<Image>,
        config: &EffectiveConfig,
    ) -> BTreeMap<String, String> {
        if !Arc::ptr_eq(image, &self.image) {
            // The image may have thousands of new topics.
            task::compute(true, || self.follow(node, image, config));
        }
        let here = |(id, cause): (&TopicId, &String)| {
            let topic = image.topic(*id)?;
            let is_here = topic.partitions().any(|(_, partition)| partition.replicas.contains(&node));
            is_here.then(|| (topic.name.to_string(), cause.clone()))
        };
        self.causes.iter().filter_map(here).collect()
    }

    fn follow(&mut self, node: NodeId, image: &Arc<Image>, config: &EffectiveConfig) {
        let before = std::mem::replace(&mut self.image, image.clone());
        let delta = ImageDelta::between(&before, image);
        for topic in &delta.deleted {
            self.causes.remove(&topic.id);
        }
        let affected: Vec<&Arc<Topic>> = if delta.concerns_configs_of(node) {
            image.topics().collect()
        } else {
            let changed = delta
                .changed
                .iter()
                .filter(|change| change.configs || before.topic(change.topic.id).is_none());
            changed.map(|change| &change.topic).collect()
        };
        for topic in affected {
            match TopicConfig::resolve_stored(&config.topic_layers(image, &topic.configs)) {
                Ok(_) => self.causes.remove(&topic.id),
                Err(cause) => self.causes.insert(topic.id, cause.to_string()),
            };
        }
    }
}
