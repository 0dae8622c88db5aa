//! Decides which certificates are revoked.
//!
//! All revocation lists of a certificate's issuer apply, whatever their order. Two CAs may share a name, for example during a key
//! rotation, so a list is matched by the key that signed it. `webpki` itself would use the first list with the issuer's name.

use rustls::pki_types::{CertificateRevocationListDer, SubjectPublicKeyInfoDer};
use webpki::{Cert, CertRevocationList, Error, OwnedCertRevocationList, RawPublicKeyEntity, VerifiedPath};
use x509_cert::crl::CertificateList;
use x509_cert::der::asn1::{AnyRef, BitStringRef};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::Extensions;
use x509_cert::ext::pkix::AuthorityKeyIdentifier;

use super::error::TlsError;
use crate::crypto;

pub(super) type PublicKey = SubjectPublicKeyInfoDer<'static>;

/// The revocation lists of one end.
#[derive(Debug)]
pub(super) struct Revocations(Vec<List>);

#[derive(Debug)]
struct List {
    der: CertificateRevocationListDer<'static>,
    entries: CertRevocationList<'static>,
    /// The key in the trust store that has signed the list. The key of an intermediate CA may only come with a peer's chain.
    signer: Option<PublicKey>,
    key_id: Option<Vec<u8>>,
}

impl Revocations {
    /// Parses the lists. `trusted` has the subject and the key of each certificate in the trust store.
    pub fn new(
        lists: &[CertificateRevocationListDer<'static>],
        trusted: &[(Vec<u8>, PublicKey)],
    ) -> Result<Revocations, TlsError> {
        let parse = |der: &CertificateRevocationListDer<'static>| {
            let entries = OwnedCertRevocationList::from_der(der);
            let entries = entries.map_err(|error| TlsError::RevocationList(format!("{error:?}")))?;
            let entries = CertRevocationList::from(entries);

            let signer =
                trusted.iter().find(|(subject, key)| subject == entries.issuer() && is_signed_by(der, key));
            let fields: Option<CertificateList> = CertificateList::from_der(der).ok();
            let key_id = fields.and_then(|fields| key_id(fields.tbs_cert_list.crl_extensions.as_ref()));
            Ok(List { der: der.clone(), entries, signer: signer.map(|(_, key)| key.clone()), key_id })
        };
        lists.iter().map(parse).collect::<Result<_, _>>().map(Revocations)
    }

    /// Checks the peer's certificate, and the intermediate ones that lead from it to the trust store.
    pub fn check_path(&self, path: &VerifiedPath<'_>) -> Result<(), Error> {
        let mut certificate: &Cert<'_> = path.end_entity();
        for issuer in path.intermediate_certificates() {
            self.check(certificate, &issuer.subject_public_key_info())?;
            certificate = issuer;
        }
        self.check(certificate, &webpki::spki_for_anchor(path.anchor()))
    }

    fn check(&self, certificate: &Cert<'_>, issuer: &PublicKey) -> Result<(), Error> {
        for list in self.with_issuer_of(certificate) {
            let is_own = match &list.signer {
                Some(signer) => signer == issuer,
                None => is_signed_by(&list.der, issuer),
            };
            if is_own && list.has(certificate) {
                return Err(Error::CertRevoked);
            }
            // A corrupt list may have lost the entry that revokes this certificate.
            if !is_own && list.signer.is_none() && !list.names_other_key(certificate) {
                return Err(Error::InvalidCrlSignatureForPublicKey);
            }
        }
        Ok(())
    }

    /// Returns whether a certificate of the trust store is revoked. Its issuer need not be known. `original` is the form that was
    /// signed.
    pub fn has(&self, certificate: &Cert<'_>, original: &[u8]) -> bool {
        let is_own = |list: &List| match &list.signer {
            Some(signer) => is_signed_by(original, signer),
            None => !list.names_other_key(certificate),
        };
        self.with_issuer_of(certificate).any(|list| list.has(certificate) && is_own(list))
    }

    fn with_issuer_of<'a>(&'a self, certificate: &'a Cert<'_>) -> impl Iterator<Item = &'a List> {
        let issuer = certificate.issuer();
        self.0.iter().filter(move |list| list.entries.issuer() == issuer)
    }
}

impl List {
    fn has(&self, certificate: &Cert<'_>) -> bool {
        !matches!(self.entries.find_serial(certificate.serial()), Ok(None))
    }

    /// Returns whether the list and the certificate both state their issuer's key, and differ in it.
    fn names_other_key(&self, certificate: &Cert<'_>) -> bool {
        let fields = x509_cert::Certificate::from_der(&certificate.der()).ok();
        let own = fields.and_then(|fields| key_id(fields.tbs_certificate().extensions()));
        own.is_some() && self.key_id.is_some() && own != self.key_id
    }
}

fn key_id(extensions: Option<&Extensions>) -> Option<Vec<u8>> {
    let extensions = extensions?;
    let found = extensions.iter().find(|extension| extension.extn_id == AuthorityKeyIdentifier::OID)?;
    let authority = AuthorityKeyIdentifier::from_der(found.extn_value.as_bytes()).ok()?;
    let identifier = authority.key_identifier?;
    Some(identifier.as_bytes().to_vec())
}

/// Returns whether `key` has signed a certificate or a list. Both consist of their content, an algorithm and a signature.
pub(super) fn is_signed_by(der: &[u8], key: &PublicKey) -> bool {
    let verify = || {
        let [content, algorithm, signature] = Vec::<AnyRef<'_>>::from_der(der).ok()?[..] else { return None };
        let content = content.to_der().ok()?;
        let signature = signature.decode_as::<BitStringRef<'_>>().ok()?;
        let key = RawPublicKeyEntity::try_from(key).ok()?;
        let all = crypto::provider().signature_verification_algorithms.all;
        let mut named = all.iter().filter(|known| known.signature_alg_id().as_ref() == algorithm.value());
        named.find_map(|known| key.verify_signature(*known, &content, signature.raw_bytes()).ok())
    };
    verify().is_some()
}
