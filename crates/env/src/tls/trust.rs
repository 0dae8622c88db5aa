//! Decides whether a peer's certificate is trusted. As in Java, it must be in the trust store itself, or have a chain to an
//! authority there. Certificates in the store that are not CAs cannot act as issuers.

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{DistinguishedName, RootCertStore};
use webpki::{EndEntityCert, Error, KeyUsage, VerifiedPath};
use x509_cert::der::Decode;
use x509_cert::ext::pkix::{self, BasicConstraints};

use super::error::TlsError;
use super::options::TlsOptions;
use super::revocation::{PublicKey, Revocations, is_signed_by};
use super::version1::{Algorithm, Readable};
use crate::crypto;

/// A trust store with its revocation lists.
#[derive(Debug)]
pub(super) struct Trust {
    pub algorithms: WebPkiSupportedAlgorithms,
    /// The subjects of all certificates in the store, by which a client chooses its own.
    pub subjects: Vec<DistinguishedName>,
    authorities: Vec<TrustAnchor<'static>>,
    /// The certificates of the store that are not `revoked`.
    listed: Vec<CertificateDer<'static>>,
    revoked: Vec<CertificateDer<'static>>,
    revoked_authorities: Vec<TrustAnchor<'static>>,
    revocations: Revocations,
}

impl Trust {
    pub fn new(options: &TlsOptions) -> Result<Trust, TlsError> {
        let all = anchors(options.roots.iter());
        if all.is_empty() {
            return Err(TlsError::NoRoots);
        }

        let keys = all.roots.iter().map(|anchor| (anchor.subject.to_vec(), webpki::spki_for_anchor(anchor)));
        let revocations = Revocations::new(&options.crls, &keys.collect::<Vec<_>>())?;
        let revoked = revoked_among(&options.roots, &revocations);
        let listed: Vec<_> = options.roots.iter().filter(|der| !revoked.contains(der)).cloned().collect();
        Ok(Trust {
            algorithms: crypto::provider().signature_verification_algorithms,
            subjects: all.subjects(),
            authorities: anchors(listed.iter().filter(|der| is_authority(der))).roots,
            revoked_authorities: anchors(revoked.iter().filter(|der| is_authority(der))).roots,
            listed,
            revoked,
            revocations,
        })
    }

    /// Checks the peer's `own` certificate, which it has sent with those of its `issuers`. Host names are not checked.
    pub fn verify(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        usage: KeyUsage,
        now: UnixTime,
    ) -> Result<(), Error> {
        let is_among = |all: &[CertificateDer<'static>]| all.iter().any(|der| der.as_ref() == own.as_ref());
        if is_among(&self.revoked) {
            return Err(Error::CertRevoked);
        }

        let readable = Readable::new(own);
        let certificate = EndEntityCert::try_from(&readable.der)?;
        let adapted = readable.algorithms(self.algorithms.all);
        let algorithms: Vec<_> = adapted.iter().map(Algorithm::as_dyn).collect();
        let check = |path: &VerifiedPath<'_>| self.revocations.check_path(path);
        let chained = certificate
            .verify_for_usage(&algorithms, &self.authorities, issuers, now, usage, None, Some(&check))
            .map(drop);

        // Look for a revoked issuer in the store, which the peer need not send. The error must name the revocation, or the
        // peer's open connections would stay.
        if chained.is_err() && !is_among(&self.listed) {
            let to_revoked_issuer = certificate.verify_for_usage(
                &algorithms,
                &self.revoked_authorities,
                issuers,
                now,
                usage,
                None,
                None,
            );
            if to_revoked_issuer.is_ok() {
                return Err(Error::CertRevoked);
            }
        }
        if matches!(chained, Ok(()) | Err(Error::CertRevoked)) || !is_among(&self.listed) {
            return chained;
        }

        // Without any issuer, `webpki` gives these errors once it has checked the certificate's own dates.
        match certificate.verify_for_usage(&algorithms, &[], &[], now, usage, None, None).map(drop) {
            Err(Error::UnknownIssuer | Error::CaUsedAsEndEntity) => Ok(()),
            alone => alone,
        }
    }
}

fn anchors<'a>(certificates: impl Iterator<Item = &'a CertificateDer<'static>>) -> RootCertStore {
    let mut store = RootCertStore::empty();
    // A store of public authorities may have some that cannot be used.
    store.add_parsable_certificates(certificates.cloned());
    store
}

/// Returns whether a certificate may issue others. Version 1 has no extension for that, so such a certificate may if it is a root.
fn is_authority(der: &[u8]) -> bool {
    let Ok(certificate) = x509_cert::Certificate::from_der(der) else { return false };
    let fields = certificate.tbs_certificate();
    if fields.version() != x509_cert::Version::V3 {
        return fields.issuer() == fields.subject();
    }
    let is_ca =
        matches!(fields.get_extension::<BasicConstraints>(), Ok(Some((_, constraints))) if constraints.ca);
    let forbids_signing =
        matches!(fields.get_extension::<pkix::KeyUsage>(), Ok(Some((_, usage))) if !usage.key_cert_sign());
    is_ca && !forbids_signing
}

/// The certificates of a trust store that are revoked, or have a revoked ancestor. Verifying a chain misses them, since it
/// stops at the store.
fn revoked_among(
    store: &[CertificateDer<'static>],
    revocations: &Revocations,
) -> Vec<CertificateDer<'static>> {
    let readable: Vec<_> = store.iter().map(|der| (der, Readable::new(der))).collect();
    let parsed =
        readable.iter().filter_map(|(der, form)| Some((*der, EndEntityCert::try_from(&form.der).ok()?)));
    let issued = parsed.filter(|(_, certificate)| certificate.issuer() != certificate.subject());
    let (mut revoked, mut valid): (Vec<_>, Vec<_>) =
        issued.partition(|(der, certificate)| revocations.has(certificate, der));
    let mut next = 0;
    while let Some((_, issuer)) = revoked.get(next) {
        next += 1;
        let key: PublicKey = issuer.subject_public_key_info();
        // A CA that was reissued with the same key remains trusted.
        if valid.iter().all(|(_, other)| other.subject_public_key_info() != key) {
            revoked.extend(valid.extract_if(.., |(der, _)| is_signed_by(der, &key)));
        }
    }
    revoked.into_iter().map(|(der, _)| der.clone()).collect()
}
