//! The relays in front of a node: one for its clients, which reads Kafka's frames, and one for the other nodes.
//!
//! Each relay owns the tasks of its connections. While its node is down it refuses new ones, as the node's own port does.

mod client;
mod exchange;
mod frames;
mod gaps;
mod peer;
mod requests;
mod responses;
mod transactions;

use std::io;

use futures::future::join;
use norn_env::clock::{self, Duration};
use norn_env::net::{Listener, Port, Stream};
use norn_env::select;
use norn_env::task::Tasks;

use self::client::ClientRelay;
pub use self::transactions::Transactions;
use super::cluster::Nodes;
use super::faults::{NodeListeners, SharedSchedule};
use super::report::Reporter;
use crate::output::warn;

/// Further connections to a port wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 4_096;
/// How long a connection waits for its node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failure to accept or to connect.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Runs both relays of a node, until it is dropped.
pub async fn serve(
    listeners: NodeListeners,
    nodes: Nodes,
    shared_schedule: SharedSchedule,
    reporter: Reporter,
    transactions: Transactions,
) {
    let node = listeners.id;
    let relay = ClientRelay {
        node,
        address: nodes.client_address(node),
        shared_schedule: shared_schedule.clone(),
        reporter,
        transactions,
        app_pid: None,
    };
    let serving = listen(listeners.client, node, &shared_schedule, move |stream| relay.clone().serve(stream));
    let clients = async {
        nodes.until_clients_admitted().await;
        serving.await;
    };

    let address = nodes.peer_address(node);
    let peers = listen(listeners.peer, node, &shared_schedule, |stream| {
        peer::serve(stream, address, shared_schedule.clone())
    });
    join(clients, peers).await;
}

async fn listen<F>(
    mut listener: Listener,
    node: i32,
    shared_schedule: &SharedSchedule,
    serve: impl Fn(Stream) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let mut connections = Tasks::new();
    loop {
        let accepted = select! {
            () = shared_schedule.until(move |schedule| schedule.stopped_node == Some(node)) => None,
            stream = accept(&listener, &mut connections) => Some(stream),
        };
        if let Some(stream) = accepted {
            connections.spawn("relayed connection", serve(stream));
            continue;
        }
        match refuse_while_stopped(listener, node, shared_schedule).await {
            Ok(reopened) => listener = reopened,
            Err(error) => {
                warn(&format!(
                    "node {node} is unreachable, since its port could not be opened again: {error}"
                ));
                return;
            }
        }
    }
}

/// Waits for the next connection, and meanwhile forgets the tasks of closed ones.
pub async fn accept(listener: &Listener, connections: &mut Tasks<()>) -> Stream {
    loop {
        let has_capacity = connections.len() < CONNECTIONS_MAX;
        let accepted = select! {
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            accepted = listener.accept(), if has_capacity => accepted,
        };
        match accepted {
            Ok((stream, _)) => return stream,
            Err(_) => clock::sleep(RETRY_PAUSE).await,
        }
    }
}

async fn refuse_while_stopped(
    listener: Listener,
    node: i32,
    shared_schedule: &SharedSchedule,
) -> io::Result<Listener> {
    let address = listener.local_addr();
    drop(listener);
    // The reservation keeps the system from giving the port to another process.
    let reserved = Port::bind(address);
    shared_schedule.until(move |schedule| schedule.stopped_node != Some(node)).await;
    reserved.or_else(|_| Port::bind(address))?.listen()
}
