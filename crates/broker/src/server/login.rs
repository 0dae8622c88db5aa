//! A connection before its first request: the TLS handshake, and the login with SASL.
//!
//! Until then the peer is unauthenticated. It gets one response at a time, and its [`LoginSlot`] limits its time and memory. A
//! client without a login or a certificate keeps that slot until its first request has arrived, but has no deadline while it is
//! silent.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use norn_core::acl::Principal;
use norn_env::{
    budget::Permit,
    net::{ReadHalf, Stream, WriteHalf},
    tls::starts_handshake,
};
use norn_node::security::{
    pending::{Evicted, LoginSlot},
    sasl::{Authenticator, Verdict},
    tls::{Accepted, OpenConnection},
};
use norn_protocol::frame::{FrameError, FrameReader};
use tracing::debug;

use super::replies::{Reply, Response, SendEnd, send_one};
use crate::api::{self, Client, Context, FrameMemory};

/// The longest wait for the peer to read a response. The deadline of the login is usually earlier.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// The side of a connection from which requests come.
pub(super) struct Incoming {
    pub rd: ReadHalf,
    /// The frame reader may contain requests that arrived together with the login.
    pub frames: FrameReader,
    /// `None` on a listener without SASL.
    pub sasl: Option<Box<Authenticator>>,
    /// The login slot of an anonymous client.
    pub slot: Option<LoginSlot>,
}

/// A connection whose requests may be served.
pub(super) struct Admitted {
    pub incoming: Incoming,
    pub wr: WriteHalf,
    pub client: Arc<Client>,
    /// Ends with the reason when the client's certificate is no longer valid.
    pub refusal: Option<BoxFuture<'static, String>>,
    pub _open: OpenConnection,
}

