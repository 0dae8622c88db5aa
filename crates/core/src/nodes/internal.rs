//! How many replicas the internal topics should have. Nobody creates them by hand, so they grow with the cluster.

use crate::metadata::{Image, Topic};

/// The replication factor that each internal topic should have in a cluster with enough brokers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InternalFactors(pub Vec<(&'static str, usize)>);

/// An internal topic with fewer replicas than the cluster could give it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShortTopic {
    pub name: &'static str,
    /// The partitions that lack replicas.
    pub partitions: usize,
    pub wanted: usize,
}

impl InternalFactors {
    /// Returns the replication factor that the running, non-leaving brokers can give a topic; 0 unless it is internal.
    pub fn wanted(&self, image: &Image, topic: &str) -> usize {
        let brokers =
            image.brokers().filter(|broker| broker.is_active() && !image.is_leaving(broker.node)).count();
        self.0.iter().find(|(name, _)| *name == topic).map_or(0, |(_, factor)| brokers.min(*factor))
    }

    /// The internal topics that exist, each with its name and the replicas that it should have.
    pub(super) fn existing<'a>(
        &'a self,
        image: &'a Image,
    ) -> impl Iterator<Item = (&'static str, &'a Topic, usize)> {
        self.0.iter().filter_map(move |(name, _)| {
            let topic: &Topic = image.topic_by_name(name)?;
            Some((*name, topic, self.wanted(image, name)))
        })
    }

    /// The internal topics with too few replicas. A replica that a move adds counts only once the move is complete.
    pub fn short_topics(&self, image: &Image) -> Vec<ShortTopic> {
        let short = self.existing(image).map(|(name, topic, wanted)| {
            let partitions =
                topic.partitions().filter(|(_, partition)| partition.replication_factor() < wanted).count();
            ShortTopic { name, partitions, wanted }
        });
        short.filter(|topic| topic.partitions > 0).collect()
    }
}

impl std::fmt::Display for ShortTopic {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ShortTopic { name, wanted, .. } = self;
        write!(
            f,
            "{name} has fewer replicas than the {wanted} that the cluster could give it: `norn cluster balance` adds them"
        )
    }
}
