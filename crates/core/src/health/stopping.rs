//! Decides whether a node can be stopped safely: afterwards the quorum has a majority, and each partition a leader and
//! `min.insync.replicas`.

use std::collections::BTreeSet;

use norn_protocol::types::NodeId;

use super::Partitions;
use crate::metadata::{Image, Topic};

/// A reason not to stop a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Obstacle {
    /// One line for the operator.
    pub text: String,
    /// Whether waiting does not help: there are too few voters or replicas, although all of them work.
    pub is_permanent: bool,
}

/// The responses that the other nodes have just sent. The image alone would count a hanging node as alive until its session
/// expires.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    /// The node of each voter, and whether the data directory with that vote has answered.
    pub voters: Vec<(NodeId, bool)>,
    pub answered: BTreeSet<NodeId>,
}

/// Why `node` should not be stopped now; empty if it can be. The image must be current.
pub fn obstacles(
    image: &Image,
    node: NodeId,
    peers: &Peers,
    min_insync_replicas: impl Fn(&Topic) -> usize,
) -> Vec<Obstacle> {
    let mut behind = Partitions::default();
    let mut too_few = Partitions::default();
    for topic in image.topics_by_name() {
        let min_isr = min_insync_replicas(topic);
        for (index, partition) in topic.partitions().filter(|(_, known)| known.isr.contains(&node)) {
            let remains = |other: &&NodeId| {
                **other != node && peers.answered.contains(other) && image.is_eligible(partition, **other)
            };
            let all = partition.replicas.len();
            let name = format_args!("{}-{}", topic.name, index.0);
            let needed = min_isr.clamp(1, partition.replication_factor());
            match is_permanent(partition.isr.iter().filter(remains).count(), needed, all) {
                Some(true) => too_few.add(name),
                Some(false) => behind.add(name),
                None => {}
            }
        }
    }

    let of_partitions = [
        (behind, false, "too few other replicas are in sync and reachable for"),
        (too_few, true, "the replication factor leaves no leader or fewer than min.insync.replicas for"),
    ];
    let of_partitions = of_partitions.into_iter().filter(|(partitions, ..)| partitions.count > 0).map(
        |(partitions, is_permanent, what)| Obstacle { text: format!("{what} {partitions}"), is_permanent },
    );
    for_quorum(image, node, peers).into_iter().chain(of_partitions).collect()
}

fn for_quorum(image: &Image, node: NodeId, peers: &Peers) -> Option<Obstacle> {
    peers.voters.iter().find(|(voter, _)| *voter == node)?;
    let is_active = |voter| image.broker(voter).is_some_and(|broker| broker.is_active());
    let others =
        peers.voters.iter().filter(|(voter, responses)| *voter != node && *responses && is_active(*voter));
    let left = others.count();
    let all = peers.voters.len();
    let is_permanent = is_permanent(left, all / 2 + 1, all)?;
    let text = format!("the metadata quorum would lose its majority: {left} of {all} voters would be left");
    Some(Obstacle { text, is_permanent })
}

/// Returns `None` if `left` is at least `needed`. Otherwise returns whether the shortage is permanent, because even `all` minus
/// one are too few.
fn is_permanent(left: usize, needed: usize, all: usize) -> Option<bool> {
    (left < needed).then_some(left + 1 >= all)
}
