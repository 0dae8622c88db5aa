//! The queues to other brokers. A partition keeps the links to its other replicas, so a message takes no lock of the whole node.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use norn_core::replica::{Body, Message};
use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use norn_log::{FilePosition, LogView};
use norn_protocol::types::{BrokerEpoch, NodeId, PartitionId};
use smallvec::SmallVec;
use tokio::sync::mpsc;

use super::{
    connection_id::{ConnectionId, connection_of},
    pace::{Buckets, Pace},
    read_timer::ReadTimer,
    tail::{Chunk, TailMemory},
    transit::Transit,
};
use crate::partition::ControlMailbox;

/// The base capacity of one queue. Each partition has a few messages in flight.
const QUEUE_LEN: usize = 16 * 1024;
/// The additional queue capacity per partition that the two brokers share. After a reconnect, all of them send at once.
const QUEUE_LEN_PER_PARTITION: usize = 2;
/// The capacity of the underlying channels, which cannot be resized as partitions are added. Unused capacity takes no memory.
const QUEUE_LEN_MAX: usize = 1 << 22;

/// A message for the replica of a partition on another broker.
#[derive(Debug)]
pub struct ToReplica {
    pub partition: PartitionId,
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
pub struct Records {
    pub log: LogView,
    pub limit: FilePosition,
    /// The Append's records that need not be read from the log.
    pub chunks: SmallVec<[Arc<Chunk>; 1]>,
}

/// The links to all other brokers. Clones share them. A single-node cluster has none.
#[derive(Clone, Debug, Default)]
pub struct Links {
    shared: Arc<Mutex<BTreeMap<NodeId, Arc<Link>>>>,
    buckets: Buckets,
    tails: TailMemory,
    /// The index of the data directory whose partitions use this clone.
    dir: usize,
}

impl Links {
    pub fn new(tails: TailMemory) -> Links {
        Links { shared: Arc::default(), buckets: Buckets::default(), tails, dir: 0 }
    }

    /// The link to this broker. It remains the same while connections come and go.
    pub(super) fn to(&self, node: NodeId) -> Arc<Link> {
        let mut links = self.shared.lock();
        let new = || {
            Arc::new(Link {
                node,
                queues: RwLock::default(),
                watchers: Mutex::default(),
                partition_count: AtomicUsize::new(0),
            })
        };
        links.entry(node).or_insert_with(new).clone()
    }

    /// The same links, for partitions in this data directory.
    pub fn in_dir(&self, dir: usize) -> Links {
        Links { dir, ..self.clone() }
    }

    /// Returns the token buckets that count the bytes sent under throttles.
    pub fn buckets(&self) -> &Buckets {
        &self.buckets
    }

    pub fn tails(&self) -> &TailMemory {
        &self.tails
    }

    /// Like `Routes::send`, for rare messages.
    pub fn send(&self, node: NodeId, message: ToReplica) {
        self.to(node).send(self.dir, message);
    }

    /// Whether the broker has an open connection, on which it sends as the leader of this partition.
    pub fn is_accepted(&self, node: NodeId, partition: PartitionId) -> bool {
        let link = self.to(node);
        let queues = link.queues();
        queues.for_leader(partition).is_some_and(|queue| !queue.is_closed())
    }
}

/// The links of one partition: to the brokers of its other replicas, present and former.
#[derive(Debug, Default)]
pub(crate) struct Routes(Vec<Arc<Link>>);

impl Routes {
    fn to(&self, node: NodeId) -> Option<&Arc<Link>> {
        self.0.iter().find(|link| link.node == node)
    }

