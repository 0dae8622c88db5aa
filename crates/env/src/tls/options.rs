//! The keys, trust store and protocol options of one end of a connection.

use std::fmt;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, pem::PemObject};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::error::TlsError;
use super::{certificate, signatures};

/// A private key with its certificates.
pub struct Identity {
    /// This end's own certificate, followed by its issuers' certificates.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
}

impl Identity {
    /// Reads PEM without a password.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Identity, TlsError> {
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| TlsError::Pem("private key"))?;
        Ok(Identity { chain: certificates_of_pem(chain)?, key })
    }

    /// Checks that the key can sign, and belongs to the first certificate.
    pub fn check(&self) -> Result<(), TlsError> {
        self.certified().map(drop)
    }

    pub(super) fn certified(&self) -> Result<Arc<SingleCertAndKey>, TlsError> {
        let own = self.chain.first().ok_or(TlsError::NoIdentity)?;
        let public = certificate::parse(own).and_then(|own| certificate::strong_key(&own));
        let public = public.map_err(|error| TlsError::Certificate(error.into()))?;
        let key = signatures::load(&self.key, &public)?;
        Ok(Arc::new(SingleCertAndKey::from(CertifiedKey::new(self.chain.clone(), key))))
    }
}

impl Clone for Identity {
    fn clone(&self) -> Identity {
        Identity { chain: self.chain.clone(), key: self.key.clone_key() }
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("certificates", &self.chain.len()).finish_non_exhaustive()
    }
}

/// The certificates in a PEM text, at least one.
pub fn certificates_of_pem(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    all.ok().filter(|all| !all.is_empty()).ok_or(TlsError::Pem("certificate"))
}

/// The keys and TLS options of one end of a connection.
#[derive(Clone, Debug, Default)]
pub struct TlsOptions {
    /// This end's key and certificates. Required for a server.
    pub identity: Option<Identity>,
    /// The trust store. As in Java, a certificate that is not a CA's is trusted only if a peer presents it as its own.
    pub roots: Vec<CertificateDer<'static>>,
    /// The revocation lists. All lists of a CA apply, and a CA without a list has revoked nothing.
    pub crls: Vec<CertificateRevocationListDer<'static>>,
    /// The versions from [`PROTOCOLS`](super::PROTOCOLS) to use; empty for all.
    pub protocols: Vec<String>,
    /// The suites from [`cipher_suites`](super::cipher_suites) to use, the preferred one first; empty for all.
    pub cipher_suites: Vec<String>,
}

/// Whether a server asks its clients for certificates. A presented certificate must always be valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    None,
    Requested,
    Required,
}
