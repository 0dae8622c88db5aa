//! The task of one client connection.
//!
//! It owns the socket, the order of the responses, and the idle deadline. It reads a request, waits until the request is in
//! the queues of its owners, and then reads the next one. So a full queue, or a topic that is being created, delays the
//! following requests. Only the responses are awaited concurrently.
//!
//! The connection ends when
//! - the peer closes it or sends a malformed request,
//! - its login fails, its session expires, or its user is deleted,
//! - it is idle for `connections.max.idle.ms`,
//! - its peer sends a large request too slowly while others wait for the memory, or
//! - the broker shuts down.
//!
//! Pending responses are still sent, within [`DRAIN_TIMEOUT`].

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::OptionFuture;
use norn_env::{
    budget::Permit,
    clock::{self, Instant},
    net::{ReadHalf, Stream},
    rand, select,
    task::{self, Shutdown},
};
use norn_protocol::frame::{FrameError, FrameReader};
use tokio::sync::{mpsc, watch};
use tracing::{debug, info};

use super::{
    admission::{Admission, LargeRequest, REQUEST_TIMEOUT},
    login::{self, Admitted, Incoming},
    replies::{send_replies, QueuedReply, Reply, Response, SendEnd},
};
use crate::{
    api::{self, Client, Context, FrameMemory},
    budgets::charged,
    security::{
        pending::LoginSlot,
        sasl::{Authenticator, Verdict},
    },
};

/// Peers that are too slow while others wait are disconnected at random times within this period, since the memory of the
/// first may be enough.
const SLOW_PEER_JITTER_MS: u64 = 2000;

/// A large Produce names its first partition within this many bytes. Otherwise it is charged like other large requests.
const FIRST_PARTITION_WITHIN: usize = 1024;

/// How long pending responses may take to be sent after the last request was read.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The idle timeout if `connections.max.idle.ms` is -1: longer than any process runs.
const NEVER: Duration = Duration::from_secs(10 * 365 * 86_400);

/// Serves one connection until it ends. On a secured listener it has a `slot` until it has logged in.
pub(super) async fn serve(
    stream: Stream,
    listener: Arc<str>,
    slot: Option<LoginSlot>,
    ctx: &Context,
    mut shutdown: Shutdown,
) {
    let admitted = select! {
        admitted = login::admit(stream, listener, slot, ctx) => admitted,
        _ = task::idle(|| "the shutdown signal".into(), shutdown.signaled()) => None,
    };
    if let Some(admitted) = admitted {
        // The state of all handlers is large, and only allocated for a connection that may use them.
        Box::pin(serve_requests(admitted, ctx, shutdown)).await;
    }
}

async fn serve_requests(admitted: Admitted, ctx: &Context, shutdown: Shutdown) {
    let Admitted { incoming, wr, client, _open } = admitted;
    let (peer, idle_timeout) = (client.peer, ctx.config.network.connections_max_idle.unwrap_or(NEVER));
    let (tx, rx) = mpsc::channel(ctx.config.network.queued_max_requests);
    let (sent, last_sent) = watch::channel(clock::now());
    let deleted = OptionFuture::from(incoming.sasl.as_ref().map(|sasl| sasl.until_deleted()));
    let reading = read_requests(incoming, tx, last_sent, &client, ctx, shutdown);
    let mut sending = std::pin::pin!(send_replies(wr, rx, idle_timeout, ctx.budgets.responses(), sent));
    let read_end = select! {
        end = &mut sending => {
            match &end {
                // The client gets no response, so its operator can find the reason only in this log.
                SendEnd::Closed(_) => info!(%peer, "connection closed: {end}"),
                other => debug!(%peer, "connection closed: {other}"),
            }
            return;
        }
        Some(()) = deleted => ReadEnd::UserDeleted,
        end = reading => end,
    };
    client.begin_closing();
    if read_end.concerns_operator() {
        info!(%peer, "connection closed: {read_end}");
    } else {
        debug!(%peer, "no more requests: {read_end}");
    }
    if clock::timeout_at(clock::now() + DRAIN_TIMEOUT, sending).await.is_err() {
        debug!(%peer, "connection closed with unsent responses: the peer did not read them within {DRAIN_TIMEOUT:?}");
    }
}

