//! Connections from the brokers of leaders.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use norn_core::replica::{Body, Message};
use norn_env::{budget::Budget, clock, select, task};
use norn_node::{
    budgets::MemoryPlan,
    peers::{FrameSink, FrameSource, PeerContext},
    rpc::Service,
};
use norn_protocol::types::NodeId;
use tokio::sync::mpsc;
use tracing::debug;

use super::{
    CONNECT_TIMEOUT, Connections, IDLE_INTERVAL, SILENCE_MAX,
    connection_id::ConnectionId,
    delivery::pass_all,
    links::ToReplica,
    messages::{Received, encode},
    transit::transport_ack,
};
use crate::partition::{PartitionTable, ReceivedAppend};

/// Serves connections for the followers among this broker's partitions. Clones are cheap.
#[derive(Clone)]
pub struct Receiver {
    connections: Connections,
    /// The memory budget for unwritten records. Beyond it, records are dropped and their leader sends them again. Each data
    /// directory has its own, so that one that hangs does not delay the others.
    unwritten: Arc<[Budget]>,
}

impl Receiver {
    pub fn new(connections: Connections, plan: &MemoryPlan) -> Receiver {
        let share = plan.unwritten();
        let share = norn_env::limit!("unwritten records of leaders", share as usize, 4 << 20..8 << 20) as u64;
        let unwritten = |_| Budget::of_pending_work("records of leaders that are not written", share);
        Receiver { unwritten: (0..connections.dirs).map(unwritten).collect(), connections }
    }

    /// Registers this receiver for the replication connections that the node accepts, until the result is dropped.
    pub fn register(self, peers: &PeerContext) -> Service {
        peers.replication.serve(move |(source, sink, peers)| {
            let receiver = self.clone();
            Box::pin(async move { receiver.serve(source, sink, &peers).await })
        })
    }

    /// Serves one connection until it ends, or the registration of its process does.
    async fn serve(
        &self,
        mut source: FrameSource,
        mut sink: FrameSink,
        peers: &PeerContext,
    ) -> io::Result<()> {
        let Connections { identity, links, images, partitions, .. } = &self.connections;
        let (leader, connection_id) = identity.decode(&source.next_by(clock::now() + SILENCE_MAX).await?)?;
        if let Err(error) = self.connections.check_registered(&leader, clock::now() + CONNECT_TIMEOUT).await {
            // If the process has completed the peer handshake with this one, it is merely ahead of the image, or about to exit.
            if !peers.knows(leader.node.0 as u64, leader.incarnation) {
                peers.unknown_peers.refused(
                    leader.node,
                    "it tried to replicate records, but is not registered in this cluster",
                );
            }
            return Err(error);
        }
        sink.push(identity.encode(ConnectionId::ONLY));
        sink.flush().await?;

        let node = leader.node;
        norn_env::sometimes!("connected for replication");
        debug!(%node, "replicating from another broker");
        source.accept_any_length();
        if connection_id.index > 0 {
            norn_env::sometimes!("replication in several lanes");
        }

        let link = links.to(node);
        let queue = link.accepted(connection_id);
        let messages = AtomicU32::new(0);
        let arrived = |_: Option<&Received>| {
            let _ = messages.fetch_add(1, Relaxed);
        };
        let pass = |received, table: &PartitionTable| self.pass(node, received, table);
        let mut images = images.clone();
        let replaced = async { images.wait_for(|image| !leader.is_registered(image)).await.is_ok() };
        let ended = select! {
            true = replaced => Err(io::Error::other(format!("the registration of node {node} has ended"))),
            ended = respond_to_all(node, queue, sink, &messages) => ended,
            ended = pass_all(source, partitions.clone(), arrived, pass) => ended,
        };
        link.accepted_changed(connection_id);
        ended
    }

    /// Delivers a message to its partition. Returns the message if it is an Open and its partition is not open yet.
    fn pass(&self, from: NodeId, received: Received, table: &PartitionTable) -> Option<Received> {
        let Some(partition) = table.find(received.partition) else {
            return self.pass_without_task(from, received, table);
        };
        if received.is_offline_reported {
            norn_env::sometimes!("rare: reopened log answers the Open that found it offline");
        }
        let Received { message, batches, .. } = received;
        if !matches!(message.body, Body::Append(_)) {
            partition.receive_from(from, message);
            return None;
        }

        let bytes: usize = batches.iter().map(|batch| batch.bytes.len()).sum();
        self.connections.metrics.replicated_in(bytes);
        // The last records may exceed the budget. Otherwise, on a busy broker, a batch as large as the budget would never fit.
        let unwritten = &self.unwritten[partition.dir()];
        let permit = if bytes > 0 { unwritten.try_count(bytes) } else { None };
        if bytes == 0 || permit.is_some() {
            partition.append(ReceivedAppend { from, message, batches, permit });
        }
        None
    }

    /// Answers an Open for an offline or stalled partition, which has no task that could. Otherwise the leader would keep this
    /// replica in the ISR for `replica.lag.time.max.ms`. Returns the Open, so that replication begins as soon as the log opens.
    fn pass_without_task(
        &self,
        from: NodeId,
        mut received: Received,
        table: &PartitionTable,
    ) -> Option<Received> {
        if !matches!(received.message.body, Body::Open { .. }) {
            return None;
        }
        let partition = received.partition;
        if table.is_stalled(partition) && !received.is_stall_reported {
            norn_env::sometimes!("rare: follower whose log does not open answers that it is stalled");
            let message = Message { id: received.message.id, body: Body::Stalled };
            self.connections.links.send(from, ToReplica { partition, message, records: None, pace: None });
            received.is_stall_reported = true;
        }
        if table.is_offline(partition) && !received.is_offline_reported {
            norn_env::sometimes!("rare: follower without a log answers that it is offline");
            let message = Message { id: received.message.id, body: Body::Offline };
            self.connections.links.send(from, ToReplica { partition, message, records: None, pace: None });
            received.is_offline_reported = true;
        }
        Some(received)
    }
}

/// Sends the followers' answers, and transport-level acks for the `messages` that have arrived.
async fn respond_to_all(
    node: NodeId,
    mut queue: mpsc::Receiver<ToReplica>,
    mut sink: FrameSink,
    messages: &AtomicU32,
) -> io::Result<()> {
    let mut transport_ack_at = clock::now();
    loop {
        let idle = clock::wait_until(transport_ack_at, queue.recv());
        match task::idle(|| format!("answers for node {node}"), idle).await {
            Ok(Some(first)) => {
                task::gather().await;
                let mut next = Some(first);
                while let Some(ToReplica { partition, message, .. }) = next {
                    sink.push(encode(partition, &message));
                    next = queue.try_recv().ok();
                }
            }
            // Another connection of this broker has replaced this one.
            Ok(None) => return Ok(()),
            Err(_) => {}
        }
        if transport_ack_at <= clock::now() {
            transport_ack_at = clock::now() + IDLE_INTERVAL;
            sink.push(transport_ack(messages.load(Relaxed)));
        }
        sink.flush().await?;
    }
}
