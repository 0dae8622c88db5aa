//! The errors of TLS, in sentences for operators.

use std::io;
use std::sync::Arc;

use rustls::{AlertDescription, CertificateError, Error, OtherError, PeerIncompatible};

/// The reason why keys or TLS options cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TlsError {
    #[error("there is no valid {0} in the PEM text")]
    Pem(&'static str),
    #[error("there is no private key with a certificate")]
    NoIdentity,
    #[error(
        "the private key does not match the certificate: use the key that the certificate was issued for, and put the certificate \
     first in the chain"
    )]
    KeyMismatch,
    #[error(
        "the private key is not supported: use RSA with 2048 to 4096 bits, ECDSA on P-256 or P-384, or Ed25519"
    )]
    UnsupportedKey,
    #[error("there is no usable certificate to trust")]
    NoRoots,
    #[error(
        "the revocation list cannot be used ({0}): it must be a complete list of version 2, with a CRL number"
    )]
    RevocationList(String),
    #[error("none of the cipher suites belongs to an enabled protocol")]
    NoCipherSuite,
    #[error("{0:?} is neither a host name nor an IP address")]
    HostName(String),
    #[error("{}", explain("the", .0))]
    Certificate(Error),
}

/// Why a handshake has failed, or a connection has ended later. As an [`io::Error`] it has the kind `InvalidData`.
#[derive(Clone, Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error("the peer speaks plaintext, but this port needs TLS: set security.protocol to SSL or SASL_SSL")]
    PlaintextClient,
    #[error(
        "the peer does not answer with TLS: unless it is shutting down, check that its listener is SSL or SASL_SSL"
    )]
    PlaintextServer,
    #[error(
        "the peer closed the connection during the TLS handshake: it timed out, or does not trust the certificate that it received"
    )]
    Abandoned,
    #[error("{}", explain("the peer's", .0))]
    Protocol(Error),
}

impl From<HandshakeError> for io::Error {
    fn from(error: HandshakeError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

impl HandshakeError {
    /// The error of TLS in `error`, if it is one.
    pub fn of(error: &io::Error) -> Option<&HandshakeError> {
        error.get_ref()?.downcast_ref()
    }
}

/// Recognises an error by its name, since `rustls` passes some errors of `webpki` on without their type.
fn is_named(error: &CertificateError, name: &str) -> bool {
    matches!(error, CertificateError::Other(other) if format!("{other:?}").contains(name))
}

/// The error from which `rustls` chooses its alert to the peer.
pub(super) fn convert_webpki_error(error: webpki::Error) -> Error {
    use webpki::Error as E;
    Error::InvalidCertificate(match error {
        E::BadDer | E::BadDerTime | E::TrailingData(_) => CertificateError::BadEncoding,
        E::CertExpired { .. } | E::InvalidCertValidity => CertificateError::Expired,
        E::CertNotValidYet { .. } => CertificateError::NotValidYet,
        E::CertRevoked => CertificateError::Revoked,
        E::UnknownIssuer => CertificateError::UnknownIssuer,
        E::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        E::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}

/// Explains the error in one line. `whose` names the owner of the certificate.
fn explain(whose: &str, error: &Error) -> String {
    let text = match error {
        Error::InvalidCertificate(error) => format!("{whose} certificate {}", explain_certificate(error)),
        Error::NoCertificatesPresented => {
            "the peer presented no certificate, but one is required: give the peer a key store with a certificate from an \
             authority that this end trusts"
                .to_owned()
        }
        Error::AlertReceived(alert) => format!("the peer ended TLS with the alert {alert:?}{}", explain_alert(*alert)),
        Error::PeerIncompatible(
            PeerIncompatible::NoCipherSuitesInCommon | PeerIncompatible::NoSignatureSchemesInCommon,
        ) => "there is no cipher suite in common with the peer that fits the key: compare ssl.cipher.suites".to_owned(),
        Error::PeerIncompatible(reason) => {
            format!("the peer's TLS is incompatible ({reason:?}): compare ssl.enabled.protocols and ssl.cipher.suites")
        }
        other => format!("TLS failed: {other}"),
    };
    // The peer controls the names in its certificate, so control characters are replaced.
    text.replace(char::is_control, "?")
}

fn explain_certificate(error: &CertificateError) -> String {
    use CertificateError as E;
    let cause = match error {
        E::Expired | E::ExpiredContext { .. } => {
            "has expired, or an issuer's certificate has: renew it, or correct the clock"
        }
        E::NotValidYet | E::NotValidYetContext { .. } => "is not valid yet: correct the clock",
        E::Revoked => "is revoked",
        E::UnknownIssuer | E::BadSignature => {
            "is not from a trusted authority: add its authority, which needs basicConstraints=CA:TRUE, to the trust store, and \
             intermediate certificates to the key store"
        }
        E::NotValidForNameContext { expected, presented } => {
            let names = if presented.is_empty() { "none".to_owned() } else { presented.join(", ") };
            return format!(
                "is not valid for the host {}: its subject alternative names (SAN) are {names}, and the CN does not count. Reissue it \
                 with that host as a SAN (DNS:NAME or IP:ADDRESS), or set ssl.endpoint.identification.algorithm to an empty value",
                expected.to_str()
            );
        }
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            "has the wrong extended key usage: a server needs serverAuth, a client clientAuth, and a node of a cluster both"
        }
        _ if is_named(error, "UnsupportedSignatureAlgorithm") => {
            "is signed with an unsupported algorithm, such as SHA-1 or DSA: reissue it with SHA-256, and RSA or ECDSA"
        }
        _ if is_named(error, "UnsupportedCertVersion") => {
            "is not from a trusted authority, or is of X.509 version 2: add its authority to the trust store. An intermediate authority \
             must be of version 3, with basicConstraints=CA:TRUE (openssl x509 -extfile)"
        }
        _ if is_named(error, "EndEntityUsedAsCa") => {
            "is not from a trusted authority: its issuer lacks basicConstraints=CA:TRUE. Reissue the issuer's certificate, or \
             add this certificate itself to the trust store"
        }
        _ if is_named(error, "InvalidCrlSignature") => {
            "may be revoked, since a revocation list with its issuer's name has no valid signature: replace that list in \
             ssl.crl.location"
        }
        _ if is_named(error, "CaUsedAsEndEntity") => {
            "is a CA certificate: reissue it with basicConstraints=CA:FALSE, or add this certificate itself to the trust store"
        }
        other => return format!("is invalid: {other}"),
    };
    cause.to_owned()
}

fn explain_alert(alert: AlertDescription) -> &'static str {
    use AlertDescription as A;
    match alert {
        A::CertificateRequired => ": it requires a certificate, so set ssl.keystore.location",
        A::UnknownCA
        | A::BadCertificate
        | A::CertificateUnknown
        | A::DecryptError
        | A::UnsupportedCertificate => {
            ": it does not accept the certificate of this end. Check its trust store, and the host names in the certificate"
        }
        A::CertificateExpired => ": the certificate of this end has expired by the peer's clock",
        A::CertificateRevoked => ": the certificate of this end is revoked",
        A::ProtocolVersion | A::HandshakeFailure => ": compare ssl.enabled.protocols and ssl.cipher.suites",
        _ => "",
    }
}
