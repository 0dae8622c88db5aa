//! Opens and admits the connections between nodes, whatever they are for.
//!
//! With TLS, both ends present a certificate whose subject must be a node principal. The accepting end then sends its verdict in
//! one byte. With TLS 1.3, the connecting end could not otherwise tell that it was rejected, or why.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use norn_config::{Config, PeerRules, security::keys::Certificate};
use norn_env::clock::{self, Duration, Instant};
use norn_env::net::{self, ReadHalf, Stream, WriteHalf};
use norn_env::tls::{self, HandshakeError};
use tracing::{debug, warn};

use super::activity::{Activity, OpenConnection};
use super::keyset::{KeySet, KeysError};
use super::reloading::ReloadingTls;
use crate::error::BrokerError;
use crate::security::pending::PendingLogins;

pub(super) const ADMITTED: u8 = 0;
pub(super) const REFUSED: u8 = 1;

/// How this node connects with others. Clones share it.
#[derive(Clone)]
pub struct PeerTransport {
    pub(super) activity: Arc<Activity>,
    secured: Option<Arc<Secured>>,
    /// The accepted connections that have not yet declared their purpose.
    pub pending: PendingLogins,
}

struct Secured {
    keys: ReloadingTls,
    rules: PeerRules,
}

impl PeerTransport {
    /// Loads the keys of the listener for other nodes. If a standalone node cannot secure that listener as configured, it does
    /// not open it, and the quorum is removed from `config`.
    pub async fn load(config: &mut Config) -> Result<PeerTransport, BrokerError> {
        let name = config.quorum.as_ref().map(|quorum| quorum.listener.name.clone()).unwrap_or_default();
        let secured = match Secured::load(config).await {
            Err(
                error @ (BrokerError::Settings(_)
                | BrokerError::Keys { source: KeysError::NotForPeers { .. }, .. }),
            ) if config.is_alone() && !norn_config::expects_peers(config.values()) => {
                warn!(
                    "listener {name} is not opened, so this node runs as a single-node cluster that no \
                     other node can join. {error}"
                );
                config.quorum = None;
                None
            }
            secured => secured?,
        };
        Ok(PeerTransport {
            activity: Arc::new(Activity::new(&name)),
            secured: secured.map(Arc::new),
            pending: PendingLogins::of(config),
        })
    }

    pub(super) fn keys(&self) -> Option<&ReloadingTls> {
        self.secured.as_ref().map(|secured| &secured.keys)
    }

    pub fn has_tls(&self) -> bool {
        self.secured.is_some()
    }

    /// Whether anybody who reaches the port is admitted.
    pub(super) fn is_open(&self) -> bool {
        self.secured.as_ref().is_none_or(|secured| secured.rules.is_optional)
    }

    /// Extends the `timeout` for a new plaintext connection and its first response if TLS is used. The handshake doubles the round trips.
    pub fn with_handshake(&self, timeout: Duration) -> Duration {
        timeout * if self.has_tls() { 2 } else { 1 }
    }

    /// Connects to another node. `ConnectionRefused` means that no process listens there, never that TLS has failed.
    pub async fn dial(&self, host: &str, port: u16, deadline: Instant) -> io::Result<(ReadHalf, WriteHalf)> {
        let stream = Stream::connect_to(host, port, deadline).await?;
        let Some(secured) = &self.secured else { return Ok(stream.split()) };
        let error = match clock::timeout_at(deadline, secured.connect(stream, host)).await? {
            Ok((mut reader, writer)) => {
                self.follow_certificate(&mut reader, format!("{host}:{port}"));
                return Ok((reader, writer));
            }
            Err(error) => error,
        };
        let is_optional = secured.rules.is_optional;
        if is_optional && matches!(HandshakeError::of(&error), Some(HandshakeError::PlaintextServer)) {
            debug!("{host}:{port} has no TLS yet");
        } else {
            self.activity.failed(format_args!("{host}:{port}"), &error);
        }
        if is_optional { Ok(Stream::connect_to(host, port, deadline).await?.split()) } else { Err(error) }
    }

