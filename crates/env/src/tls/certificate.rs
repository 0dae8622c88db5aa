//! The rules for a single certificate: its algorithms, its purpose and its host names. They are those of Java's defaults, except that the
//! CN never counts as a host name.

use std::ffi::c_int;
use std::net::IpAddr;
use std::ptr::null_mut;

use foreign_types::{ForeignType, ForeignTypeRef};
use openssl::asn1::Asn1BitString;
use openssl::nid::Nid;
use openssl::pkey::{HasPublic, Id, PKey, PKeyRef, Public};
use openssl::x509::verify::X509CheckFlags;
use openssl::x509::{
    GeneralNameRef, X509, X509ExtendedKeyUsage, X509KeyUsage, X509Name, X509NameRef, X509Ref,
};
use openssl_sys as ffi;
use rustls::CertificateError;
use rustls::pki_types::ServerName;

use super::error::Flaw;

const RSA_BITS_MIN: u32 = 1024;
const CURVES: [Nid; 3] = [Nid::X9_62_PRIME256V1, Nid::SECP384R1, Nid::SECP521R1];
/// The strength of SHA-224 against collisions.
const SIGNATURE_BITS_MIN: c_int = 112;
/// The value of the version field in X.509 version 3.
const VERSION_3: i32 = 2;
/// The bits of the extension `nsCertType`.
const NETSCAPE_CLIENT: u8 = 0x80;
const NETSCAPE_SERVER: u8 = 0x40;
/// The most characters of a name that a message quotes.
const NAME_CHARS_MAX: usize = 64;

// The crate `openssl-sys` lacks this.
unsafe extern "C" {
    fn X509_get_signature_info(
        certificate: *mut ffi::X509,
        digest: *mut c_int,
        key: *mut c_int,
        bits: *mut c_int,
        flags: *mut u32,
    ) -> c_int;
}

/// The end of a connection that presents a certificate.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Client,
    Server,
}

/// Parses a certificate that a peer has presented.
pub(super) fn parse(der: &[u8]) -> Result<X509, CertificateError> {
    let certificate = X509::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
    if !is_root(&certificate) {
        return Ok(certificate);
    }
    parse_as_issued(der).ok_or(CertificateError::BadEncoding)
}

/// OpenSSL takes a certificate with its issuer's name and no key identifier for self-signed, and then looks for no issuer. But many
/// scripts give a CA and its certificates the same subject. OpenSSL decides this once, so it is shown another subject at that time.
fn parse_as_issued(der: &[u8]) -> Option<X509> {
    let certificate = X509::from_der(der).ok()?;
    let subject = certificate.subject_name().to_owned().ok()?;
    let empty = X509Name::builder().ok()?.build();
    // SAFETY: nothing else refers to the certificate or to its subject, and OpenSSL copies the name.
    let rename =
        |name: &X509Name| unsafe { ffi::X509_set_subject_name(certificate.as_ptr(), name.as_ptr()) == 1 };

    let was_renamed = rename(&empty);
    flags(&certificate);
    let is_restored = rename(&subject);
    (was_renamed && is_restored).then_some(certificate)
}

/// OpenSSL's summary of the extensions, which it computes on the first call.
fn flags(certificate: &X509Ref) -> u32 {
    // SAFETY: the certificate is valid, and OpenSSL locks it while it stores the summary.
    unsafe { ffi::X509_get_extension_flags(certificate.as_ptr()) }
}

/// Returns whether OpenSSL takes the certificate for self-signed. It never does so after [`parse`].
pub(super) fn is_root(certificate: &X509Ref) -> bool {
    flags(certificate) & ffi::EXFLAG_SS != 0
}

/// Compares two names as RFC 5280 does, regardless of case and string types.
pub(super) fn is_same_name(one: &X509NameRef, other: &X509NameRef) -> bool {
    one.try_cmp(other).is_ok_and(|order| order.is_eq())
}

pub(super) fn is_signed_by(certificate: &X509Ref, key: &PKey<Public>) -> bool {
    certificate.verify(key).unwrap_or(false)
}

/// The names alone do not identify a root, since many scripts give a CA and its certificates the same subject.
pub(super) fn is_self_signed(certificate: &X509Ref) -> bool {
    is_same_name(certificate.issuer_name(), certificate.subject_name())
        && certificate.public_key().is_ok_and(|key| is_signed_by(certificate, &key))
}

/// Returns whether a certificate of the trust store may issue others. Version 1 has no extension for that, so such a certificate may
/// if it is a root.
pub(super) fn is_authority(certificate: &X509Ref) -> bool {
    if certificate.version() != VERSION_3 {
        return is_self_signed(certificate);
    }
    flags(certificate) & ffi::EXFLAG_CA != 0 && permits(certificate, X509KeyUsage::KEY_CERT_SIGN)
}

fn permits(certificate: &X509Ref, usage: X509KeyUsage) -> bool {
    certificate.key_usage().is_none_or(|usages| usages.contains(usage))
}

/// The certificate's key, unless it is too weak.
pub(super) fn strong_key(certificate: &X509Ref) -> Result<PKey<Public>, CertificateError> {
    let key = certificate.public_key().map_err(|_| CertificateError::BadEncoding)?;
    match weakness(&key) {
        Some(key) => Err(Flaw::WeakKey { owner: common_name(certificate), key }.into()),
        None => Ok(key),
    }
}

