//! The queues to other brokers, which all partitions share.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use norn_core::replica::{Body, Message};
use norn_env::clock::{self, Duration, Instant};
use norn_log::{FilePosition, LogView};
use norn_protocol::types::{BrokerEpoch, NodeId, TopicId};
use tokio::sync::mpsc;

use super::{
    pace::{Buckets, Pace},
    transit::Transit,
};
use crate::partition::ControlMailbox;

/// Messages in the queue of one connection. Each partition has a few on their way.
const QUEUE_LEN: usize = 16 * 1024;

/// A message for the replica of a partition on another broker.
#[derive(Debug)]
pub(crate) struct ToReplica {
    pub partition: (TopicId, i32),
    pub message: Message,
    /// Where the connection finds the records of an Append.
    pub records: Option<Records>,
    /// Set for the records of a follower outside the ISR, which may be throttled.
    pub pace: Option<Arc<Pace>>,
}

/// A message of a leader, and when it was queued.
pub(super) type Queued = (ToReplica, Instant);

/// A leader's log, up to the end of an Append.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    pub log: LogView,
    pub limit: FilePosition,
}

/// The links to all other brokers. Clones share them. A node that is alone has none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Links {
    shared: Arc<Mutex<BTreeMap<NodeId, Link>>>,
    buckets: Buckets,
    /// The index of the data directory whose partitions use this clone.
    dir: usize,
}

#[derive(Debug, Default)]
struct Link {
    /// The connection to the broker for leaders here, with a queue for each data directory, and the broker's epoch.
    to_followers: Option<(BrokerEpoch, Vec<mpsc::Sender<Queued>>)>,
    /// What is on its way on that connection.
    transit: Arc<Transit>,
    /// The connection from the broker, for followers here.
    to_leaders: Option<mpsc::Sender<ToReplica>>,
    /// The partitions that have a replica there.
    partitions: Vec<Weak<ControlMailbox>>,
}

impl Links {
    // Locked only to read or change one link, never across an await.
    fn links(&self) -> MutexGuard<'_, BTreeMap<NodeId, Link>> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The same links, for partitions in this data directory.
    pub fn in_dir(&self, dir: usize) -> Links {
        Links { dir, ..self.clone() }
    }

    /// What was sent under throttles.
    pub fn buckets(&self) -> &Buckets {
        &self.buckets
    }

    /// Notifies the partition of the current connection to this broker, and of each later one.
    pub fn watch(&self, node: NodeId, partition: &Arc<ControlMailbox>) {
        let mut links = self.links();
        let link = links.entry(node).or_default();
        if link.partitions.len() == link.partitions.capacity() {
            link.partitions.retain(|partition| partition.strong_count() > 0);
        }
        link.partitions.push(Arc::downgrade(partition));
        if let Some((epoch, _)) = &link.to_followers {
            partition.connection_changed(node, Some(*epoch));
        }
    }

    /// Sends a message if there is a connection whose queue has space.
    pub fn send(&self, node: NodeId, message: ToReplica) {
        let now = clock::now();
        let links = self.links();
        let Some(link) = links.get(&node) else { return };
        let is_of_leader =
            matches!(message.message.body, Body::Open { .. } | Body::Diverged { .. } | Body::Append(_));
        // The rest of the protocol expects losses.
        let _sent = match is_of_leader {
            true => {
                let queue = link.to_followers.as_ref().and_then(|(_, queues)| queues.get(self.dir));
                queue.is_some_and(|queue| queue.try_send((message, now)).is_ok())
            }
            false => link.to_leaders.as_ref().is_some_and(|queue| queue.try_send(message).is_ok()),
        };
    }

    /// Those of these brokers whose connections deliver a leader's messages late at present, with the delays.
    pub fn delays(&self, nodes: &BTreeSet<NodeId>) -> Vec<(NodeId, Duration)> {
        let delay = |node: &NodeId| Some((*node, self.links().get(node)?.transit.delay(clock::now())));
        nodes.iter().filter_map(delay).filter(|(_, delay)| !delay.is_zero()).collect()
    }

    /// A connection to the broker with this epoch is open. Returns its queues, one for each of so many data directories.
    pub(super) fn connected(
        &self,
        node: NodeId,
        epoch: BrokerEpoch,
        dirs: usize,
        transit: Arc<Transit>,
    ) -> Vec<mpsc::Receiver<Queued>> {
        let (senders, queues) = (0..dirs).map(|_| mpsc::channel(QUEUE_LEN)).unzip();
        let mut links = self.links();
        let link = links.entry(node).or_default();
        (link.to_followers, link.transit) = (Some((epoch, senders)), transit);
        link.notify(node, Some(epoch));
        queues
    }

    /// The connection to the broker is closed.
    pub(super) fn disconnected(&self, node: NodeId) {
        let mut links = self.links();
        let link = links.entry(node).or_default();
        (link.to_followers, link.transit) = (None, Arc::default());
        link.notify(node, None);
    }

    /// The broker has opened a connection, which replaces an earlier one. Returns its queue.
    pub(super) fn accepted(&self, node: NodeId) -> mpsc::Receiver<ToReplica> {
        let (sender, queue) = mpsc::channel(QUEUE_LEN);
        self.links().entry(node).or_default().to_leaders = Some(sender);
        self.accepted_changed(node);
        queue
    }

    /// Tells the partitions with a replica on the broker that a connection from it has opened or closed.
    pub(super) fn accepted_changed(&self, node: NodeId) {
        let links = self.links();
        let partitions = links.get(&node).into_iter().flat_map(|link| &link.partitions);
        partitions.filter_map(Weak::upgrade).for_each(|partition| partition.accepted_changed());
    }

    /// Whether the broker has an open connection, on which its leaders send.
    pub fn is_accepted(&self, node: NodeId) -> bool {
        let links = self.links();
        links.get(&node).and_then(|link| link.to_leaders.as_ref()).is_some_and(|queue| !queue.is_closed())
    }
}

impl Link {
    fn notify(&mut self, node: NodeId, epoch: Option<BrokerEpoch>) {
        self.partitions.retain(|partition| {
            let partition = partition.upgrade();
            partition.iter().for_each(|partition| partition.connection_changed(node, epoch));
            partition.is_some()
        });
    }
}