/// Why the connection reads no more requests.
#[derive(Debug, thiserror::Error)]
enum ReadEnd {
    #[error("the peer closed it")]
    Closed,
    #[error("the peer closed it after {received} bytes of an incomplete request")]
    ClosedWithinRequest { received: usize },
    #[error("{0}")]
    Malformed(String),
    #[error(
        "it has not renewed its session in time (connections.max.reauth.ms, or the expiry of its token)"
    )]
    SessionExpired,
    #[error("the renewal of its session has failed")]
    RenewalFailed,
    #[error("its user's credential was deleted")]
    UserDeleted,
    #[error("idle for connections.max.idle.ms")]
    Idle,
    #[error(
        "a request of {len} bytes arrived too slowly while other requests waited for its memory \
         (queued.max.request.bytes)"
    )]
    TooSlow { len: usize },
    #[error(
        "no memory for a request of {len} bytes within {REQUEST_TIMEOUT:?}: {budget} is exhausted \
         (queued.max.request.bytes)"
    )]
    NoMemory { len: usize, budget: String },
    #[error("the broker is shutting down")]
    Shutdown,
    #[error("no more responses can be sent")]
    SenderEnded,
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl ReadEnd {
    /// Whether the client or the settings need attention.
    fn concerns_operator(&self) -> bool {
        use ReadEnd::{ClosedWithinRequest, Malformed, NoMemory, SessionExpired, TooSlow, UserDeleted};
        matches!(
            self,
            Malformed(_)
                | SessionExpired
                | UserDeleted
                | TooSlow { .. }
                | NoMemory { .. }
                | ClosedWithinRequest { .. }
        )
    }
}

/// Reads requests and calls their handlers. `last_sent` is when the last response left. When it returns, the closed queue ends the
/// sending side as well.
async fn read_requests(
    Incoming { mut rd, mut frames, mut sasl }: Incoming,
    queue: mpsc::Sender<QueuedReply>,
    last_sent: watch::Receiver<Instant>,
    client: &Arc<Client>,
    ctx: &Context,
    mut shutdown: Shutdown,
) -> ReadEnd {
    let admission = Admission::new();
    let mut large_request: Option<LargeRequest> = None;
    let mut used_at = clock::now();
    // A client that waits out its throttle time is not idle.
    let last_use = || client.throttle.paused_until().into_iter().fold(*last_sent.borrow(), Instant::max);
    loop {
        let frame = match frames.next() {
            Err(error) => return malformed(error, &frames, client, ctx),
            Ok(Some(frame)) => frame,
            Ok(None) => {
                if large_request.is_none() {
                    large_request = match admit_large(&frames, &admission, client, ctx, &mut shutdown).await {
                        Ok(admitted) => admitted,
                        Err(end) => return end,
                    };
                }
                let since = used_at;
                let read = read_some(&mut rd, &mut frames, large_request.as_ref(), since, ctx, &mut shutdown);
                match read.await {
                    Ok(()) => used_at = clock::now(),
                    // The client waits for a response, such as that of a long poll, so the connection is not idle.
                    Err(ReadEnd::Idle) if admission.has_pending_responses(large_request.as_ref()) => {
                        used_at = clock::now();
                    }
                    Err(ReadEnd::Idle) if last_use() > since => used_at = last_use(),
                    Err(end) => return end,
                }
                continue;
            }
        };
        if large_request.is_none() {
            ctx.quotas.pace(&client.throttle, client.principal().name(), &frame, frame.len()).await;
        }
        let timer = ctx.metrics.request_started(frame.get(..2));
        let (permit, frame, memory) = admit(frame, large_request.take(), &admission, ctx).await;
        let (reply, end) = handle(frame, memory, sasl.as_deref_mut(), client, ctx).await;
        if let Some(reply) = reply {
            let response = match &reply {
                Reply::Ready(response) => {
                    Some(admission.admit_response(response.memory(), ctx.budgets.responses()).await)
                }
                _ => None,
            };
            if queue.send(QueuedReply { reply, timer, _in_flight: permit, response }).await.is_err() {
                return ReadEnd::SenderEnded;
            }
        }
        if let Some(end) = end {
            return end;
        }
    }
}

/// Calls the handler of a request, unless the request renews the session or comes after its end. Returns the reply, and the
/// reason if no more requests are read.
async fn handle(
    frame: Bytes,
    memory: FrameMemory,
    sasl: Option<&mut Authenticator>,
    client: &Arc<Client>,
    ctx: &Context,
) -> (Option<Reply>, Option<ReadEnd>) {
    let ready = |answer| Reply::Ready(Response::bytes(answer));
    if let Some(sasl) = sasl {
        match sasl.take(&frame, None).await {
            Verdict::Serve => {}
            Verdict::Answer(answer) => return (Some(ready(answer)), None),
            Verdict::Fail(answer) => return (answer.map(ready), Some(ReadEnd::RenewalFailed)),
            Verdict::Expire => return (None, Some(ReadEnd::SessionExpired)),
        }
    }
    let handled = api::dispatch(frame, memory, client, ctx);
    let reply = task::unless_named(|| "the handler of a request".into(), handled).await;
    let end = match &reply {
        Reply::Close(reason) => Some(ReadEnd::Malformed(reason.clone())),
        _ => None,
    };
    (Some(reply), end)
}

