//! Accepts the connections of the HTTP port, and makes their TLS handshakes.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use norn_broker::security::tls::ReloadingTls;
use norn_env::clock::{self, Instant};
use norn_env::net::{Io, Listener, Stream};
use norn_env::task::{self, Handle};
use tokio::sync::mpsc;
use tokio_io_timeout::TimeoutStream;

/// How long a client may be silent, also between two requests. Longer than the interval at which Prometheus asks by default.
const SILENCE_MAX: Duration = Duration::from_secs(90);

/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The least time between two log messages about failed accepts, or about failed handshakes.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A further handshake ends the oldest one, so that silent clients cannot keep a health check out.
const HANDSHAKES_MAX: usize = 128;

/// The keys of the port, and what it asks of clients.
#[derive(Clone)]
pub struct Https {
    pub keys: ReloadingTls,
    pub needs_certificate: bool,
}

/// What the client of a connection may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    HealthOnly,
    All,
}

impl Connected<IncomingStream<'_, HttpListener>> for Access {
    fn connect_info(stream: IncomingStream<'_, HttpListener>) -> Access {
        *stream.remote_addr()
    }
}

/// A peer, and the outcome of its handshake.
type Handshake = (SocketAddr, io::Result<Stream>);

pub struct HttpListener {
    listener: Listener,
    https: Option<Https>,
    /// Oldest first.
    handshakes: VecDeque<Handle<()>>,
    ended: (mpsc::Sender<Handshake>, mpsc::Receiver<Handshake>),
    accept_logged_at: Option<Instant>,
    handshake_logged_at: Option<Instant>,
}

impl HttpListener {
    pub fn new(listener: Listener, https: Option<Https>) -> HttpListener {
        let (handshakes, ended) = (VecDeque::new(), mpsc::channel(1));
        HttpListener { listener, https, handshakes, ended, accept_logged_at: None, handshake_logged_at: None }
    }

    /// Returns a connection that needs no handshake, or else begins its handshake.
    fn accepted(&mut self, stream: Stream) -> Option<(Stream, Access)> {
        let Some(https) = &self.https else { return Some((stream, Access::All)) };
        self.handshakes.retain(|handshake| !handshake.is_finished());
        if self.handshakes.len() >= HANDSHAKES_MAX {
            self.handshakes.pop_front();
        }
        let (tls, ended, peer) = (https.keys.server(), self.ended.0.clone(), stream.peer_addr());
        self.handshakes.push_back(task::spawn("http handshake", async move {
            if let Ok(outcome) =
                clock::timeout_at(clock::now() + HANDSHAKE_TIMEOUT, stream.accept_tls(&tls)).await
            {
                let _port_is_closed = ended.send((peer, outcome)).await;
            }
        }));
        None
    }

    fn handshake_ended(&mut self, (peer, outcome): Handshake) -> Option<(Stream, Access)> {
        match outcome {
            Ok(stream) => {
                let needs_certificate = self.https.as_ref().is_some_and(|https| https.needs_certificate);
                let is_restricted = needs_certificate && stream.peer_certificates().is_empty();
                return Some((stream, if is_restricted { Access::HealthOnly } else { Access::All }));
            }
            // A probe of the port closes its connection without a byte.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Err(error) => {
                if is_due(&mut self.handshake_logged_at) {
                    tracing::warn!(
                        "the HTTP port speaks only HTTPS, and the handshake with {peer} has failed: {error}"
                    );
                }
            }
        }
        None
    }

    async fn accept_failed(&mut self, error: io::Error) -> Option<(Stream, Access)> {
        if is_due(&mut self.accept_logged_at) {
            tracing::warn!("could not accept HTTP connections for metrics and health checks: {error}");
        }
        clock::sleep(ACCEPT_PAUSE).await;
        None
    }
}

/// Whether a message may be logged now, which is then noted.
fn is_due(logged_at: &mut Option<Instant>) -> bool {
    let is_due = logged_at.is_none_or(|at| clock::now() >= at + LOG_INTERVAL);
    if is_due {
        *logged_at = Some(clock::now());
    }
    is_due
}

impl axum::serve::Listener for HttpListener {
    type Io = Pin<Box<TimeoutStream<Io>>>;
    type Addr = Access;

    async fn accept(&mut self) -> (Self::Io, Access) {
        loop {
            let ready = norn_env::select! {
                Some(handshake) = self.ended.1.recv() => self.handshake_ended(handshake),
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, _)) => self.accepted(stream),
                    Err(error) => self.accept_failed(error).await,
                },
            };
            if let Some((stream, access)) = ready {
                return (limited(stream), access);
            }
        }
    }

    fn local_addr(&self) -> io::Result<Access> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Ends a connection on which nothing happens for a while: it has a file descriptor that the broker may need.
fn limited(stream: Stream) -> Pin<Box<TimeoutStream<Io>>> {
    let mut stream = TimeoutStream::new(stream.into_io());
    stream.set_read_timeout(Some(SILENCE_MAX));
    stream.set_write_timeout(Some(SILENCE_MAX));
    Box::pin(stream)
}