    /// Notifies the partition of the current connection to this broker, and of each later one.
    pub fn watch(
        &mut self,
        links: &Links,
        node: NodeId,
        partition: PartitionId,
        control: &Arc<ControlMailbox>,
    ) {
        if self.to(node).is_none() {
            let link = links.to(node);
            link.watch(partition, control);
            self.0.push(link);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sends a message if there is a connection whose queue has space.
    pub fn send(&self, links: &Links, node: NodeId, message: ToReplica) {
        match self.to(node) {
            Some(link) => link.send(links.dir, message),
            // This is the response to a leader that this node's image does not list as a replica.
            None => links.send(node, message),
        }
    }

    /// Returns the brokers whose connections currently deliver the messages of this partition's leader late, with their delays.
    pub fn delays(&self, partition: PartitionId) -> Vec<(NodeId, Duration)> {
        let delay = |link: &Arc<Link>| {
            let queues = link.queues();
            queues
                .for_follower(partition)
                .map(|connection| (link.node, connection.transit.delay(clock::now())))
        };
        self.0.iter().filter_map(delay).filter(|(_, delay)| !delay.is_zero()).collect()
    }

    /// Returns the brokers for which the messages of this partition's leader wait behind a disk read that has taken `time`.
    pub fn blocked_by_read(&self, links: &Links, partition: PartitionId, time: Duration) -> Vec<NodeId> {
        let mut blocked = vec![];
        for link in &self.0 {
            let queues = link.queues();
            let timer =
                queues.for_follower(partition).and_then(|connection| connection.read_timers.get(links.dir));
            if timer.is_some_and(|timer| timer.has_reached(time)) {
                blocked.push(link.node);
            }
        }
        blocked
    }
}

/// The connections to and from one broker. Neither lock is held across an await.
#[derive(Debug)]
pub(super) struct Link {
    node: NodeId,
    /// Written only when a connection opens or closes.
    queues: RwLock<Queues>,
    /// Held while all partitions are notified, which delays no message.
    watchers: Mutex<Watchers>,
    /// The number of partitions in `watchers`, which senders read without that lock.
    partition_count: AtomicUsize,
}

/// The queues of both directions, by the index of the connection.
#[derive(Debug, Default)]
struct Queues {
    /// The connections to the broker, for leaders here.
    to_followers: Vec<ToFollowers>,
    /// The connections from the broker, for followers here.
    to_leaders: Vec<Option<mpsc::Sender<ToReplica>>>,
}

#[derive(Debug)]
struct ToFollowers {
    /// One for each data directory.
    queues: Vec<mpsc::Sender<Queued>>,
    /// One for each data directory.
    read_timers: Vec<Arc<ReadTimer>>,
    transit: Arc<Transit>,
}

/// The other ends of [`ToFollowers`], for the task of its connection.
pub(super) struct ConnectionQueues {
    pub queues: Vec<DirQueue>,
    /// The messages in flight on the connection.
    pub transit: Arc<Transit>,
}

/// The messages of one data directory on one connection, and the timer for the reads of their records.
pub(super) struct DirQueue {
    pub messages: mpsc::Receiver<Queued>,
    pub read_timer: Arc<ReadTimer>,
}

#[derive(Debug, Default)]
struct Watchers {
    /// The broker's epoch, while the connections to it are open.
    epoch: Option<BrokerEpoch>,
    /// The partitions that have a replica there.
    partitions: Vec<(PartitionId, Weak<ControlMailbox>)>,
}

impl Queues {
    fn for_follower(&self, partition: PartitionId) -> Option<&ToFollowers> {
        self.to_followers.get(connection_of(partition, self.to_followers.len()))
    }

    fn for_leader(&self, partition: PartitionId) -> Option<&mpsc::Sender<ToReplica>> {
        self.to_leaders.get(connection_of(partition, self.to_leaders.len()))?.as_ref()
    }
}

impl Link {
    fn queues(&self) -> RwLockReadGuard<'_, Queues> {
        self.queues.read()
    }

    fn queues_mut(&self) -> RwLockWriteGuard<'_, Queues> {
        self.queues.write()
    }

    fn watchers(&self) -> MutexGuard<'_, Watchers> {
        self.watchers.lock()
    }

    /// Queues a message, unless the queue is full for the present number of partitions.
    fn try_send<T>(&self, queue: &mpsc::Sender<T>, message: T) -> bool {
        let len_max = QUEUE_LEN + QUEUE_LEN_PER_PARTITION * self.partition_count.load(Relaxed);
        queue.max_capacity() - queue.capacity() < len_max && queue.try_send(message).is_ok()
    }

