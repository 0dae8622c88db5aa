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
        "the private key is not supported: use RSA with 1024 bits or more, ECDSA on P-256, P-384 or P-521, Ed25519 or Ed448"
    )]
    UnsupportedKey,
    #[error("there is no usable certificate to trust")]
    NoRoots,
    #[error("the revocation list cannot be used: {0}")]
    RevocationList(&'static str),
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

/// A cause for which `rustls` has no error. Each text continues "the certificate". `owner` is the CN of the certificate at fault, which
/// may be an issuer's.
#[derive(Debug, thiserror::Error)]
pub(super) enum Flaw {
    #[error(
        "relies on a broken signature algorithm, such as SHA-1 or MD5: that of {owner:?} is {algorithm}. Reissue it with SHA-256"
    )]
    WeakSignature { owner: String, algorithm: String },
    #[error(
        "relies on a weak or unsupported key: that of {owner:?} is {key}. Replace it by RSA with 2048 bits or more, or ECDSA on P-256"
    )]
    WeakKey { owner: String, key: String },
    #[error(
        "is not from a trusted authority: its issuer {owner:?} lacks basicConstraints=CA:TRUE or the key usage keyCertSign. Reissue the \
         issuer's certificate, or add this certificate itself to the trust store"
    )]
    NoAuthority { owner: String },
    #[error("has a key usage without digitalSignature: reissue it with that usage")]
    KeyUsage,
    #[error("has an nsCertType that rules out this use: reissue it without that extension")]
    NetscapeType,
    #[error(
        "may be revoked, since a revocation list with its issuer's name has no valid signature: replace that list in ssl.crl.location"
    )]
    RevocationList,
    #[error("does not belong to the key that has signed the handshake")]
    OtherKey,
    #[error("is invalid: {cause}, in the certificate of {owner:?}")]
    Other { owner: String, cause: &'static str },
}

impl From<Flaw> for CertificateError {
    fn from(flaw: Flaw) -> CertificateError {
        CertificateError::Other(OtherError(Arc::new(flaw)))
    }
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

/// Continues the words "the certificate".
pub(crate) fn explain_certificate(error: &CertificateError) -> String {
    use CertificateError as E;
    let cause = match error {
        E::BadEncoding => "is malformed",
        E::Expired => "has expired, or an issuer's certificate has: renew it, or correct the clock",
        E::NotValidYet => "is not valid yet: correct the clock",
        E::Revoked => "is revoked",
        E::UnknownIssuer => {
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
        E::InvalidPurpose => {
            "has the wrong extended key usage: a server needs serverAuth, a client clientAuth, and a node of a cluster both"
        }
        E::Other(flaw) => return flaw.to_string(),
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
