//! Extracts the certificate fields that principals, messages and metrics need. This module does not verify certificates.

use std::net::IpAddr;
use std::time::Duration;

use x509_cert::der::asn1::AnyRef;
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{self, DateTime, Decode, Encode, ErrorKind, Tag, TagNumber, Tagged};
use x509_cert::ext::pkix::{SubjectAltName, name::GeneralName};
use x509_cert::name::Name;
use x509_cert::time::Time;

use super::subject::java_name;

const VERSION_FIELD: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };
const EXTENSIONS_FIELD: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(3) };

/// An X.509 certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The subject, as Java's `X500Principal.getName()` prints it.
    pub subject: String,
    pub issuer: String,
    pub not_before_ms: i64,
    pub not_after_ms: i64,
    /// The DNS names and IP addresses among the subject's alternative names.
    pub alt_names: Vec<String>,
}

/// The error for bytes that are not a valid certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the certificate is malformed: {0}")]
pub struct CertificateError(String);

impl Certificate {
    pub fn parse(der: &[u8]) -> Result<Certificate, CertificateError> {
        decode(der).map_err(|error| CertificateError(error.to_string()))
    }
}

/// Decodes only the fields that are needed (RFC 5280, section 4.1). `x509_cert` would refuse the whole certificate for a long serial
/// number, or for an extension that is named by a UUID, which Java accepts.
fn decode(der: &[u8]) -> der::Result<Certificate> {
    let incomplete = || der::Error::from(ErrorKind::Failed);
    let [signed, _algorithm, _signature] = elements(AnyRef::from_der(der)?)?[..] else {
        return Err(incomplete());
    };
    let mut fields = elements(signed)?;
    fields.retain(|field| field.tag() != VERSION_FIELD);
    let [_serial, _algorithm, issuer, validity, subject, _key, ref optional @ ..] = fields[..] else {
        return Err(incomplete());
    };
    let [not_before, not_after] = elements(validity)?[..] else { return Err(incomplete()) };

    let extensions = optional.iter().find(|field| field.tag() == EXTENSIONS_FIELD);
    Ok(Certificate {
        subject: java_name(&Name::from_der(&subject.to_der()?)?)?,
        issuer: java_name(&Name::from_der(&issuer.to_der()?)?)?,
        // `x509_cert` reads no date before 1970.
        not_before_ms: millis(not_before).unwrap_or(0),
        not_after_ms: millis(not_after)?,
        alt_names: extensions.and_then(|extensions| alt_names(extensions.value())).unwrap_or_default(),
    })
}

fn elements(sequence: AnyRef<'_>) -> der::Result<Vec<AnyRef<'_>>> {
    sequence.decode_as()
}

fn millis(time: AnyRef<'_>) -> der::Result<i64> {
    let time = Time::from_der(&time.to_der()?)?;
    Ok(i64::try_from(time.to_unix_duration().as_millis()).unwrap_or(i64::MAX))
}

/// Leaves out the names that cannot be parsed.
fn alt_names(extensions: &[u8]) -> Option<Vec<String>> {
    let extensions = Vec::<Vec<AnyRef<'_>>>::from_der(extensions).ok()?;
    let is_alt_names = |id: &AnyRef<'_>| id.value() == SubjectAltName::OID.as_bytes();
    let extension = extensions.iter().find(|fields| fields.first().is_some_and(is_alt_names))?;
    let names = Vec::<AnyRef<'_>>::from_der(extension.last()?.value()).ok()?;
    let parse = |name: &AnyRef<'_>| GeneralName::from_der(&name.to_der().ok()?).ok();
    Some(names.iter().filter_map(parse).filter_map(|name| host(&name)).collect())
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
