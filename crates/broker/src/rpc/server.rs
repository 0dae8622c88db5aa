//! Answers the calls of one connection.

use std::{convert::Infallible, future::Future, io, net::SocketAddr, sync::Arc};

use futures::future::BoxFuture;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use norn_env::{
    clock::{self, Duration, Instant},
    net::Io,
    select, task,
};
use norn_protocol::types::{Offset, TopicId};
use tokio::sync::Notify;
use tonic::{body::Body, server::UnaryService, Request, Response, Status};
use tonic_prost::ProstCodec;
use uuid::Uuid;

use super::{
    drain::{drain_leaders, DRAIN_LEADERS},
    high_watermarks::{high_watermarks, HIGH_WATERMARKS},
    members::{change_members, CHANGE_MEMBERS},
    runtime::{Clock, ConnectionTasks},
    share_state::{share_state, SHARE_STATE},
    transactions::{TxnAnswer, TxnCall, TRANSACTIONS},
    usage::{usage, UsageRequest, USAGE},
    watched::{watch, PING_TIMEOUT},
    AwaitLeadersRequest, AwaitLeadersResponse, ForwardRequest, ForwardResponse, LogEndRequest,
    LogEndResponse, ReadRecordsRequest, ReadRecordsResponse, AWAIT_LEADERS, FORWARD, FROM, LOG_END,
    MESSAGE_BYTES_MAX, MISDIRECTED, READ_RECORDS, TO_CLUSTER, TO_NODE,
};
use crate::{
    controller::{Decided, RequestSender},
    peers::PeerContext,
    security::pending::LoginSlot,
};

/// The longest that a call may take, whatever its caller says.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Calls of one connection at once.
const CALLS_MAX: u32 = 1024;
/// Bytes that a caller may send before they are read: of one call, and of all calls of a connection. The second is larger, so
/// that a call that is not read stops no other. The first is small, since its updates are all that a caller hears while it sends
/// a long request over a slow link.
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
        .initial_stream_window_size(CALL_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);
    let called = Notify::new();
    let service = service_fn(|request: http::Request<Incoming>| {
        called.notify_one();
        let answer = answer(request.map(Body::new), context.clone());
        async move { Ok::<_, Infallible>(answer.await) }
    });
    let evicted = async {
        if let Some(slot) = slot {
            slot.guard(called.notified()).await.map_err(io::Error::other)?;
        }
        std::future::pending().await
    };
    select! {
        served = http.serve_connection(watch(io, SILENCE_MAX), service) => served.map_err(io::Error::other),
        evicted = evicted => evicted,
    }
}

async fn answer(request: http::Request<Body>, context: Arc<PeerContext>) -> http::Response<Body> {
    let (node, cluster) = context.node_and_cluster();
    if !is_addressed_to(request.headers(), node, cluster.as_deref()) {
        return Status::new(MISDIRECTED, format!("the address leads to node {node} of cluster {cluster:?}"))
            .into_http();
    }
    let timeout = timeout_of(request.headers()).unwrap_or(CALL_TIMEOUT).min(CALL_TIMEOUT);
    let deadline = clock::now() + timeout;
    let is_of_broker = [READ_RECORDS, TRANSACTIONS, SHARE_STATE].contains(&request.uri().path());
    let caller = caller_of(request.headers());
    let is_admitted = match caller {
        Some((node, incarnation)) => context.admits_caller(node, incarnation, deadline).await,
        None => !is_of_broker || context.admits_unnamed_broker(),
    };
    if !is_admitted {
        return Status::permission_denied("the caller is not known as a node of this cluster").into_http();
    }
    match request.uri().path() {
        FORWARD => unary(request, move |asked| forward(asked, context.clone(), deadline)).await,
        AWAIT_LEADERS => unary(request, move |asked| await_leaders(asked, context.clone(), deadline)).await,
        READ_RECORDS => unary(request, move |asked| read_records(asked, context.clone(), deadline)).await,
        DRAIN_LEADERS => unary(request, move |asked| drain_leaders(asked, context.clone(), deadline)).await,
        CHANGE_MEMBERS => unary(request, move |asked| change_members(asked, context.clone(), deadline)).await,
        TRANSACTIONS => unary(request, move |asked| transactions(asked, context.clone(), deadline)).await,
        SHARE_STATE => {
            unary(request, move |asked| share_state(asked, context.share_states.get(), deadline)).await
        }
        USAGE => unary(request, move |UsageRequest {}| usage(context.clone())).await,
        HIGH_WATERMARKS => unary(request, move |asked| high_watermarks(asked, context.clone())).await,
        LOG_END => unary(request, move |LogEndRequest {}| log_end(context.clone(), deadline)).await,
        path => Status::unimplemented(format!("no method {path}")).into_http(),
    }
}

