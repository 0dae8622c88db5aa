//! A partition's part in fetching from followers (KIP-392). The replica core says which followers may serve; this adds what only
//! the node knows.

use std::collections::BTreeMap;

use norn_core::replica::{Body, Following, Message, Replica};
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::types::NodeId;

use super::view::FollowerReads;
use crate::{partition::context::PartitionContext, replication::ToReplica};

/// After this idle time, a leader sends its high watermark once more. That message is not acknowledged, so a full queue can
/// drop it unnoticed. The consumers of that follower would then miss the last records until more are written.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// Tracks which replicas of a partition may serve consumers.
#[derive(Default)]
pub(in crate::partition) struct ReadState {
    published: FollowerReads,
    /// A leader, and whether its connection to this node is open. `None` after any connection has changed.
    leader_link: Option<(NodeId, bool)>,
    /// For each follower, the last message if it carried only offset bounds and no records, and the time to resend it.
    repeats: BTreeMap<NodeId, (Instant, Message)>,
}

impl ReadState {
    pub fn published(&self) -> &FollowerReads {
        &self.published
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.repeats.values().map(|(at, _)| *at).min()
    }

    /// Records that a connection from the broker of another replica has opened or closed.
    pub fn link_changed(&mut self) {
        self.leader_link = None;
    }

    /// Tracks which messages to repeat. Must be called for each message to another replica.
    pub fn note_sent(&mut self, context: &PartitionContext, to: NodeId, message: &Message) {
        let has_only_bounds = matches!(&message.body, Body::Append(append) if append.end == append.prev.end);
        if has_only_bounds && context.limits.is_rack_aware {
            self.repeats.insert(to, (clock::now() + REPEAT_AFTER, message.clone()))
        } else {
            self.repeats.remove(&to)
        };
    }

    /// Updates which replicas serve consumers. Must be called after each event. Returns whether the view changes. An isolated
    /// node may have left the ISR long ago, and so may the followers of an isolated leader.
    pub fn update(
        &mut self,
        context: &PartitionContext,
        replica: &Replica,
        is_isolated: bool,
        is_stopping: bool,
    ) -> bool {
        let links = &context.links;
        let partition = context.id.partition_id();
        for (to, (_, message)) in self.repeats.extract_if(.., |_, (at, _)| *at <= clock::now()) {
            links.send(to, ToReplica { partition, message, records: None, pace: None });
        }

        let following = replica.following().filter(|Following { leader, .. }| {
            self.leader_link.take_if(|(known, _)| *known != *leader);
            let (_, is_open) =
                *self.leader_link.get_or_insert_with(|| (*leader, links.is_accepted(*leader, partition)));
            is_open && !is_isolated && !is_stopping
        });
        let redirects = context.limits.is_rack_aware && !is_isolated;
        let replicas = || redirects.then(|| replica.read_replicas()).into_iter().flatten();
        let has_changed =
            following != self.published.following || !replicas().eq(self.published.replicas.iter().copied());
        if has_changed {
            self.published = FollowerReads { following, replicas: replicas().collect() };
        }
        has_changed
    }
}
