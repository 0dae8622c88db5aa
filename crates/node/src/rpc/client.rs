//! Calls to other nodes, over one connection to each.

use std::{
    collections::BTreeMap,
    error::Error,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use http::uri::PathAndQuery;
use hyper::{body::Incoming, client::conn::http2};
use norn_core::metadata::Endpoint;
use norn_env::{
    clock::{self, Duration, Instant},
    net::Io,
    stall::{Awaited, Work},
    sync::{Mutex, MutexGuard},
    task::{self, Handle},
};
use norn_protocol::types::NodeId;
use tonic::{Request, Status, body::Body, metadata::AsciiMetadataValue};
use tonic_prost::ProstCodec;
use tracing::debug;
use uuid::Uuid;

use super::{
    Address, CallResult, FROM, MESSAGE_BYTES_MAX, MISDIRECTED, Method, TO_CLUSTER, TO_NODE,
    runtime::{Clock, ConnectionTasks},
    watched::{self, PING_TIMEOUT},
};
use crate::{peers::PeerContext, security::tls::PeerTransport};

/// How long a connection may take to open.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A quiet connection sends a ping after this time. A connection that stays silent for too long is closed, which ends its
/// calls.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The HTTP/2 flow control window for a response, in bytes. It is small because window updates are the only sign of life that the
/// other node receives while it sends a large response over a slow link.
const RESPONSE_WINDOW: u32 = 256 << 10;
/// The timeout for transferring records over a connection that keeps making progress.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3600);

/// The shared future of a connection attempt. All calls to a node wait for the same attempt.
type Opening = Arc<Shared<BoxFuture<'static, Result<Channel, Status>>>>;

/// The connections to other nodes. Clones share them.
#[derive(Clone)]
pub(super) struct Clients {
    // Locked only to copy or replace a channel, never across an await.
    channels: Arc<Mutex<BTreeMap<NodeId, Opening>>>,
    caller: AsciiMetadataValue,
    peers: Arc<PeerContext>,
}

impl Clients {
    /// The connections of this process.
    pub fn new(node: NodeId, incarnation: Uuid, peers: Arc<PeerContext>) -> Self {
        let caller = format!("{}/{incarnation}", node.0).parse().expect("a number and a UUID are ASCII");
        Clients { channels: Arc::default(), caller, peers }
    }

    fn channels(&self) -> MutexGuard<'_, BTreeMap<NodeId, Opening>> {
        self.channels.lock()
    }

    pub fn endpoint<M: Method>(&self, node: NodeId) -> Option<Endpoint> {
        match M::ADDRESS {
            Address::Registered => self.peers.registered_endpoint(node.0 as u64),
            Address::OfPeers => self.peers.endpoint_of(node.0 as u64),
        }
    }

    /// Calls a method on another node. After a node loses power, an idle connection to it stays open and breaks only at the next
    /// call. That failure says nothing about the node's current process, so the call is retried once on a new connection if its
    /// method is idempotent.
    pub async fn call<M: Method>(
        &self,
        to: (NodeId, &Endpoint),
        request: M,
        deadline: Instant,
    ) -> CallResult<M> {
        let (node, _) = to;
        let earlier = if M::IS_REPEATABLE { self.channels().get(&node).cloned() } else { None };
        let earlier = earlier.filter(|opening| is_open(opening) == Some(true));
        match self.attempt(to, request.clone(), deadline).await {
            // An error that the other node has sent has no `source`, so this matches only transport errors.
            Err(status) if earlier.is_some() && status.source().is_some() => {
                norn_env::sometimes!("rare: call repeated on a new connection");
                debug!(%node, "retrying a call on a new connection: {status}");
                if let Some(broken) = &earlier {
                    self.forget(node, broken);
                }
                self.attempt(to, request, deadline).await
            }
            response => response,
        }
    }

    /// The connection to the node. Begins to open one unless that is done or under way.
    fn opening(&self, node: NodeId, endpoint: &Endpoint) -> Opening {
        let mut channels = self.channels();
        if let Some(opening) = channels.get(&node).filter(|opening| is_open(opening) != Some(false)) {
            return opening.clone();
        }
        // The connection opens in a task, since the first call may end while others still wait for it.
        let connect =
            Channel::connect(self.peers.transport.clone(), endpoint.clone(), clock::now() + CONNECT_TIMEOUT);
        let connect = task::spawn(format!("connect for calls to node {node}"), connect);
        let connect = connect
            .map(|ended| ended.unwrap_or_else(|_| Err(Status::unavailable("the broker is shutting down"))));
        let opening = Arc::new(connect.boxed().shared());
        channels.insert(node, opening.clone());
        opening
    }

    /// Discards a connection so that the next call opens a new one, unless another call has already replaced it.
    fn forget(&self, node: NodeId, useless: &Opening) {
        self.channels().retain(|other, opening| *other != node || !Arc::ptr_eq(opening, useless));
    }

    async fn attempt<M: Method>(
        &self,
        to: (NodeId, &Endpoint),
        request: M,
        deadline: Instant,
    ) -> CallResult<M> {
        let (node, endpoint) = to;
        let began = clock::now();
        if let Some(delay) = norn_env::fail_point!("call is late") {
            clock::idle_until(deadline.min(began + delay)).await;
        }

        let opening = self.opening(node, endpoint);
        let connecting = clock::timeout_at(deadline, Shared::clone(&opening));
        let opened =
            task::wait(|| format!("a connection to node {node}"), connecting).on_nodes(|| vec![node.0]).await;
        let opened = opened.map_err(|elapsed| Status::unavailable(elapsed.to_string()))?;
        let channel = opened?;
        // Settings allow batches of any size, so records have no size limit and get extra time. The other node enforces the
        // deadline itself.
        let (bytes_max, answered_by) = if M::HAS_RECORDS {
            (usize::MAX, deadline + TRANSFER_TIMEOUT)
        } else {
            (MESSAGE_BYTES_MAX, deadline)
        };
        let origin = http::Uri::from_static("http://norn");
        let grpc = tonic::client::Grpc::with_origin(channel, origin);
        let mut grpc = grpc.max_decoding_message_size(bytes_max);
        let mut request = Request::new(request);
        request.set_timeout(deadline.saturating_duration_since(clock::now()));
        request.metadata_mut().insert(TO_NODE, node.0.into());
        request.metadata_mut().insert(FROM, self.caller.clone());
        if let Some(cluster) = self.peers.image.borrow().cluster_id().and_then(|id| id.parse().ok()) {
            request.metadata_mut().insert(TO_CLUSTER, cluster);
        }
        norn_env::stall::inspect(|| {
            super::invariants::check_headers(request.metadata().as_ref(), node, &self.peers)
        });

        let call = async {
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let codec = ProstCodec::<M, M::Response>::default();
            grpc.unary(request, PathAndQuery::from_static(M::PATH), codec).await
        };
        let call = Work::new(M::PATH, Awaited::Peer(node.0)).timeout_at(answered_by, call);
        let answered = task::wait(|| format!("node {node} to answer a call"), call);
        let answered = answered.on_nodes(|| vec![node.0]).await;
        match answered {
            Ok(Err(status)) if status.code() == MISDIRECTED => {
                norn_env::sometimes!("call reaches another node");
                // The next call resolves the name again.
                self.forget(node, &opening);
                Err(status)
            }
            Ok(response) => response.map(tonic::Response::into_inner),
            Err(_) => Err(Status::deadline_exceeded("timed out waiting for the response")),
        }
    }
}