/// Why a frame cannot be read. A client that begins with TLS on a listener without it is named as such.
fn malformed(error: FrameError, frames: &FrameReader, client: &Client, ctx: &Context) -> ReadEnd {
    match ctx.tls.explain_malformed(&client.listener, client.peer, frames.unread()) {
        true => ReadEnd::Malformed(format!("the peer seems to speak TLS: {error}")),
        false => ReadEnd::Malformed(error.to_string()),
    }
}

/// If a large request has begun to arrive, waits until there is memory for it. `None` if there is no such request, or if its
/// first bytes do not determine its memory budget yet.
async fn admit_large(
    frames: &FrameReader,
    admission: &Admission,
    client: &Client,
    ctx: &Context,
    shutdown: &mut Shutdown,
) -> Result<Option<LargeRequest>, ReadEnd> {
    let Some((len, frame_start)) = frames.large() else { return Ok(None) };
    let budget = match api::memory_budget(frame_start, &ctx.replicas.table(), &ctx.budgets) {
        Some(budget) => budget,
        None if frame_start.len() < FIRST_PARTITION_WITHIN => return Ok(None),
        None => ctx.budgets.large(),
    };
    ctx.quotas.pace(&client.throttle, client.principal().name(), frame_start, len).await;
    let admitted = admission.admit_large(frame_start, len, budget);
    let admitted = clock::timeout_at(clock::now() + REQUEST_TIMEOUT, admitted);
    select! {
        _ = shutdown.signaled() => Err(ReadEnd::Shutdown),
        admitted = admitted => match admitted {
            Ok(request) => Ok(Some(request)),
            Err(_) => Err(ReadEnd::NoMemory { len, budget: budget.name().to_owned() }),
        },
    }
}

/// Admits a request that has arrived completely. A large one already has its permits.
async fn admit(
    frame: Bytes,
    large_request: Option<LargeRequest>,
    admission: &Admission,
    ctx: &Context,
) -> (Permit, Bytes, FrameMemory) {
    match large_request {
        Some(LargeRequest { in_flight, memory, budget, .. }) if budget.is(ctx.budgets.large()) => {
            (in_flight, frame, FrameMemory::Call { _permit: memory })
        }
        Some(LargeRequest { in_flight, memory, .. }) => {
            (in_flight, charged(frame, memory), FrameMemory::Buffer)
        }
        None => {
            let permit = admission.admit(&frame, frame.len()).await;
            let memory = ctx.budgets.requests().acquire_beyond(frame.len());
            (permit, frame, FrameMemory::Call { _permit: memory })
        }
    }
}

/// Reads more bytes from the socket. They belong to `large_request`, if there is one. The connection has been idle
/// since `used_at`.
async fn read_some(
    rd: &mut ReadHalf,
    frames: &mut FrameReader,
    large_request: Option<&LargeRequest>,
    used_at: Instant,
    ctx: &Context,
    shutdown: &mut Shutdown,
) -> Result<(), ReadEnd> {
    let idle_deadline = used_at + ctx.config.network.connections_max_idle.unwrap_or(NEVER);
    let large_request = large_request.map(|request| (request, request.deadline(frames.received())));
    let too_slow = async {
        let Some((LargeRequest { len, budget, .. }, deadline)) = large_request else {
            return std::future::pending().await;
        };
        clock::sleep_until(deadline).await;
        loop {
            budget.contended().await;
            clock::sleep(Duration::from_millis(rand::below(SLOW_PEER_JITTER_MS))).await;
            if budget.is_contended() {
                return *len;
            }
        }
    };
    let read = clock::timeout_at(idle_deadline, rd.read_buf(frames.buf()));
    let read = select! {
        _ = shutdown.signaled() => return Err(ReadEnd::Shutdown),
        read = task::idle(|| "the peer's next request".into(), read) => read,
        len = too_slow => return Err(ReadEnd::TooSlow { len }),
    };
    match read {
        Ok(Ok(0)) if frames.is_mid_frame() => {
            Err(ReadEnd::ClosedWithinRequest { received: frames.received() })
        }
        Ok(Ok(0)) => Err(ReadEnd::Closed),
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(ReadEnd::Idle),
    }
}
