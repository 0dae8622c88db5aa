//! Redirects consumers to the replica in their rack, and back to the leader (KIP-392).
//!
//! The leader redirects a consumer to a follower in its rack if that follower is in the ISR, is connected,
//! and has the offset on its disk. The redirect is sent at once and has no records.
//!
//! A follower serves records up to its own high watermark. For an offset outside its log it answers
//! OFFSET_NOT_AVAILABLE, because OFFSET_OUT_OF_RANGE would make the client reset its position. It answers
//! NOT_LEADER_OR_FOLLOWER if it has left the ISR, has lost its leader, is isolated, or its disk hangs.

use std::sync::Arc;

use kafka_protocol::{messages::FetchRequest, protocol::StrBytes};
use norn_config::Config;
use norn_core::{
    metadata::Image,
    replica::{Bounds, check_epoch},
};
use norn_env::disk::File;
use norn_protocol::{ErrorCode, fetch::FetchedPartition, types::NodeId};

use super::{read::without_records, subscription::Subscription};
use crate::api::{Replicas, common::partitions::lookup::DEBUGGING_REPLICA};

/// From this version on, a client knows that a follower may answer.
const FOLLOWERS_SINCE: i16 = 11;

/// Returns whether a follower may serve the request. As in Kafka, this does not depend on `replica.selector.class`.
pub(super) fn reads_followers(version: i16, request: &FetchRequest) -> bool {
    version >= FOLLOWERS_SINCE || request.replica_id.0 == DEBUGGING_REPLICA
}

/// A consumer with a `client.rack`, on a broker that takes it into account.
pub(super) struct Rack {
    name: StrBytes,
    /// The listener through which the consumer reaches brokers.
    listener: Arc<str>,
}

impl Rack {
    pub fn from_request(request: &FetchRequest, listener: &Arc<str>, config: &Config) -> Option<Rack> {
        let is_consumer = request.replica_id.0 != DEBUGGING_REPLICA;
        let applies = config.replication.is_rack_aware && is_consumer && !request.rack_id.is_empty();
        applies.then(|| Rack { name: request.rack_id.clone(), listener: listener.clone() })
    }

    fn contains(&self, image: &Image, node: NodeId) -> bool {
        image.broker(node).is_some_and(|broker| {
            broker.rack.as_deref() == Some(self.name.as_str())
                && broker.endpoints.contains_key(&*self.listener)
        })
    }

    /// Returns the leader's redirect to a follower in this rack, or `None` if the leader is in that rack itself.
    pub fn redirect(
        &self,
        replicas: &Replicas,
        subscription: &Subscription,
    ) -> Option<FetchedPartition<File>> {
        let Subscription { key, request, partition, .. } = subscription;
        let view = partition.as_ref().ok()?.view();
        let image = replicas.controller.image();
        let leads = view.unavailable.is_none() && check_epoch(view.epoch, request.leader_epoch).is_ok();
        if !leads || self.contains(&image, replicas.controller.node()) {
            return None;
        }

        let bounds = Bounds { start: view.log_start, high_watermark: view.high_watermark, end: view.log_end };
        let mut having = view.reads.replicas.iter().filter(|replica| replica.has(request.offset, bounds));
        let chosen = having.find(|replica| self.contains(&image, replica.node))?;
        norn_env::sometimes!("consumer sent to a follower");
        Some(FetchedPartition { preferred_read_replica: chosen.node, ..without_records(key.index, &view) })
    }
}

/// Names the leader in a follower's error. librdkafka would otherwise ask that follower again, for five minutes.
pub(super) fn send_back(read: &mut FetchedPartition<File>, replicas: &Replicas, subscription: &Subscription) {
    let leader = match (read.error, &subscription.partition) {
        (None, _) => return,
        (Some(ErrorCode::NotLeaderOrFollower), _) => read.current_leader.map(|(leader, _)| leader),
        (Some(_), partition) => {
            let following = partition.as_ref().ok().and_then(|partition| partition.view().reads.following);
            following.map(|following| following.leader)
        }
    };
    if let Some(leader) = leader.filter(|leader| *leader != replicas.controller.node()) {
        read.preferred_read_replica = leader;
    }
}