    fn watch(&self, partition: PartitionId, control: &Arc<ControlMailbox>) {
        let mut watchers = self.watchers();
        if watchers.partitions.len() == watchers.partitions.capacity() {
            watchers.partitions.retain(|(_, control)| control.strong_count() > 0);
        }
        watchers.partitions.push((partition, Arc::downgrade(control)));
        self.partition_count.store(watchers.partitions.len(), Relaxed);
        if watchers.epoch.is_some() {
            control.connection_changed(self.node, watchers.epoch);
        }
    }

    fn send(&self, dir: usize, message: ToReplica) {
        let is_of_leader =
            matches!(message.message.body, Body::Open { .. } | Body::Diverged { .. } | Body::Append(_));
        let queues = self.queues();
        let partition = message.partition;
        // The send may fail, because the protocol tolerates lost messages.
        let _sent = if is_of_leader {
            let queue = queues.for_follower(partition).and_then(|connection| connection.queues.get(dir));
            queue.is_some_and(|queue| self.try_send(queue, (message, clock::now())))
        } else {
            queues.for_leader(partition).is_some_and(|queue| self.try_send(queue, message))
        };
    }

    /// Records that the connections to the broker with this epoch are open. Returns each connection's queues, one for each data directory.
    pub fn connected(&self, epoch: BrokerEpoch, connections: usize, dirs: usize) -> Vec<ConnectionQueues> {
        let connection = |_| {
            let mut senders = vec![];
            let mut read_timers = vec![];
            let mut queues = vec![];
            for _ in 0..dirs {
                let (sender, messages) = mpsc::channel(QUEUE_LEN_MAX);
                let read_timer = Arc::new(ReadTimer::default());
                senders.push(sender);
                read_timers.push(read_timer.clone());
                queues.push(DirQueue { messages, read_timer });
            }

            let transit = Arc::new(Transit::default());
            let to_followers = ToFollowers { queues: senders, read_timers, transit: transit.clone() };
            (to_followers, ConnectionQueues { queues, transit })
        };
        let (to_followers, connections) = (0..connections).map(connection).unzip();
        self.queues_mut().to_followers = to_followers;
        self.notify(Some(epoch));
        connections
    }

    /// Records that the connections to the broker are closed.
    pub fn disconnected(&self) {
        self.queues_mut().to_followers = vec![];
        self.notify(None);
    }

    fn notify(&self, epoch: Option<BrokerEpoch>) {
        let mut watchers = self.watchers();
        watchers.epoch = epoch;
        watchers.partitions.retain(|(_, control)| {
            let control = control.upgrade();
            if let Some(control) = &control {
                control.connection_changed(self.node, epoch);
            }
            control.is_some()
        });
        self.partition_count.store(watchers.partitions.len(), Relaxed);
    }

    /// Records a connection from the broker, and returns its queue. It replaces the earlier connection with this id, or all
    /// connections if the number of connections has changed.
    pub fn accepted(&self, connection_id: ConnectionId) -> mpsc::Receiver<ToReplica> {
        let (sender, queue) = mpsc::channel(QUEUE_LEN_MAX);
        let mut queues = self.queues_mut();
        if queues.to_leaders.len() != connection_id.count {
            queues.to_leaders = vec![None; connection_id.count];
        }
        queues.to_leaders[connection_id.index] = Some(sender);
        drop(queues);
        self.accepted_changed(connection_id);
        queue
    }

