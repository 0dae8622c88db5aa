//! Accepts the connections of the HTTP port, and owns their tasks.
//!
//! Health checks need no authentication, so a connection holds its [`LoginSlot`] for its whole lifetime. After its first request,
//! a newer connection may evict it: a client that uses keep-alive is prepared to reconnect.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::HttpBody;
use axum::extract::Request;
use axum::response::Response;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use norn_env::budget::Permit;
use norn_env::clock;
use norn_env::log_limit::LogLimit;
use norn_env::net::{Io, Listener, Stream};
use norn_env::select;
use norn_env::sync::Mutex;
use norn_env::task::{self, Tasks};
use norn_node::security::pending::{LoginSlot, PendingLogins};
use norn_node::security::tls::ReloadingTls;
use tokio::sync::Notify;
use tower_service::Service;

/// The maximum time between two requests on a connection. It is longer than Prometheus's default scrape interval.
const KEEP_ALIVE: Duration = Duration::from_secs(90);

/// The maximum size of a request line and its headers.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// The maximum size with which one response counts against the port's memory budget, so that a few responses of any size can be
/// in flight.
const COUNTED_BYTES_MAX: usize = 4 << 20;

/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The least time between two log messages about failed accepts, or about failed handshakes.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The client of a connection. The value is attached to each request as an extension.
#[derive(Clone, Copy, Debug)]
pub struct Client {
    pub peer: IpAddr,
    /// The address to which the client has connected.
    pub local: IpAddr,
    pub has_certificate: bool,
}

/// The state that all connections share.
struct Port {
    router: Router,
    /// The TLS keys, or `None` if the port speaks plaintext.
    keys: Option<ReloadingTls>,
    handshake_warnings: Mutex<LogLimit>,
}

/// Serves requests until it is dropped.
pub async fn serve(listener: Listener, pending: PendingLogins, keys: Option<ReloadingTls>, router: Router) {
    let port = Arc::new(Port { router, keys, handshake_warnings: Mutex::new(LogLimit::new(LOG_INTERVAL)) });
    let mut connections = Tasks::<()>::new();
    let mut accept_warnings = LogLimit::new(LOG_INTERVAL);
    loop {
        let accepted = select! {
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) => {
                let slot = pending.enter(stream.scarcity(), stream.activity()).await;
                connections.spawn(format!("HTTP connection {peer}"), port.clone().serve(stream, slot));
            }
            Err(error) => {
                pending.displace_stalled();
                if accept_warnings.admit(clock::now()) {
                    tracing::warn!(
                        "could not accept HTTP connections for metrics and health checks: {error}"
                    );
                }
                clock::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

impl Port {
    async fn serve(self: Arc<Self>, stream: Stream, slot: LoginSlot) {
        let Ok(Some((io, client))) = slot.guard(self.open(stream)).await else { return };
        slot.progress();
        let connection = Connection { slot, client, active: Notify::new(), memory: Mutex::default() };
        let service = service_fn(|request| connection.respond(self.router.clone(), request));
        let served =
            http1::Builder::new().max_buf_size(HEAD_BYTES_MAX).serve_connection(TokioIo::new(io), service);
        select! {
            _ = task::idle(|| "an HTTP request".into(), served) => {}
            () = connection.until_evicted() => {}
        }
    }

    /// Performs the TLS handshake, if the port uses TLS.
    async fn open(&self, stream: Stream) -> Option<(Io, Client)> {
        let peer = stream.peer_addr();
        let mut client = Client { peer: peer.ip(), local: stream.local_addr().ip(), has_certificate: false };
        let Some(keys) = &self.keys else { return Some((stream.into_io(), client)) };
        match stream.accept_tls(&keys.server()).await {
            Ok(stream) => {
                client.has_certificate = !stream.peer_certificates().is_empty();
                let (mut reader, writer) = stream.split();
                reader.fail_after(keys.until_refused(reader.peer_certificates()));
                return Some((Io::new(bytes::Bytes::new(), reader, writer), client));
            }
            // A TCP health probe closes its connection without sending any data.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Err(error) => {
                if self.handshake_warnings.lock().admit(clock::now()) {
                    tracing::warn!(
                        "the HTTP port speaks only HTTPS, and the handshake with {peer} has failed: {error}"
                    );
                }
            }
        }
        None
    }
}

struct Connection {
    slot: LoginSlot,
    client: Client,
    /// Notified for each request.
    active: Notify,
    /// The memory permit of the last response, which the peer may be slow to read.
    memory: Mutex<Option<Permit>>,
}

impl Connection {
    async fn respond(
        &self,
        mut router: Router,
        mut request: Request<Incoming>,
    ) -> Result<Response, Infallible> {
        self.active.notify_one();
        self.hold(None);
        request.extensions_mut().insert(self.client);
        let response = self.slot.working(router.call(request)).await?;
        self.slot.last_progress();
        let len = (response.body().size_hint().lower() as usize).min(COUNTED_BYTES_MAX);
        self.hold(Some(self.slot.reserve(len).await));
        Ok(response)
    }

    fn hold(&self, memory: Option<Permit>) {
        *self.memory.lock() = memory;
    }

    /// Completes when the next request is overdue, or when another connection needs the slot. Partial reads and writes do not
    /// extend the timeout.
    async fn until_evicted(&self) {
        if self.slot.guard(self.active.notified()).await.is_ok() {
            let keeping_alive = async {
                loop {
                    let deadline = clock::now() + KEEP_ALIVE;
                    if clock::timeout_at(deadline, self.active.notified()).await.is_err() {
                        break;
                    }
                }
            };
            let _either = self.slot.unless_displaced(keeping_alive).await;
        }
    }
}
