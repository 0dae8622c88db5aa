//! The task of one client connection.
//!
//! It owns the socket, the order of the responses, and the idle deadline. It reads a request, waits until the request is queued
//! for the tasks that execute it, and then reads the next one. So a full queue, or a topic that is being created, delays the
//! following requests. Responses are awaited concurrently, as far as the [`Order`] of requests allows.
//!
//! The connection ends when
//! - the peer closes it or sends a malformed request,
//! - its login fails, its session expires, its user is deleted, or its certificate expires or is revoked,
//! - it loses its [`LoginSlot`] before its first request,
//! - its peer has abandoned a Produce that a quota delayed,
//! - it is idle for `connections.max.idle.ms`,
//! - its peer sends a large request too slowly while others wait for the memory,
//! - it keeps the memory of requests or responses from others for too long ([`Holdings`](norn_node::budgets::Holdings)), or
//! - the broker shuts down.
//!
//! Pending responses are still sent, within [`DRAIN_TIMEOUT`], unless they have outlived the [`Credential`].

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, future::OptionFuture};
use norn_env::{
    budget::{Budget, Permit},
    clock::{self, Instant},
    net::Stream,
    select,
    task::{self, Shutdown},
};
use norn_node::security::{
    pending::{Evicted, LoginSlot},
    sasl::{Authenticator, Disconnect, Verdict},
};
use tokio::sync::{mpsc, watch};
use tracing::{debug, info};

use super::{
    admission::{Admission, LargeRequest, REQUEST_TIMEOUT},
    credential::{Awaits, Credential},
    login::{self, Admitted, Incoming},
    order::Order,
    probe,
    replies::{QueuedReply, Reply, Response, SendEnd, may_poll_early, send_replies},
    requests::Requests,
};
use crate::api::{self, Client, Context, Dispatched, FrameMemory};

/// How long pending responses may take to be sent after the last request was read.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The idle timeout if `connections.max.idle.ms` is -1: longer than any process runs.
pub(super) const NEVER: Duration = Duration::from_secs(10 * 365 * 86_400);

/// Serves one connection until it ends. It has a `slot` until it has logged in, or sent its first request.
pub(super) async fn serve(
    stream: Stream,
    listener: Arc<str>,
    slot: LoginSlot,
    ctx: &Context,
    mut shutdown: Shutdown,
) {
    let peer = stream.peer_addr();
    if !ctx.quotas.admit_connection(peer.ip()).await {
        debug!(%peer, "connection closed: its address exceeds its connection_creation_rate");
        return;
    }
    let admitted = select! {
        admitted = login::admit(stream, listener, slot, ctx) => admitted,
        _ = task::idle(|| "the shutdown signal".into(), shutdown.signaled()) => None,
    };
    if let Some(admitted) = admitted {
        // Box the future: the state of all handlers is large, so it is allocated only for an admitted connection.
        Box::pin(serve_requests(admitted, ctx, shutdown)).await;
    }
}

async fn serve_requests(admitted: Admitted, ctx: &Context, shutdown: Shutdown) {
    let Admitted { incoming, wr, client, refusal, _open } = admitted;
    let peer = client.peer;
    let idle_timeout = ctx.config.network.connections_max_idle.unwrap_or(NEVER);
    let (tx, rx) = mpsc::channel(ctx.config.network.queued_max_requests);
    let (sent, last_sent) = watch::channel(clock::now());
    let deleted = OptionFuture::from(incoming.sasl.as_ref().map(|sasl| sasl.until_deleted()));
    let credential = Credential::new(incoming.slot.is_none());
    let logins = ctx.logins.for_listener(&client.listener);
    let revoked = async {
        let end = select! {
            Some(()) = deleted => ReadEnd::UserDeleted,
            Some(reason) = OptionFuture::from(refusal) => {
                logins.count_disconnect(Disconnect::CertificateInvalid);
                ReadEnd::CertificateInvalid(reason)
            }
            else => std::future::pending().await,
        };
        credential.revoke();
        end
    };
    let mut revoked = pin!(revoked.fuse());
    let reading = read_requests(incoming, tx, last_sent, &credential, &client, ctx, shutdown);
    let mut sending = pin!(send_replies(wr, rx, idle_timeout, &ctx.budgets, &client.memory.holdings, sent));
    let read_end = select! {
        end = &mut revoked => end,
        () = credential.until_outlived() => {
            logins.count_expiry();
            info!(%peer, "connection closed: {}", ReadEnd::SessionExpired);
            return;
        }
        end = &mut sending => {
            match &end {
                // The client gets no response, so its operator can find the reason only in this log.
                SendEnd::Closed(_) | SendEnd::HoldsMemory | SendEnd::HoldsCache | SendEnd::Overdue => {
                    info!(%peer, "connection closed: {end}");
                }
                other => debug!(%peer, "connection closed: {other}"),
            }
            return;
        }
        end = reading => end,
    };
    client.begin_closing();
    if let ReadEnd::Evicted(evicted) = read_end {
        logins.count_eviction(evicted);
    }
    if read_end.concerns_operator() {
        info!(%peer, "connection closed: {read_end}");
    } else {
        debug!(%peer, "no more requests: {read_end}");
    }

    let drained = async {
        select! {
            _ = revoked => {}
            () = credential.until_outlived() => {}
            _ = sending => {}
        }
    };
    if clock::timeout_at(clock::now() + DRAIN_TIMEOUT, drained).await.is_err() {
        debug!(%peer, "connection closed with unsent responses: the peer did not read them within {DRAIN_TIMEOUT:?}");
    }
}

