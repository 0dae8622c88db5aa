//! A partition's part in fetching from followers (KIP-392). The replica core says which followers may serve; this adds what only
//! the node knows.

use std::{collections::BTreeMap, sync::Arc};

use norn_core::replica::{Body, Following, Message, ReadReplica};
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::types::NodeId;

use super::state::PartitionState;
use crate::replication::ToReplica;

/// After this idle time a leader sends its high watermark once more. A full queue drops it unnoticed, since nobody acknowledges it,
/// and the consumers of that follower would lack the last records until the next ones are written.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// What a replica publishes about reads from followers.
#[derive(Clone, Debug, Default)]
pub(crate) struct FollowerReads {
    /// Set if this replica is a follower that serves consumers.
    pub following: Option<Following>,
    /// The followers to which this leader sends the consumers of their racks.
    pub replicas: Arc<[ReadReplica]>,
}

/// See the module.
#[derive(Default)]
pub(super) struct ReadState {
    pub published: FollowerReads,
    /// A leader, and whether its connection to this node is open. `None` after any connection has changed.
    pub leader_link: Option<(NodeId, bool)>,
    /// The last message to each follower if it had only bounds, and when to repeat it.
    repeats: BTreeMap<NodeId, (Instant, Message)>,
}

impl ReadState {
    pub fn deadline(&self) -> Option<Instant> {
        self.repeats.values().map(|(at, _)| *at).min()
    }
}

impl PartitionState {
    /// Must be called for each message to another replica.
    pub(super) fn note_sent(&mut self, to: NodeId, message: &Message) {
        let has_only_bounds = matches!(&message.body, Body::Append(append) if append.end == append.prev.end);
        let repeats = &mut self.standing.reads.repeats;
        match has_only_bounds && self.limits.is_rack_aware {
            true => repeats.insert(to, (clock::now() + REPEAT_AFTER, message.clone())),
            false => repeats.remove(&to),
        };
    }

    /// Must be called after each event, before the view is published. An isolated node may have left the ISR long ago, and so may
    /// the followers of an isolated leader.
    pub(super) fn update_reads(&mut self, is_isolated: bool) {
        let (reads, links) = (&mut self.standing.reads, &self.links);
        let partition = (self.id.topic_id, self.id.partition);
        for (to, (_, message)) in reads.repeats.extract_if(.., |_, (at, _)| *at <= clock::now()) {
            links.send(to, ToReplica { partition, message, records: None, pace: None });
        }
        let following = self.replica.following().filter(|Following { leader, .. }| {
            reads.leader_link.take_if(|(known, _)| *known != *leader);
            let (_, is_open) =
                *reads.leader_link.get_or_insert_with(|| (*leader, links.is_accepted(*leader)));
            is_open && !is_isolated && self.stopping.is_none()
        });
        let redirects = self.limits.is_rack_aware && !is_isolated;
        let replicas = || redirects.then(|| self.replica.read_replicas()).into_iter().flatten();
        if following != reads.published.following || !replicas().eq(reads.published.replicas.iter().copied())
        {
            reads.published = FollowerReads { following, replicas: replicas().collect() };
            self.view_is_stale = true;
        }
    }
}
