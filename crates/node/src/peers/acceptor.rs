//! Accepts the connections of other nodes, and owns their tasks.

use std::{fmt::Display, io, net::SocketAddr, sync::Arc};

use bytes::BytesMut;
use norn_env::{
    clock::{self, Duration},
    descriptors::Share,
    log_limit::LogLimit,
    net::{Io, Listener, Port, ReadHalf, Stream, WriteHalf},
    select,
    task::{Shutdown, Tasks},
    tls::starts_handshake,
};
use tracing::{debug, warn};

use super::{
    connection::{Purpose, frames, read_first},
    context::PeerContext,
    raft_receiver, snapshot,
};
use crate::{
    rpc,
    security::{pending::LoginSlot, tls::OpenConnection},
};

/// The maximum number of concurrent connections. Each node opens a few to every other node, plus `num.replica.fetchers` for
/// replication.
const CONNECTIONS_MAX: usize = 4096;
/// How long a new connection waits until this node's service for its purpose has started.
const PURPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failed accept, such as for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The least time between two log messages about connections that are not accepted.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The port for other nodes.
pub(crate) struct PeerAcceptor {
    listener: Listener,
    context: Arc<PeerContext>,
}

impl PeerAcceptor {
    /// Opens the port.
    pub fn listen(port: Port, context: Arc<PeerContext>) -> io::Result<PeerAcceptor> {
        Ok(PeerAcceptor { listener: port.listen()?.with_share(Share::Peers), context })
    }

    /// Runs until shutdown, which ends all connections.
    pub async fn run(self, mut shutdown: Shutdown) {
        let mut connections: Tasks<()> = Tasks::new();
        let pending = &self.context.transport.pending;
        let mut warnings = LogLimit::new(LOG_INTERVAL);
        let mut warn_of = |cause: &dyn Display| {
            if warnings.admit(clock::now()) {
                warn!("could not accept the connection of another node: {cause}");
            }
        };
        loop {
            if connections.len() >= CONNECTIONS_MAX {
                warn_of(&format!(
                    "{CONNECTIONS_MAX} are open; check what else connects to the port for nodes"
                ));
            }
            select! {
                _ = shutdown.signaled() => return,
                Some(_) = connections.join_next(), if !connections.is_empty() => {}
                accepted = self.listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                    Ok((stream, peer)) => {
                        let entered = pending.enter(stream.scarcity(), stream.activity());
                        let slot = entered.await;
                        let context = self.context.clone();
                        connections.spawn(format!("connection of node {peer}"), async move {
                            if let Err(error) = serve(stream, slot, &context).await {
                                debug!(%peer, "a connection of another node has ended: {error}");
                            }
                        });
                    }
                    Err(error) => {
                        norn_env::sometimes!("accept of a node fails");
                        pending.displace_stalled();
                        warn_of(&error);
                        clock::sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
    }
}

/// Admits a new connection, and returns the first bytes, which declare its purpose.
async fn admit(
    reader: &mut ReadHalf,
    writer: &mut WriteHalf,
    peer: SocketAddr,
    context: &PeerContext,
) -> io::Result<(BytesMut, OpenConnection)> {
    let first = read_first(reader).await?;
    let open = context.transport.admit(&first, (reader, writer), peer).await?;
    if starts_handshake(&first) { Ok((read_first(reader).await?, open)) } else { Ok((first, open)) }
}

async fn serve(stream: Stream, slot: LoginSlot, context: &Arc<PeerContext>) -> io::Result<()> {
    let peer = stream.peer_addr();
    let (mut reader, mut writer) = stream.split();
    let admitting = admit(&mut reader, &mut writer, peer, context);
    let admitted = slot.guard(admitting).await.map_err(io::Error::other)?;
    let (first, _open) = admitted?;
    // Without a certificate, anybody can have sent these bytes. So the connection stays pending until its first frame or call.
    let slot = if writer.is_tls() {
        drop(slot);
        None
    } else {
        Some(slot)
    };
    let purpose =
        Purpose::from_first_bytes(&first).ok_or_else(|| io::Error::other("the peer is not a Norn node"))?;
    if purpose == Purpose::Rpc {
        let calls = rpc::serve(Io::new(first.freeze(), reader, writer), peer, slot, context.clone());
        return calls.await;
    }

    let (mut source, sink) = frames(reader, writer);
    if let Some(slot) = slot {
        let arrived = slot.guard(source.await_first(&slot)).await.map_err(io::Error::other)?;
        arrived?;
    }
    match purpose {
        Purpose::Snapshot => snapshot::receive(source, sink, context).await,
        // A startup may wait for other nodes for hours. Leaders keep reconnecting meanwhile, so time out to keep their
        // connections from accumulating.
        Purpose::Replication => {
            let started = context.replication.started("replication");
            clock::timeout_at(clock::now() + PURPOSE_TIMEOUT, started).await?;
            context.replication.call((source, sink, context.clone())).await.unwrap_or(Ok(()))
        }
        Purpose::Raft | Purpose::Rpc => raft_receiver::run(source, sink, context).await,
    }
}