/// Why the connection reads no more requests.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadEnd {
    #[error("the peer closed it")]
    Closed,
    #[error("the peer closed it after {received} bytes of an incomplete request")]
    ClosedWithinRequest { received: usize },
    #[error("{0}")]
    Malformed(String),
    #[error(
        "it did not re-authenticate before its session expired (connections.max.reauth.ms, or the expiry \
         of its token)"
    )]
    SessionExpired,
    #[error("its re-authentication failed")]
    RenewalFailed,
    #[error("its user's credential was deleted")]
    UserDeleted,
    #[error("{0}")]
    CertificateInvalid(String),
    #[error(transparent)]
    Evicted(#[from] Evicted),
    #[error("the peer closed it while a Produce waited for its quota, so those records are not appended")]
    Abandoned,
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
    #[error(
        "a request of {len} bytes exceeds a quarter of this node's memory ({max} bytes): send smaller requests, \
         or add memory"
    )]
    TooLarge { len: usize, max: u64 },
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
        use ReadEnd::{
            Abandoned, CertificateInvalid, ClosedWithinRequest, Malformed, NoMemory, SessionExpired,
            TooLarge, TooSlow, UserDeleted,
        };
        matches!(
            self,
            Malformed(_)
                | SessionExpired
                | UserDeleted
                | CertificateInvalid(_)
                | Abandoned
                | TooLarge { .. }
                | TooSlow { .. }
                | NoMemory { .. }
                | ClosedWithinRequest { .. }
        )
    }
}

/// Reads requests and calls their handlers. `last_sent` is the time at which the last response was sent. When this function
/// returns, the closed queue ends the sending side as well.
async fn read_requests(
    Incoming { rd, frames, mut sasl, slot }: Incoming,
    queue: mpsc::Sender<QueuedReply>,
    last_sent: watch::Receiver<Instant>,
    credential: &Credential,
    client: &Arc<Client>,
    ctx: &Context,
    shutdown: Shutdown,
) -> ReadEnd {
    let admission = Admission::new();
    let mut requests = Requests {
        rd,
        frames,
        slot,
        used_at: clock::now(),
        last_sent,
        is_overdue: false,
        order: Order::new(),
        shutdown,
        admission: &admission,
        client,
        ctx,
    };
    loop {
        let (frame, large_request) = match requests.next().await {
            Ok(request) => request,
            Err(end) => return end,
        };
        if requests.is_overdue {
            let _a_closed_queue_is_seen_below =
                queue.send(probe::first_byte(admission.admit(&frame, 0).await)).await;
            clock::idle_for(probe::ROUND_TRIP).await;
            if let Err(end) = requests.check_abandoned(&frame) {
                return end;
            }
        }

        let mut unfinished = Some(requests.order.start(&frame));
        let awaits = Awaits::from_frame(&frame);
        let may_poll_early = may_poll_early(&frame);
        let timer = ctx.metrics.request_started(frame.get(..2));
        let (permit, frame, memory) = admit(frame, large_request, &admission, ctx).await;
        let (dispatched, end) = handle(frame, memory, sasl.as_deref_mut(), client, ctx).await;
        if let Some(Dispatched { reply, mut charge }) = dispatched {
            let reply = if requests.is_overdue { probe::rest_of(reply) } else { reply };
            let mut reply = credential.bind(reply, awaits, sasl.as_deref());
            let mut permits = None;
            if let Reply::Ready(mut response) = reply {
                let holdings = &client.memory.holdings;
                if !response.try_admit(holdings) {
                    response = Box::pin(response.admit(ctx.budgets.long_responses(), holdings)).await;
                }
                charge = None;
                unfinished = None;
                permits = Some(admission.admit_response(response.memory(), ctx.budgets.responses()).await);
                reply = Reply::Ready(response);
            }
            let queued = QueuedReply {
                reply,
                may_poll_early,
                timer,
                _in_flight: permit,
                charge,
                unfinished,
                response: permits,
            };
            if queue.send(queued).await.is_err() {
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
) -> (Option<Dispatched>, Option<ReadEnd>) {
    let ready = |response| Dispatched::from(Reply::Ready(Response::bytes(response)));
    if let Some(sasl) = sasl {
        match sasl.take(&frame, None).await {
            Verdict::Serve => client.set_session_end(sasl.session_ends()),
            Verdict::Respond(response) => return (Some(ready(response)), None),
            Verdict::Fail(response) => return (response.map(ready), Some(ReadEnd::RenewalFailed)),
            Verdict::Expire => return (None, Some(ReadEnd::SessionExpired)),
        }
    }

    let handled = api::dispatch(frame, memory, client, ctx);
    let dispatched = task::unless_named(|| "the handler of a request".into(), handled).await;
    let end = match &dispatched.reply {
        Reply::Close(reason) => Some(ReadEnd::Malformed(reason.clone())),
        _ => None,
    };
    (Some(dispatched), end)
}

/// Admits a request that has arrived completely. A large one already has its permits.
async fn admit(
    frame: Bytes,
    large_request: Option<LargeRequest>,
    admission: &Admission,
    ctx: &Context,
) -> (Permit, Bytes, FrameMemory) {
    let is_for_calls = |budget: &Budget| budget.is(ctx.budgets.large()) || budget.is(ctx.budgets.requests());
    match large_request {
        Some(LargeRequest { in_flight, memory, budget, .. }) if is_for_calls(&budget) => {
            (in_flight, frame, FrameMemory::Call { _permit: memory })
        }
        Some(LargeRequest { in_flight, memory, .. }) => {
            (in_flight, memory.attach(frame), FrameMemory::Buffer)
        }
        None => {
            let permit = admission.admit(&frame, frame.len()).await;
            let memory = ctx.budgets.requests().acquire_beyond(frame.len());
            (permit, frame, FrameMemory::Call { _permit: memory })
        }
    }
}