    /// Admits a connection that has begun with the bytes `first`, at least two. If those begin a handshake, it is completed, and the
    /// halves have TLS afterwards.
    pub async fn admit(
        &self,
        first: &[u8],
        halves: (&mut ReadHalf, &mut WriteHalf),
        peer: SocketAddr,
    ) -> io::Result<OpenConnection> {
        let (reader, writer) = halves;
        let is_tls = tls::starts_handshake(first);
        let admitted = match &self.secured {
            Some(secured) if is_tls => secured.accept(first, reader, writer).await,
            None if is_tls => Err(io::Error::other(
                "the peer speaks TLS, but this listener for other nodes is PLAINTEXT. That is expected \
                 while a cluster is being migrated to TLS",
            )),
            _ if self.is_open() => Ok(()),
            _ => Err(io::Error::other(
                "the peer speaks plaintext, but this listener for other nodes needs TLS. While migrating \
                 a running cluster to TLS, set peer.tls.optional=true",
            )),
        };
        admitted.inspect_err(|error| self.activity.failed(peer, error))?;
        self.follow_certificate(reader, peer.to_string());
        Ok(self.activity.opened(is_tls))
    }

    /// Makes a connection fail when the other node's certificate expires or is revoked. Failing the reader is enough, because
    /// both ends read from every connection.
    fn follow_certificate(&self, reader: &mut ReadHalf, peer: String) {
        let Some(keys) = self.keys() else { return };
        let refused = keys.until_refused(reader.peer_certificates());
        let activity = self.activity.clone();
        reader.fail_after(async move {
            let reason = refused.await;
            activity.failed(peer, &reason);
            reason
        });
    }
}

impl Secured {
    async fn load(config: &Config) -> Result<Option<Secured>, BrokerError> {
        let Some(quorum) = &config.quorum else { return Ok(None) };
        let tls = norn_config::peer_tls(config.values(), quorum, &config.listeners)
            .map_err(BrokerError::Settings)?;
        let Some((settings, rules)) = tls else { return Ok(None) };
        let listener = quorum.listener.name.clone();
        let keys = ReloadingTls::load_with(&listener, settings, Some(rules.clone()), config.platform()).await;
        Ok(Some(Secured { keys: keys.map_err(|source| BrokerError::Keys { listener, source })?, rules }))
    }

    async fn connect(&self, stream: Stream, host: &str) -> io::Result<(ReadHalf, WriteHalf)> {
        let keys = self.keys.current();
        let client = keys.client.as_ref().expect("the keys were loaded with the rules for peers");
        let (mut reader, writer) = stream.connect_tls(client, host).await?.split();
        // Without this check, a client's certificate for the same host could pose as a node.
        self.check_subject(&reader, &keys)?;
        let mut verdict = BytesMut::with_capacity(1);
        reader.read_buf(&mut verdict).await?;
        match verdict.first() {
            Some(&ADMITTED) => Ok((reader, writer)),
            Some(_) => Err(io::Error::other(format!(
                "the peer does not accept the subject {:?} of this node: add User: and the subject to its \
                 peer.principals",
                keys.certificate.subject
            ))),
            None => Err(HandshakeError::Abandoned.into()),
        }
    }

    async fn accept(&self, first: &[u8], reader: &mut ReadHalf, writer: &mut WriteHalf) -> io::Result<()> {
        let keys = self.keys.current();
        net::accept_tls_after(BytesMut::from(first), reader, writer, &keys.server).await?;
        let checked = self.check_subject(reader, &keys);
        let verdict = if checked.is_ok() { ADMITTED } else { REFUSED };
        let sent = writer.write_all(&mut VecDeque::from([Bytes::from(vec![verdict])])).await;
        checked.and(sent)
    }

    fn check_subject(&self, reader: &ReadHalf, own: &KeySet) -> io::Result<()> {
        let der = reader
            .peer_certificates()
            .first()
            .ok_or_else(|| io::Error::other("the peer has no certificate"))?;
        let subject = Certificate::parse(der).map_err(|error| io::Error::other(error.to_string()))?.subject;
        if self.rules.admits(&subject, &own.certificate.subject, &self.keys.settings().rules) {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the peer's subject {subject:?} is not an allowed node principal: if the peer is a node, {}",
            PeerRules::advice(&subject)
        )))
    }
}
