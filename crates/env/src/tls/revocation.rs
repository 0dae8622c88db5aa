//! Decides which certificates are revoked.
//!
//! All revocation lists of a certificate's issuer apply, whatever their order. Two CAs may share a name, for example during a key
//! rotation, so a list is matched by the key that signed it. OpenSSL itself would use only the newest list with the issuer's name.

use openssl::pkey::{PKey, Public};
use openssl::x509::{CrlStatus, X509, X509Crl, X509Ref};
use rustls::CertificateError;
use rustls::pki_types::CertificateRevocationListDer;
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::oid::db::rfc5280::{ID_CE_AUTHORITY_KEY_IDENTIFIER, ID_CE_ISSUING_DISTRIBUTION_POINT};
use x509_cert::der::{self, Decode, Tagged};
use x509_cert::ext::pkix::{AuthorityKeyIdentifier, IssuingDistributionPoint};
use x509_cert::ext::{Extension, Extensions};

use super::certificate::{is_same_name, is_signed_by};
use super::error::{Flaw, TlsError};

/// The revocation lists of one end.
pub(super) struct Revocations(Vec<List>);

struct List {
    entries: X509Crl,
    /// The key in the trust store that has signed the list. The key of an intermediate CA may only come with a peer's chain.
    signer: Option<PKey<Public>>,
    key_id: Option<Vec<u8>>,
}

impl Revocations {
    /// Parses the lists. `trusted` has the certificates of the trust store.
    pub fn new(
        lists: &[CertificateRevocationListDer<'static>],
        trusted: &[X509],
    ) -> Result<Revocations, TlsError> {
        lists.iter().map(|der| List::new(der, trusted)).collect::<Result<_, _>>().map(Revocations)
    }

    /// Checks a certificate that the key `issuer` has signed.
    pub fn check(&self, certificate: &X509, issuer: &PKey<Public>) -> Result<(), CertificateError> {
        let mut verdict = Ok(());
        for list in self.with_issuer_of(certificate) {
            let is_own = match &list.signer {
                Some(signer) => signer.public_eq(issuer),
                None => list.entries.verify(issuer).unwrap_or(false),
            };
            if is_own && list.has(certificate) {
                return Err(CertificateError::Revoked);
            }
            // A corrupt list may have lost the entry that revokes this certificate.
            if !is_own && list.signer.is_none() && !list.names_other_key(certificate) {
                verdict = Err(Flaw::RevocationList.into());
            }
        }
        verdict
    }

    /// Returns whether a certificate of the trust store is revoked. Its issuer need not be known.
    pub fn has(&self, certificate: &X509) -> bool {
        let is_own = |list: &List| match &list.signer {
            Some(signer) => is_signed_by(certificate, signer),
            None => !list.names_other_key(certificate),
        };
        self.with_issuer_of(certificate).any(|list| list.has(certificate) && is_own(list))
    }

    fn with_issuer_of<'a>(&'a self, certificate: &'a X509Ref) -> impl Iterator<Item = &'a List> {
        self.0.iter().filter(|list| is_same_name(list.entries.issuer_name(), certificate.issuer_name()))
    }
}

impl List {
    fn new(der: &[u8], trusted: &[X509]) -> Result<List, TlsError> {
        let malformed = TlsError::RevocationList("it is malformed");
        let (Ok(entries), Ok(extensions)) = (X509Crl::from_der(der), extensions(der)) else {
            return Err(malformed);
        };
        if !extensions.iter().all(is_supported) {
            return Err(TlsError::RevocationList(
                "it is a delta or an indirect list, or has an unknown critical extension",
            ));
        }

        let named =
            trusted.iter().filter(|authority| is_same_name(authority.subject_name(), entries.issuer_name()));
        let mut keys = named.filter_map(|authority| authority.public_key().ok());
        let signer = keys.find(|key| entries.verify(key).unwrap_or(false));
        Ok(List { entries, signer, key_id: key_id(&extensions) })
    }

    fn has(&self, certificate: &X509) -> bool {
        !matches!(self.entries.get_by_cert(certificate), CrlStatus::NotRevoked)
    }

    /// Returns whether the list and the certificate both state their issuer's key, and differ in it.
    fn names_other_key(&self, certificate: &X509Ref) -> bool {
        let key_ids = self.key_id.as_ref().zip(certificate.authority_key_id());
        key_ids.is_some_and(|(of_list, of_certificate)| of_list != of_certificate.as_slice())
    }
}

/// The extensions of a list, which are the last field of its signed part.
fn extensions(list: &[u8]) -> der::Result<Extensions> {
    let parts = Vec::<AnyRef<'_>>::from_der(list)?;
    let fields: Vec<AnyRef<'_>> =
        parts.first().map(|signed| signed.decode_as()).transpose()?.unwrap_or_default();
    match fields.last() {
        Some(last) if last.tag().is_context_specific() => Extensions::from_der(last.value()),
        _ => Ok(Extensions::new()),
    }
}

/// A delta list has a critical extension that says so.
fn is_supported(extension: &Extension) -> bool {
    if extension.extn_id != ID_CE_ISSUING_DISTRIBUTION_POINT {
        return !extension.critical;
    }
    IssuingDistributionPoint::from_der(extension.extn_value.as_bytes()).is_ok_and(|point| !point.indirect_crl)
}

fn key_id(extensions: &[Extension]) -> Option<Vec<u8>> {
    let found = extensions.iter().find(|extension| extension.extn_id == ID_CE_AUTHORITY_KEY_IDENTIFIER)?;
    let authority = AuthorityKeyIdentifier::from_der(found.extn_value.as_bytes()).ok()?;
    let identifier = authority.key_identifier?;
    Some(identifier.as_bytes().to_vec())
}