    /// Tells the partitions of a connection from the broker that it has opened or closed.
    pub fn accepted_changed(&self, connection_id: ConnectionId) {
        let watchers = self.watchers();
        let of_connection =
            watchers.partitions.iter().filter(|(partition, _)| connection_id.carries(*partition));
        for control in of_connection.filter_map(|(_, control)| control.upgrade()) {
            control.accepted_changed();
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_core::{metadata::PartitionEpoch, replica::OpenId};
    use norn_env::testing::run;
    use norn_protocol::types::{LeaderEpoch, PartitionIndex, TopicId};

    use super::*;

    const PEER: NodeId = NodeId(2);

    fn message(partition: i32, body: Body) -> ToReplica {
        let message = Message { id: OpenId { leader_epoch: LeaderEpoch(1), attempt: 1 }, body };
        ToReplica {
            partition: PartitionId::new(TopicId::NONE, PartitionIndex(partition)),
            message,
            records: None,
            pace: None,
        }
    }

    #[test]
    fn the_opens_of_all_partitions_fit_into_the_queues_of_their_connections() {
        run(|| async {
            let links = Links::default();
            let control = Arc::new(ControlMailbox::default());
            let partitions = 0..3 * QUEUE_LEN as i32;
            for partition in partitions.clone() {
                let id = PartitionId::new(TopicId::NONE, PartitionIndex(partition));
                Routes::default().watch(&links, PEER, id, &control);
            }

            let connections = links.to(PEER).connected(BrokerEpoch(1), 2, 1);
            for partition in partitions.clone() {
                links.send(PEER, message(partition, Body::Open { partition_epoch: PartitionEpoch(0) }));
            }

            let mut count = 0;
            for (index, mut connection) in connections.into_iter().enumerate() {
                while let Ok((open, _)) = connection.queues[0].messages.try_recv() {
                    assert_eq!(connection_of(open.partition, 2), index);
                    count += 1;
                }
            }
            assert_eq!(count, partitions.len());
        });
    }

    #[test]
    fn the_queues_of_open_connections_grow_with_the_partitions() {
        run(|| async {
            let links = Links::default();
            let control = Arc::new(ControlMailbox::default());
            let link = links.to(PEER);
            let connections = link.connected(BrokerEpoch(1), 1, 1);
            let responses = link.accepted(ConnectionId::ONLY);
            for partition in 0..100 {
                link.watch(PartitionId::new(TopicId::NONE, PartitionIndex(partition)), &control);
            }

            let len = QUEUE_LEN + 100 * QUEUE_LEN_PER_PARTITION;
            for _ in 0..len + 10 {
                links.send(PEER, message(0, Body::Open { partition_epoch: PartitionEpoch(0) }));
                links.send(PEER, message(0, Body::NotYet));
            }
            assert_eq!((connections[0].queues[0].messages.len(), responses.len()), (len, len));
        });
    }

    #[test]
    fn a_read_blocks_the_partitions_of_its_data_directory_until_it_ends() {
        run(|| async {
            let links = Links::default();
            let control = Arc::new(ControlMailbox::default());
            let partition = PartitionId::new(TopicId::NONE, PartitionIndex(0));
            let mut routes = Routes::default();
            routes.watch(&links, PEER, partition, &control);
            let connections = links.to(PEER).connected(BrokerEpoch(1), 1, 2);
            let blocked = |dir, time| routes.blocked_by_read(&links.in_dir(dir), partition, time);

            let read = async {
                assert_eq!(blocked(1, Duration::ZERO), [PEER]);
                assert!(blocked(1, Duration::from_secs(60)).is_empty());
                assert!(blocked(0, Duration::ZERO).is_empty());
            };
            connections[0].queues[1].read_timer.time(read).await;
            assert!(blocked(1, Duration::ZERO).is_empty());
        });
    }

    #[test]
    fn a_connection_replaces_that_with_its_id_or_all_of_another_number() {
        run(|| async {
            let links = Links::default();
            let partition = PartitionId::new(TopicId::NONE, PartitionIndex(1));
            let link = links.to(PEER);
            let only = link.accepted(ConnectionId::ONLY);
            let first = link.accepted(ConnectionId { index: 0, count: 2 });
            assert!(only.is_closed() && !links.is_accepted(PEER, partition));
            let [replaced, mut second] = [(); 2].map(|()| link.accepted(ConnectionId { index: 1, count: 2 }));
            assert!(replaced.is_closed() && !first.is_closed() && links.is_accepted(PEER, partition));
            links.send(PEER, message(1, Body::NotYet));
            assert_eq!(second.try_recv().map(|response| response.partition), Ok(partition));
        });
    }
}