/// Describes a key that Java's defaults do not accept.
fn weakness(key: &PKeyRef<Public>) -> Option<String> {
    match key.id() {
        Id::ED25519 | Id::ED448 => None,
        Id::RSA | Id::RSA_PSS if key.bits() >= RSA_BITS_MIN => None,
        Id::RSA | Id::RSA_PSS => Some(format!("RSA with {} bits", key.bits())),
        Id::EC => match curve(key) {
            Some(curve) if CURVES.contains(&curve) => None,
            other => Some(format!(
                "ECDSA on {}",
                other.and_then(|curve| curve.short_name().ok()).unwrap_or("an unnamed curve")
            )),
        },
        Id::DSA => Some("DSA".to_owned()),
        _ => Some("of an unknown type".to_owned()),
    }
}

pub(super) fn curve<T: HasPublic>(key: &PKeyRef<T>) -> Option<Nid> {
    key.ec_key().ok()?.group().curve_name()
}

/// Checks that the issuer has not signed the certificate with a broken hash.
pub(super) fn check_signature_strength(certificate: &X509Ref) -> Result<(), CertificateError> {
    let mut bits = 0;
    // SAFETY: the certificate and `bits` are valid, and the other pointers are optional.
    let is_known = unsafe {
        X509_get_signature_info(certificate.as_ptr(), null_mut(), null_mut(), &raw mut bits, null_mut()) == 1
    };
    if is_known && bits >= SIGNATURE_BITS_MIN {
        return Ok(());
    }
    let algorithm = certificate.signature_algorithm().object().to_string();
    Err(Flaw::WeakSignature { owner: common_name(certificate), algorithm }.into())
}

/// Checks that the issuer has meant the certificate for this role. OpenSSL's own check of purposes refuses `anyExtendedKeyUsage`.
pub(super) fn check_purpose(certificate: &X509Ref, role: Role) -> Result<(), CertificateError> {
    use X509ExtendedKeyUsage as Usage;
    let (usages, netscape_type) = match role {
        Role::Client => (Usage::ANYEKU | Usage::SSL_CLIENT, NETSCAPE_CLIENT),
        Role::Server => (Usage::ANYEKU | Usage::SSL_SERVER | Usage::SGC, NETSCAPE_SERVER),
    };
    if certificate.extended_key_usage().is_some_and(|stated| !stated.intersects(usages)) {
        return Err(CertificateError::InvalidPurpose);
    }
    if !permits(certificate, X509KeyUsage::DIGITAL_SIGNATURE) {
        return Err(Flaw::KeyUsage.into());
    }
    if netscape_types(certificate).is_some_and(|stated| stated & netscape_type == 0) {
        return Err(Flaw::NetscapeType.into());
    }
    Ok(())
}

fn netscape_types(certificate: &X509Ref) -> Option<u8> {
    if flags(certificate) & ffi::EXFLAG_NSCERT == 0 {
        return None;
    }
    let extension = Nid::NETSCAPE_CERT_TYPE.as_raw();
    // SAFETY: the certificate is valid, and the other pointers are optional.
    let decoded = unsafe { ffi::X509_get_ext_d2i(certificate.as_ptr(), extension, null_mut(), null_mut()) };
    if decoded.is_null() {
        return Some(0);
    }
    // SAFETY: this extension is a bit string, which the caller owns.
    let bits = unsafe { Asn1BitString::from_ptr(decoded.cast()) };
    Some(if bits.is_empty() { 0 } else { bits.as_slice()[0] })
}

/// Checks that one of the subject's alternative names matches the host.
pub(super) fn check_host(certificate: &X509Ref, host: &ServerName<'_>) -> Result<(), CertificateError> {
    let rules = (X509CheckFlags::NEVER_CHECK_SUBJECT | X509CheckFlags::NO_PARTIAL_WILDCARDS).bits();
    let verdict = match host {
        ServerName::DnsName(name) => {
            let name = name.as_ref().trim_end_matches('.');
            // SAFETY: the name has this length, and the last pointer is optional.
            unsafe {
                ffi::X509_check_host(
                    certificate.as_ptr(),
                    name.as_ptr().cast(),
                    name.len(),
                    rules,
                    null_mut(),
                )
            }
        }
        ServerName::IpAddress(address) => {
            let octets = match IpAddr::from(*address) {
                IpAddr::V4(address) => address.octets().to_vec(),
                IpAddr::V6(address) => address.octets().to_vec(),
            };
            // SAFETY: the address has this length.
            unsafe { ffi::X509_check_ip(certificate.as_ptr(), octets.as_ptr(), octets.len(), rules) }
        }
        _ => 0,
    };
    if verdict == 1 {
        return Ok(());
    }

    let names = certificate.subject_alt_names();
    let presented = names.iter().flatten().filter_map(host_of).collect();
    Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented })
}

fn host_of(name: &GeneralNameRef) -> Option<String> {
    if let Some(name) = name.dnsname() {
        return Some(format!("DNS:{name}"));
    }
    let octets = name.ipaddress()?;
    let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()?;
    Some(format!("IP:{address}"))
}

/// The CN, by which a message says which certificate of a chain it means.
pub(super) fn common_name(certificate: &X509Ref) -> String {
    let entry = certificate.subject_name().entries_by_nid(Nid::COMMONNAME).last();
    let name = entry.and_then(|entry| entry.data().to_string().ok()).unwrap_or_default();
    name.chars().take(NAME_CHARS_MAX).collect()
}