async fn forward(
    asked: ForwardRequest,
    context: Arc<PeerContext>,
    deadline: Instant,
) -> Result<ForwardResponse, Status> {
    match controller(&context, deadline).await?.answer_forwarded(&asked.request, deadline).await {
        Ok(Some(Decided { response, applied })) => {
            Ok(ForwardResponse { response: Some(response.encode()), applied })
        }
        Ok(None) => Ok(ForwardResponse { response: None, applied: 0 }),
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}

/// The way to the controller's task, once that runs.
async fn controller(context: &PeerContext, deadline: Instant) -> Result<RequestSender, Status> {
    let sender = clock::timeout_at(deadline, context.controller()).await.ok().flatten();
    sender.ok_or_else(|| Status::unavailable("the broker stops"))
}

async fn log_end(context: Arc<PeerContext>, deadline: Instant) -> Result<LogEndResponse, Status> {
    let last = controller(&context, deadline).await?.metadata_log_end();
    Ok(LogEndResponse { directory: context.directory().as_bytes().to_vec(), last })
}

async fn await_leaders(
    asked: AwaitLeadersRequest,
    context: Arc<PeerContext>,
    deadline: Instant,
) -> Result<AwaitLeadersResponse, Status> {
    let topics = asked.topics.iter().filter_map(|id| Some(TopicId(Uuid::from_slice(id).ok()?))).collect();
    let led = async {
        if let Some(partitions) = context.replication().await {
            partitions.wait_until_led(topics, asked.applied).await;
        }
    };
    let led = task::wait(|| "new partitions to lead".into(), clock::timeout_at(deadline, led)).await;
    led.map(|()| AwaitLeadersResponse {}).map_err(|_| Status::deadline_exceeded("they do not lead yet"))
}

async fn read_records(
    asked: ReadRecordsRequest,
    context: Arc<PeerContext>,
    deadline: Instant,
) -> Result<ReadRecordsResponse, Status> {
    let topic = Uuid::from_slice(&asked.topic).map_err(|_| Status::invalid_argument("no topic id"))?;
    let read = async {
        let partitions = context.replication().await?;
        partitions
            .read_records(TopicId(topic), asked.partition, Offset(asked.offset), Offset(asked.cleaned))
            .await
    };
    match task::wait(|| "records for another replica".into(), clock::timeout_at(deadline, read)).await {
        Ok(Some(response)) => Ok(response),
        Ok(None) => Err(Status::unavailable("the replica is not there yet")),
        Err(_) => Err(Status::deadline_exceeded("the records could not be read in time")),
    }
}

async fn transactions(
    asked: TxnCall,
    context: Arc<PeerContext>,
    deadline: Instant,
) -> Result<TxnAnswer, Status> {
    let question = asked.question.ok_or_else(|| Status::unimplemented("an unknown question"))?;
    let answer = context.transactions.answer(question, deadline).await;
    answer.ok_or_else(|| Status::unavailable("the broker starts or stops"))
}

/// Answers a call with one request and one response.
async fn unary<Asked, Answered, F, Fut>(request: http::Request<Body>, method: F) -> http::Response<Body>
where
    Asked: prost::Message + Default + 'static,
    Answered: prost::Message + 'static,
    F: FnMut(Asked) -> Fut,
    Fut: Future<Output = Result<Answered, Status>> + Send + 'static,
{
    let codec = ProstCodec::<Answered, Asked>::default();
    let mut grpc = tonic::server::Grpc::new(codec).max_decoding_message_size(MESSAGE_BYTES_MAX);
    grpc.unary(Method(method), request).await
}

struct Method<F>(F);

impl<Asked, Answered, F, Fut> UnaryService<Asked> for Method<F>
where
    F: FnMut(Asked) -> Fut,
    Fut: Future<Output = Result<Answered, Status>> + Send + 'static,
{
    type Response = Answered;
    type Future = BoxFuture<'static, Result<Response<Answered>, Status>>;

    fn call(&mut self, request: Request<Asked>) -> Self::Future {
        let answer = (self.0)(request.into_inner());
        Box::pin(async move { answer.await.map(Response::new) })
    }
}

/// Whether a call names no other node and no other cluster than these.
fn is_addressed_to(headers: &http::HeaderMap, node: u64, cluster: Option<&str>) -> bool {
    let agrees = |header, own: &str| headers.get(header).is_none_or(|named| named == own);
    agrees(TO_NODE, &node.to_string()) && cluster.is_none_or(|own| agrees(TO_CLUSTER, own))
}

/// The node id and the incarnation of the process that calls.
fn caller_of(headers: &http::HeaderMap) -> Option<(u64, Uuid)> {
    let (node, incarnation) = headers.get(FROM)?.to_str().ok()?.split_once('/')?;
    Some((node.parse().ok()?, incarnation.parse().ok()?))
}

/// How long the caller waits (gRPC over HTTP/2: `grpc-timeout`).
fn timeout_of(headers: &http::HeaderMap) -> Option<Duration> {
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
