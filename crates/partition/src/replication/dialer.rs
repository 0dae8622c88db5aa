//! Keeps the connections to each other broker open. They open and close together, so a partition sees them as one
//! connection per broker.

use std::{collections::BTreeMap, io};

use futures::future::try_join_all;
use norn_core::health::Link;
use norn_env::backoff::Backoff;
use norn_env::{
    clock,
    stall::{Awaited, Kind, Work},
    task::{self, Handle, Tasks},
};
use norn_node::peers::{FrameSink, FrameSource, Purpose, open};
use norn_protocol::types::{BrokerEpoch, NodeId};
use tracing::debug;

use super::{CONNECT_TIMEOUT, Connections, connection_id::ConnectionId, sender};

/// A connection to the broker with this epoch.
pub(super) struct Opened {
    epoch: BrokerEpoch,
    source: FrameSource,
    sink: FrameSink,
}

/// Keeps connections to each other registered broker. Runs until the quorum ends.
pub async fn run_senders(context: Connections) {
    let mut images = context.images.clone();
    let mut senders: BTreeMap<NodeId, Handle<()>> = BTreeMap::new();
    loop {
        let image = images.borrow_and_update().clone();
        for (node, _) in senders.extract_if(.., |node, _| image.broker(*node).is_none()) {
            context.links.to(node).disconnected();
        }
        for broker in image.brokers().filter(|broker| broker.node != context.identity.node) {
            let node = broker.node;
            senders.entry(node).or_insert_with(|| {
                task::spawn(format!("replication to node {node}"), keep_connected(node, context.clone()))
            });
        }
        if task::idle(|| "another broker".into(), images.changed()).await.is_err() {
            return;
        }
    }
}

async fn keep_connected(node: NodeId, context: Connections) {
    let mut backoff = Backoff::default();
    let reach = context.reachability.track(node, Link::Replication, 0);
    loop {
        let error = match connect_all(node, context.threads.replication_connections, &context).await {
            Ok(connections) => {
                backoff = Backoff::default();
                reach.opened();
                let served = serve(node, connections, &context).await;
                if served.is_err() {
                    Work::new("send records", Awaited::Peer(node.0))
                        .report(Kind::Reconnected, clock::Duration::ZERO);
                }
                served.err()
            }
            Err(error) => Some(error),
        };
        if let Some(error) = &error {
            reach.failed(error);
        }
        debug!(%node, ?error, "no connection for replication");
        backoff.pause("replicate", Awaited::Peer(node.0)).await;
    }
}

/// Runs a task for each connection, until one of them ends.
async fn serve(node: NodeId, connections: Vec<Opened>, context: &Connections) -> io::Result<()> {
    let link = context.links.to(node);
    let count = connections.len();
    let queues = link.connected(connections[0].epoch, count, context.dirs);
    let mut tasks = Tasks::new();
    for (index, (Opened { source, sink, .. }, queues)) in connections.into_iter().zip(queues).enumerate() {
        let task = sender::run(node, ConnectionId { index, count }, source, sink, queues, context.clone());
        tasks.spawn(format!("replication to node {node}, lane {index}"), task);
    }

    let ended = task::idle(|| format!("the end of a connection to node {node}"), tasks.join_next()).await;
    link.disconnected();
    ended.and_then(|(_, ended)| ended.ok()).unwrap_or(Ok(()))
}

/// Opens the first connection alone, so that a broker which is down is dialled only once.
pub(super) async fn connect_all(
    node: NodeId,
    count: usize,
    context: &Connections,
) -> io::Result<Vec<Opened>> {
    let connect_nth = |index| connect(node, ConnectionId { index, count }, context);
    let mut connections = vec![connect_nth(0).await?];
    connections.extend(try_join_all((1..count).map(connect_nth)).await?);
    if connections.iter().all(|connection| connection.epoch == connections[0].epoch) {
        Ok(connections)
    } else {
        Err(io::Error::other(format!("two different processes answer as node {node}")))
    }
}

async fn connect(node: NodeId, connection_id: ConnectionId, context: &Connections) -> io::Result<Opened> {
    let image = context.images.borrow().clone();
    let endpoint = image.broker(node).and_then(|broker| broker.replication.clone());
    let endpoint = endpoint.ok_or(io::ErrorKind::NotFound)?;
    let deadline = clock::now() + CONNECT_TIMEOUT;
    let (mut source, mut sink) =
        open(&context.transport, &endpoint.host, endpoint.port, Purpose::Replication, deadline).await?;
    sink.push(context.identity.encode(connection_id));
    sink.flush().await?;

    let (follower, _) = context.identity.decode(&source.next_by(deadline).await?)?;
    if follower.node != node {
        return Err(io::Error::other(format!("the address of node {node} leads to node {}", follower.node)));
    }
    // The acknowledgements of another process say nothing about the node's disk.
    context.check_registered(&follower, deadline).await?;
    Ok(Opened { epoch: follower.broker_epoch, source, sink })
}