/// Whether the connection has opened and still works; `None` while it is being opened.
fn is_open(opening: &Opening) -> Option<bool> {
    Some(Shared::clone(opening).now_or_never()?.is_ok_and(|channel| !channel.send.is_closed()))
}

/// An HTTP/2 connection. It closes with its last clone.
#[derive(Clone)]
struct Channel {
    send: http2::SendRequest<Body>,
    _connection: Arc<Handle<()>>,
}

impl Channel {
    async fn connect(
        transport: PeerTransport,
        endpoint: Endpoint,
        deadline: Instant,
    ) -> Result<Channel, Status> {
        let unavailable = |error: &dyn std::fmt::Display| Status::unavailable(error.to_string());
        let dialed = transport.dial(&endpoint.host, endpoint.port, deadline).await;
        let (reader, writer) = dialed.map_err(|error| unavailable(&error))?;
        let name = format!("calls to {}:{}", endpoint.host, endpoint.port);
        let mut http = http2::Builder::new(ConnectionTasks::for_caller(name.clone()));
        http.timer(Clock).keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_TIMEOUT);
        http.keep_alive_while_idle(true).initial_stream_window_size(RESPONSE_WINDOW);

        let handshake = http.handshake(watched::watch(Io::new(Bytes::new(), reader, writer), SILENCE_MAX));
        let (send, connection) = match clock::timeout_at(deadline, handshake).await {
            Ok(Ok(opened)) => opened,
            Ok(Err(error)) => return Err(unavailable(&error)),
            Err(elapsed) => return Err(unavailable(&elapsed)),
        };
        let connection = task::spawn(name, async move {
            // Ignore the connection's error, because its calls receive it.
            let _ = task::idle(|| "a call".into(), connection).await;
        });
        Ok(Channel { send, _connection: Arc::new(connection) })
    }
}

impl tower_service::Service<http::Request<Body>> for Channel {
    type Response = http::Response<Incoming>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, hyper::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<hyper::Result<()>> {
        self.send.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(self.send.send_request(request))
    }
}