/// Why a connection ends before its login. Failures are reported where they are found.
#[derive(Debug, thiserror::Error)]
enum LoginEnd {
    #[error("its TLS handshake or its login has failed")]
    Failed,
    #[error("the peer closed it")]
    Closed,
    #[error(transparent)]
    Evicted(#[from] Evicted),
    #[error(transparent)]
    Send(#[from] SendEnd),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Runs the TLS handshake and the SASL login of a new connection, if its listener requires them.
pub(super) async fn admit(
    stream: Stream,
    listener: Arc<str>,
    slot: LoginSlot,
    ctx: &Context,
) -> Option<Admitted> {
    let peer = stream.peer_addr();
    let logins = ctx.logins.for_listener(&listener);
    let opened = slot.guard(Box::pin(open(stream, listener, &slot, ctx))).await.unwrap_or_else(|evicted| {
        logins.count_eviction(evicted);
        Err(evicted.into())
    });
    let mut admitted =
        opened.inspect_err(|end| debug!(%peer, "connection closed before its login: {end}")).ok()?;
    let is_anonymous = admitted.incoming.sasl.is_none() && admitted.refusal.is_none();
    admitted.incoming.slot = is_anonymous.then_some(slot);
    Some(admitted)
}

async fn open(
    stream: Stream,
    listener: Arc<str>,
    slot: &LoginSlot,
    ctx: &Context,
) -> Result<Admitted, LoginEnd> {
    let peer = stream.peer_addr();
    let logins = ctx.logins.for_listener(&listener);
    let accepted = slot.handshaking(ctx.tls.accept(&listener, stream)).await;
    let Accepted { stream, user, refusal, open } = match accepted {
        Ok(accepted) => accepted,
        // A port probe closes its connection without sending a byte, and does not count as a failed login.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(error.into()),
        Err(_) => {
            logins.count_login(false);
            return Err(LoginEnd::Failed);
        }
    };
    let client = Arc::new(Client::new(peer, listener, ctx.audit.clone()));
    let (mut rd, mut wr) = stream.split();
    let mut frames = FrameReader::new(0);
    let mut sasl = Authenticator::new(logins, peer, &ctx.audit).map(Box::new);
    slot.progress();
    if let Some(sasl) = &mut sasl {
        frames.set_max(sasl.request_bytes_max());
        let exchange =
            Exchange { rd: &mut rd, frames: &mut frames, sasl, slot, peer, listener: &client.listener, ctx };
        client.set_principal(exchange.run(&mut wr).await?);
    } else if wr.is_tls() {
        logins.count_login(true);
        if let Some(principal) = user.as_deref().map(Principal::user) {
            ctx.audit.login(peer, &client.listener, "SSL", &principal);
            client.set_principal(principal);
        }
    }
    frames.set_max(ctx.config.network.socket_request_max_bytes);
    Ok(Admitted { incoming: Incoming { rd, frames, sasl, slot: None }, wr, client, refusal, _open: open })
}

/// The requests and responses of a first login.
struct Exchange<'a> {
    rd: &'a mut ReadHalf,
    frames: &'a mut FrameReader,
    sasl: &'a mut Authenticator,
    slot: &'a LoginSlot,
    peer: SocketAddr,
    listener: &'a Arc<str>,
    ctx: &'a Context,
}

impl Exchange<'_> {
    async fn run(mut self, wr: &mut WriteHalf) -> Result<Principal, LoginEnd> {
        let budget = self.ctx.budgets.responses();
        loop {
            let (frame, memory) = self.next_frame().await?;
            let verdict = self.sasl.take(&frame, Some(self.slot)).await;
            let (timer, reply) = match verdict {
                Verdict::Serve => (
                    Some(self.ctx.metrics.request_started(frame.get(..2))),
                    api_versions(frame, self.peer, self.listener, self.ctx).await,
                ),
                Verdict::Respond(response) => (None, Reply::Ready(Response::bytes(response))),
                Verdict::Fail(Some(response)) => {
                    send_one(wr, Reply::Ready(Response::bytes(response)), SEND_TIMEOUT, budget).await?;
                    return Err(LoginEnd::Failed);
                }
                Verdict::Fail(None) | Verdict::Expire => return Err(LoginEnd::Failed),
            };
            send_one(wr, reply, SEND_TIMEOUT, budget).await?;
            if let Some(timer) = timer {
                timer.done();
            }
            drop(memory);
            self.slot.progress();
            if let Some(principal) = self.sasl.principal() {
                return Ok(principal);
            }
        }
    }

    /// The next frame. A large one comes with the permit for its memory.
    async fn next_frame(&mut self) -> Result<(Bytes, Option<Permit>), LoginEnd> {
        let mut memory = None;
        loop {
            match self.frames.next() {
                Ok(Some(frame)) => return Ok((frame, memory)),
                Ok(None) => {}
                Err(error) => {
                    self.sasl.report_malformed(explain(error, self.frames.unread()));
                    return Err(LoginEnd::Failed);
                }
            }
            if memory.is_none()
                && let Some(len) = self.frames.large_len()
            {
                memory = Some(self.slot.reserve(len).await);
            }
            if self.rd.read_buf(self.frames.buf()).await? == 0 {
                return Err(LoginEnd::Closed);
            }
        }
    }
}

/// Answers ApiVersions with a temporary client, since the connection's own client must never act anonymously.
async fn api_versions(frame: Bytes, peer: SocketAddr, listener: &Arc<str>, ctx: &Context) -> Reply {
    let client = Arc::new(Client::new(peer, listener.clone(), ctx.audit.clone()));
    Box::pin(api::dispatch(frame, FrameMemory::Buffer, &client, ctx)).await.reply
}

/// Why a frame that begins with these bytes is rejected.
fn explain(error: FrameError, bytes: &[u8]) -> String {
    match error {
        _ if starts_handshake(bytes) => {
            "the client speaks TLS, and the listener does not; check its security.protocol".into()
        }
        FrameError::TooLarge { size, max } => {
            format!("a request of {size} bytes exceeds sasl.server.max.receive.size ({max})")
        }
        FrameError::Negative(_) => error.to_string(),
    }
}
