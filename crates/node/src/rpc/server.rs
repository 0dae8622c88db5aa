//! Answers the calls of one connection.

use std::{
    convert::Infallible,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use futures::future::BoxFuture;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use norn_env::{
    clock::{self, Duration, Instant},
    net::Io,
    select,
};
use tokio::sync::Notify;
use tonic::{Request, Response, Status, body::Body, server::UnaryService};
use tonic_prost::ProstCodec;
use uuid::Uuid;

use super::{
    FROM, MESSAGE_BYTES_MAX, MISDIRECTED, Method, Services, TO_CLUSTER, TO_NODE,
    late::{LateCalls, LateQueue},
    runtime::{Clock, ConnectionTasks},
    watched::{PING_TIMEOUT, watch},
};
use crate::{
    peers::PeerContext,
    security::pending::{Evicted, LoginSlot},
};

/// The maximum duration of a call, regardless of the timeout that its caller specifies.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of concurrent calls per connection.
const CALLS_MAX: u32 = 1024;
/// How many calls may be cancelled before the server has accepted them. One more ends the connection with all its calls. The calls
/// that time out while this node is paused all arrive with their cancellations, and do not count towards `CALLS_MAX`.
const CANCELLED_CALLS_MAX: usize = 16 * CALLS_MAX as usize;
/// The HTTP/2 flow control windows, in bytes: per call, and per connection. The connection window is larger, so that one unread
/// call does not block the others. The call window is small, because its updates are the only sign of life that a caller receives
/// while it sends a large request over a slow link.
const CALL_WINDOW: u32 = 64 << 10;
const CONNECTION_WINDOW: u32 = 16 << 20;
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// A connection ends if no byte has arrived for this long.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Serves until the connection ends. It keeps its `slot` until its first call.
pub(crate) async fn serve(
    io: Io,
    peer: SocketAddr,
    slot: Option<LoginSlot>,
    context: Arc<PeerContext>,
) -> io::Result<()> {
    let mut http = http2::Builder::new(ConnectionTasks::new(format!("calls from {peer}")));
    http.timer(Clock)
        .auto_date_header(false)
        .max_concurrent_streams(CALLS_MAX)
        .max_pending_accept_reset_streams(CANCELLED_CALLS_MAX)
        .initial_stream_window_size(CALL_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);

    let called = Notify::new();
    let has_served = AtomicBool::new(false);
    let late_queue = LateQueue::default();
    let service = service_fn(|mut request: http::Request<Incoming>| {
        called.notify_one();
        if cfg!(debug_assertions) {
            has_served.store(true, Relaxed);
        }
        if norn_env::buggify!("a call arrives again after later ones", 0.2) {
            request.extensions_mut().insert(late_queue.calls());
        }
        let response = dispatch(request.map(Body::new), context.clone());
        async move { Ok::<_, Infallible>(response.await) }
    });
    let evicted = async {
        if let Some(slot) = slot {
            let admitted = slot.guard(called.notified()).await;
            debug_assert!(
                !(matches!(admitted, Err(Evicted::TimedOut(_))) && has_served.load(Relaxed)),
                "only a connection that has served no calls may time out"
            );
            admitted.map_err(io::Error::other)?;
        }
        std::future::pending().await
    };
    select! {
        served = http.serve_connection(watch(io, SILENCE_MAX), service) => served.map_err(io::Error::other),
        evicted = evicted => evicted,
        () = late_queue.deliver() => Ok(()),
    }
}

async fn dispatch(request: http::Request<Body>, context: Arc<PeerContext>) -> http::Response<Body> {
    let (node, cluster) = context.node_and_cluster();
    if !is_addressed_to(request.headers(), node, cluster.as_deref()) {
        return Status::new(MISDIRECTED, format!("the address leads to node {node} of cluster {cluster:?}"))
            .into_http();
    }

    let timeout = timeout_of(request.headers()).unwrap_or(CALL_TIMEOUT).min(CALL_TIMEOUT);
    let deadline = clock::now() + timeout;
    let route = context.services.route(request.uri().path());
    let is_admitted = match caller_of(request.headers()) {
        Some((node, incarnation)) => context.admits_caller(node, incarnation, deadline).await,
        None => context.admits_anonymous_caller(),
    };
    if !is_admitted {
        return Status::permission_denied("the caller is not known as a node of this cluster").into_http();
    }
    match route {
        Some(route) => (route.respond)(context.services.clone(), request, deadline).await,
        None => Status::unimplemented(format!("no method {}", request.uri().path())).into_http(),
    }
}

pub(super) type Responding = BoxFuture<'static, http::Response<Body>>;

/// Answers a call with one request and one response.
pub(super) fn respond<M: Method>(
    services: Arc<Services>,
    request: http::Request<Body>,
    deadline: Instant,
) -> Responding {
    let codec = ProstCodec::<M::Response, M>::default();
    let mut grpc = tonic::server::Grpc::new(codec).max_decoding_message_size(MESSAGE_BYTES_MAX);
    Box::pin(async move { grpc.unary(Unary { services, deadline }, request).await })
}

struct Unary {
    services: Arc<Services>,
    deadline: Instant,
}

impl<M: Method> UnaryService<M> for Unary {
    type Response = M::Response;
    type Future = BoxFuture<'static, Result<Response<M::Response>, Status>>;

    fn call(&mut self, request: Request<M>) -> Self::Future {
        let services = self.services.clone();
        let deadline = self.deadline;
        if let Some(late_calls) = request.extensions().get::<LateCalls>() {
            late_calls.add(services.clone(), request.get_ref().clone(), deadline);
        }
        Box::pin(async move { services.respond(request.into_inner(), deadline).await.map(Response::new) })
    }
}

/// Returns whether a call's target headers, where present, match this node and cluster.
pub(super) fn is_addressed_to(headers: &http::HeaderMap, node: u64, cluster: Option<&str>) -> bool {
    let agrees = |header, own: &str| headers.get(header).is_none_or(|named| named == own);
    agrees(TO_NODE, &node.to_string()) && cluster.is_none_or(|own| agrees(TO_CLUSTER, own))
}

/// The node id and the incarnation of the process that calls.
pub(super) fn caller_of(headers: &http::HeaderMap) -> Option<(u64, Uuid)> {
    let header = headers.get(FROM)?;
    let text = header.to_str().ok()?;
    let (node, incarnation) = text.split_once('/')?;
    Some((node.parse().ok()?, incarnation.parse().ok()?))
}

/// How long the caller waits (gRPC over HTTP/2: `grpc-timeout`).
pub(super) fn timeout_of(headers: &http::HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number = number.parse::<u32>().ok()?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_for_another_node_or_cluster_is_recognised() {
        let mut headers = http::HeaderMap::new();
        headers.insert(TO_NODE, 2.into());
        assert!(is_addressed_to(&headers, 2, Some("west")));
        headers.insert(TO_CLUSTER, "east".parse().unwrap());
        let receivers = [(2, Some("east")), (2, None), (3, Some("east")), (2, Some("west"))];
        assert_eq!(
            receivers.map(|(node, cluster)| is_addressed_to(&headers, node, cluster)),
            [true, true, false, false]
        );
    }
}
