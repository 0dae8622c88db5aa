//! The image that an isolated broker shows to its clients.

use std::sync::Arc;

use norn_protocol::types::{NodeId, PartitionIndex, TopicId};

use super::{Image, Partition};

impl Image {
    /// A copy in which other brokers lead these partitions. The leader epochs stay, so that a client that knows the real successor
    /// ignores this guess (KIP-320). No record may be applied to the copy.
    pub fn redirected(&self, leaders: impl IntoIterator<Item = (TopicId, PartitionIndex, NodeId)>) -> Image {
        let mut image = self.clone();
        for (topic, index, leader) in leaders {
            if let Some(known) = image.topic_mut(topic).and_then(|topic| topic.partitions.get_mut(&index)) {
                *known = Arc::new(Partition { leader: Some(leader), ..Partition::clone(known) });
            }
        }
        image
    }
}
