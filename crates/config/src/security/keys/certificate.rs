//! Extracts the certificate fields that principals, messages and metrics need. This module does not verify certificates.

use std::net::IpAddr;
use std::time::Duration;

use x509_cert::SubjectPublicKeyInfo;
use x509_cert::der::{DateTime, Decode};
use x509_cert::ext::pkix::{SubjectAltName, name::GeneralName};
use x509_cert::time::Time;

use super::subject::java_name;

/// An X.509 certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The subject, as Java's `X500Principal.getName()` prints it.
    pub subject: String,
    pub issuer: String,
    /// The X.509 version, from 1 to 3.
    pub version: u8,
    pub not_before_ms: i64,
    pub not_after_ms: i64,
    /// The DNS names and IP addresses among the subject's alternative names.
    pub alt_names: Vec<String>,
    pub(super) key_info: SubjectPublicKeyInfo,
}

/// The error for bytes that are not a valid certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the certificate is malformed: {0}")]
pub struct CertificateError(String);

impl Certificate {
    pub fn parse(der: &[u8]) -> Result<Certificate, CertificateError> {
        let malformed = |error: x509_cert::der::Error| CertificateError(error.to_string());
        let certificate = x509_cert::Certificate::from_der(der).map_err(malformed)?;
        let signed = certificate.tbs_certificate();
        // Ignore alternative names that cannot be parsed. TLS ignores unknown kinds of names, so such a certificate must still
        // yield its subject.
        let alt_names = signed.get_extension::<SubjectAltName>().ok().flatten();
        Ok(Certificate {
            subject: java_name(signed.subject()).map_err(malformed)?,
            issuer: java_name(signed.issuer()).map_err(malformed)?,
            version: signed.version() as u8 + 1,
            not_before_ms: millis(signed.validity().not_before),
            not_after_ms: millis(signed.validity().not_after),
            alt_names: alt_names.iter().flat_map(|(_, names)| &names.0).filter_map(host).collect(),
            key_info: signed.subject_public_key_info().clone(),
        })
    }
}

fn millis(time: Time) -> i64 {
    i64::try_from(time.to_unix_duration().as_millis()).unwrap_or(i64::MAX)
}

fn host(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes.as_bytes()).map(IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from));
            ip.ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}

/// Milliseconds since 1970 as a date in UTC, such as `2030-01-31T12:00:00Z`.
pub fn date(ms: i64) -> String {
    let since_1970 = u64::try_from(ms).ok().map(Duration::from_millis);
    let date = since_1970.and_then(|duration| DateTime::from_unix_duration(duration).ok());
    date.map_or_else(|| format!("{ms} ms after 1970"), |date| date.to_string())
}
