//! The TLS configuration of both ends of a connection: their certificates and trust stores. [`Stream`](crate::net::Stream) makes
//! the connections.
//!
//! `rustls` speaks the protocol, with the ciphers of `ring`. OpenSSL verifies certificates, since `rustls` knows only those of public
//! web sites. Sessions are never resumed, since that would skip the checks of certificates.

mod certificate;
mod error;
mod options;
mod p521;
mod path;
mod revocation;
mod signatures;
mod suites;
mod trust;
mod verifier;

#[cfg(test)]
mod path_tests;
#[cfg(test)]
pub(crate) mod tests;
#[cfg(test)]
mod trust_tests;

use std::fmt;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
pub use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, pem::PemObject};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, ClientConfig, ServerConfig};

use crate::crypto::WallClock;
#[cfg(not(madsim))]
pub(crate) use error::explain_certificate;
pub use error::{HandshakeError, TlsError};
pub use options::{ClientAuth, Identity, TlsOptions, certificates_of_pem};
pub use suites::{PROTOCOLS, cipher_suites};
use trust::Trust;
use verifier::{ClientVerifier, ServerVerifier};

/// The content types of the records with which a peer may begin.
pub(crate) const ALERT: u8 = 21;
pub(crate) const HANDSHAKE: u8 = 22;

/// Returns whether these first bytes of a connection are those of a TLS client: a handshake record of the major version 3.
pub fn starts_handshake(first_bytes: &[u8]) -> bool {
    first_bytes.starts_with(&[HANDSHAKE, 3])
}

impl TlsOptions {
    /// Checks that a peer with the same options accepts this identity, both from a client and from a server. With a `host`, the
    /// certificate must be valid for that name.
    pub fn check_own_identity(&self, host: Option<&str>) -> Result<(), TlsError> {
        let chain = self.identity.as_ref().and_then(|identity| identity.chain.split_first());
        let (own, issuers) = chain.ok_or(TlsError::NoIdentity)?;
        let now = WallClock::now();
        let as_client =
            ClientVerifier::new(self, ClientAuth::Required)?.verify_client_cert(own, issuers, now);
        as_client.map_err(TlsError::Certificate)?;
        let name = server_name(host.unwrap_or("localhost"))?;
        let host_check = if host.is_some() { HostCheck::Verify } else { HostCheck::Skip };
        let verifier = ServerVerifier { trust: Trust::non_empty(self)?, host_check };
        verifier.verify_server_cert(own, issuers, &name, &[], now).map(drop).map_err(TlsError::Certificate)
    }
}

pub(crate) fn server_name(host: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
        .map_err(|_| TlsError::HostName(host.to_owned()))
}

/// The server-side TLS configuration. Cheap to clone.
#[derive(Clone)]
pub struct ServerTls {
    pub(crate) config: Arc<ServerConfig>,
    /// `None` if clients are not asked for certificates.
    verifier: Option<Arc<ClientVerifier>>,
    roots: Arc<[CertificateDer<'static>]>,
}

impl ServerTls {
    pub fn new(options: &TlsOptions, client_auth: ClientAuth) -> Result<ServerTls, TlsError> {
        let identity = options.identity.as_ref().ok_or(TlsError::NoIdentity)?;
        let key = identity.certified()?;
        let (provider, versions) = suites::select(options);
        let builder = ServerConfig::builder_with_details(Arc::new(provider), Arc::new(WallClock));
        let builder = builder.with_protocol_versions(&versions).map_err(|_| TlsError::NoCipherSuite)?;
        let verifier = match client_auth {
            ClientAuth::None => None,
            _ => Some(Arc::new(ClientVerifier::new(options, client_auth)?)),
        };
        let builder = match verifier.clone() {
            None => builder.with_no_client_auth(),
            Some(verifier) => builder.with_client_cert_verifier(verifier),
        };
        let mut config = builder.with_cert_resolver(key);
        config.ignore_client_order = true;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(ServerTls { config: Arc::new(config), verifier, roots: options.roots.as_slice().into() })
    }

    /// Returns whether the trust store contains exactly this certificate.
    pub fn pins(&self, certificate: &CertificateDer<'_>) -> bool {
        self.roots.iter().any(|root| root.as_ref() == certificate.as_ref())
    }

    /// Verifies the chain of a connected peer again, and returns the reason to disconnect it, if any. Connections outlast a
    /// planned change of CA, so a loss of trust counts only if `was_pinned` is set.
    pub fn objection(&self, chain: &[CertificateDer<'static>], was_pinned: bool) -> Option<String> {
        let (own, issuers) = chain.split_first()?;
        let verifier = self.verifier.as_ref()?;
        let Err(error) = verifier.verify_client_cert(own, issuers, WallClock::now()) else { return None };

        let has_lapsed = matches!(
            error,
            rustls::Error::InvalidCertificate(CertificateError::Expired | CertificateError::Revoked)
        );
        let has_lost_pin = was_pinned && !self.pins(own);
        if has_lapsed || has_lost_pin {
            return Some(HandshakeError::Protocol(error).to_string());
        }
        None
    }
}

/// Whether a client compares the server's certificate with the host that it connects to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HostCheck {
    Verify,
    /// A trusted certificate for any name is accepted.
    Skip,
}

/// The client-side TLS configuration. Cheap to clone.
#[derive(Clone)]
pub struct ClientTls(pub(crate) Arc<ClientConfig>);

impl ClientTls {
    /// Configures a client.
    pub fn new(options: &TlsOptions, host_check: HostCheck) -> Result<ClientTls, TlsError> {
        let verifier = ServerVerifier { trust: Trust::non_empty(options)?, host_check };
        Ok(ClientTls(Arc::new(client_config(options, verifier)?)))
    }

    /// Configures an HTTP client that offers these `protocols`. Without trusted certificates it can still make plaintext requests.
    #[cfg(not(madsim))]
    pub(crate) fn for_https(options: &TlsOptions, protocols: &[&str]) -> Result<ClientConfig, TlsError> {
        let verifier = ServerVerifier { trust: Trust::new(options)?, host_check: HostCheck::Verify };
        let mut config = client_config(options, verifier)?;
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
        Ok(config)
    }
}

fn client_config(options: &TlsOptions, verifier: ServerVerifier) -> Result<ClientConfig, TlsError> {
    let (mut provider, versions) = suites::select(options);
    // A server of `rustls` would prefer this slow curve, so only clients have it.
    provider.kx_groups.push(&p521::P521);
    let builder = ClientConfig::builder_with_details(Arc::new(provider), Arc::new(WallClock));
    let builder = builder.with_protocol_versions(&versions).map_err(|_| TlsError::NoCipherSuite)?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match &options.identity {
        Some(identity) => builder.with_client_cert_resolver(identity.certified()?),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Ok(config)
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServerTls")
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientTls")
    }
}
