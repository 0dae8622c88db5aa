//! The keys of all listeners of a node, and the handshakes of its clients.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use futures::{FutureExt, future::BoxFuture};
use norn_config::{Config, Listener, TlsSettings, security::keys::Certificate};
use norn_env::net::Stream;
use norn_env::task::Tasks;
use norn_env::tls;
use tracing::warn;

use super::activity::{Activity, OpenConnection};
use super::peers::PeerTransport;
use super::reloading::ReloadingTls;
use crate::error::BrokerError;

/// The TLS keys of all listeners of a node.
pub struct NodeTls {
    listeners: Vec<ClientListener>,
    pub peers: PeerTransport,
    has_peer_port: bool,
    /// The keys of the HTTP port, which the binary loads before the broker starts.
    pub http: OnceLock<ReloadingTls>,
}

struct ClientListener {
    activity: Activity,
    keys: Option<ReloadingTls>,
    /// Whether the listener has SASL. If so, the login names the user, and the certificate does not.
    has_sasl: bool,
}

/// A client's connection after its handshake, if its listener has one.
pub struct Accepted {
    pub stream: Stream,
    /// The name that the mapping rules give to the subject of the client's certificate. `None` without a certificate, or with SASL.
    pub user: Option<String>,
    /// Completes with the reason when the client's certificate is no longer valid. This also applies with SASL.
    pub refusal: Option<BoxFuture<'static, String>>,
    pub open: OpenConnection,
}

impl NodeTls {
    /// Loads all keys. The tasks reload them until they are dropped. See [`PeerTransport::load`] for the change of `config`.
    pub async fn load(config: &mut Config) -> Result<(Arc<NodeTls>, Tasks<()>), BrokerError> {
        let mut listeners = vec![];
        for Listener { name, .. } in &config.listeners {
            let mut keys = None;
            if let Some(settings) =
                TlsSettings::for_listener(config.values(), name).map_err(BrokerError::Settings)?
            {
                let loaded = ReloadingTls::load(name, settings, config.platform()).await;
                keys = Some(loaded.map_err(|source| BrokerError::Keys { listener: name.clone(), source })?);
            }
            listeners.push(ClientListener {
                activity: Activity::new(name),
                keys,
                has_sasl: config.protocol_of(name).has_sasl(),
            });
        }

        let peers = PeerTransport::load(config).await?;
        let has_peer_port = config.quorum.is_some();
        if has_peer_port
            && peers.is_open()
            && norn_config::asks_for_security(config.values(), &config.listeners)
        {
            let name = &peers.activity.listener;
            warn!(
                "anyone who can reach listener {name} can read and change everything, since it accepts \
                 nodes without TLS. Protect it with {name}:SSL in listener.security.protocol.map, and \
                 without peer.tls.optional"
            );
        }

        let tls = NodeTls { listeners, peers, has_peer_port, http: OnceLock::new() };
        let mut tasks = Tasks::new();
        for (activity, keys) in tls.all() {
            if let Some(keys) = keys {
                tasks.spawn(format!("keys of listener {}", activity.listener), keys.clone().keep_current());
            }
        }
        Ok((Arc::new(tls), tasks))
    }

    /// All open listeners, including the listener for other nodes.
    pub(super) fn all(&self) -> impl Iterator<Item = (&Activity, Option<&ReloadingTls>)> {
        let of_peers = self.has_peer_port.then(|| (&*self.peers.activity, self.peers.keys()));
        self.listeners.iter().map(|listener| (&listener.activity, listener.keys.as_ref())).chain(of_peers)
    }

    /// The keys of all ports with TLS.
    pub(super) fn all_keys(&self) -> impl Iterator<Item = &ReloadingTls> {
        self.all().filter_map(|(_, keys)| keys).chain(self.http.get())
    }

    fn listener(&self, name: &str) -> &ClientListener {
        let found = self.listeners.iter().find(|listener| listener.activity.listener == name);
        found.expect("connections come from the listeners of the configuration")
    }

    /// Makes the handshake of a new connection, if its listener has TLS. The caller sets the deadline. Failures are logged and counted.
    pub async fn accept(&self, listener: &str, stream: Stream) -> io::Result<Accepted> {
        let ClientListener { activity, keys, has_sasl } = self.listener(listener);
        let Some(keys) = keys else {
            return Ok(Accepted { stream, user: None, refusal: None, open: activity.opened(false) });
        };
        let peer = stream.peer_addr();
        let server = keys.server();
        let accepted = stream.accept_tls(&server).await.and_then(|stream| {
            let user = if *has_sasl { None } else { user_of(&stream, keys.settings())? };
            let chain = stream.peer_certificates();
            let refusal = if chain.is_empty() { None } else { Some(keys.until_refused(chain).boxed()) };
            Ok(Accepted { stream, user, refusal, open: activity.opened(true) })
        });

        // A probe of the port closes its connection without a byte.
        if let Err(error) = &accepted
            && error.kind() != io::ErrorKind::UnexpectedEof
        {
            activity.failed(peer, error);
        }
        accepted
    }

    /// Logs the cause, if the first bytes of a connection are malformed because they begin a TLS handshake. Returns whether they do.
    pub fn explain_malformed(&self, listener: &str, peer: SocketAddr, first_bytes: &[u8]) -> bool {
        let ClientListener { activity, keys, .. } = self.listener(listener);
        let is_tls = keys.is_none() && tls::starts_handshake(first_bytes);
        if is_tls {
            let cause = "the peer speaks TLS, but this listener has none: set security.protocol to PLAINTEXT or SASL_PLAINTEXT, or use \
                         another port";
            activity.failed(peer, cause);
        }
        is_tls
    }

    /// Returns the TLS problems that health checks report.
    pub fn health_issues(&self) -> Vec<String> {
        self.all_keys().flat_map(ReloadingTls::health_issues).collect()
    }
}

fn user_of(stream: &Stream, settings: &TlsSettings) -> io::Result<Option<String>> {
    let Some(der) = stream.peer_certificates().first() else { return Ok(None) };
    let subject = Certificate::parse(der).map_err(|error| io::Error::other(error.to_string()))?.subject;
    let unmapped = || {
        io::Error::other(format!(
            "no rule of ssl.principal.mapping.rules applies to the peer's subject {subject:?}"
        ))
    };
    settings.rules.name(&subject).map(Some).ok_or_else(unmapped)
}
