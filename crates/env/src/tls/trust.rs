//! Decides whether a peer's certificate is trusted. As in Java, it must be in the trust store itself, or have a chain to an
//! authority there. Certificates in the store that are not CAs cannot act as issuers.

use std::collections::BTreeMap;
use std::fmt;

use openssl::x509::{X509, X509Ref};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, DistinguishedName};

use super::certificate::{
    self, Role, check_purpose, check_signature_strength, is_authority, is_same_name, is_self_signed,
    is_signed_by, strong_key,
};
use super::error::TlsError;
use super::options::TlsOptions;
use super::path::{self, DeadEnd};
use super::revocation::Revocations;
use crate::sync::Mutex;

/// The longest chains that Java accepts. Further certificates are ignored, which bounds the work for an unknown peer.
const CLIENT_CHAIN_LEN_MAX: usize = 8;
const SERVER_CHAIN_LEN_MAX: usize = 10;
/// The bounds of [`Trust::recent`].
const RECENT_COUNT_MAX: usize = 256;
const RECENT_BYTES_MAX: usize = 8 * 1024;

/// A trust store with its revocation lists.
pub(super) struct Trust {
    /// The subjects of all certificates in the store, by which a client chooses its own.
    pub subjects: Vec<DistinguishedName>,
    store: BTreeMap<Vec<u8>, X509>,
    authorities: Vec<X509>,
    /// The certificates of the store that are revoked.
    revoked: Vec<X509>,
    revocations: Revocations,
    /// The certificates of recently admitted peers, since OpenSSL takes longer to parse one than to verify it. No verdict is kept.
    recent: Mutex<BTreeMap<Vec<u8>, X509>>,
}

impl Trust {
    pub fn new(options: &TlsOptions) -> Result<Trust, TlsError> {
        // A store of public authorities may have some that cannot be used.
        let parse = |der: &CertificateDer<'_>| Some((der.to_vec(), X509::from_der(der).ok()?));
        let entries: Vec<(Vec<u8>, X509)> = options.roots.iter().filter_map(parse).collect();
        let all: Vec<X509> = entries.iter().map(|(_, certificate)| certificate.clone()).collect();

        let revocations = Revocations::new(&options.crls, &all)?;
        let subjects = all.iter().filter_map(|certificate| certificate.subject_name().to_der().ok());
        Ok(Trust {
            subjects: subjects.map(DistinguishedName::from).collect(),
            store: entries.into_iter().collect(),
            authorities: all.iter().filter(|certificate| is_authority(certificate)).cloned().collect(),
            revoked: revoked_among(&all, &revocations),
            revocations,
            recent: Mutex::new(BTreeMap::new()),
        })
    }

    /// As [`Trust::new`], for an end that is of no use without a trusted certificate.
    pub fn non_empty(options: &TlsOptions) -> Result<Trust, TlsError> {
        let trust = Trust::new(options)?;
        if trust.store.is_empty() {
            return Err(TlsError::NoRoots);
        }
        Ok(trust)
    }

    /// Checks the peer's `own` certificate, which it has sent with those of its `issuers`, and returns it. Host names are not checked.
    pub fn verify(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        role: Role,
        now: UnixTime,
    ) -> Result<X509, CertificateError> {
        let listed = self.store.get(own.as_ref());
        if listed.is_some_and(|listed| self.revoked.contains(listed)) {
            return Err(CertificateError::Revoked);
        }
        let certificate = self.parse(own)?;
        strong_key(&certificate)?;

        let chain_len_max = match role {
            Role::Client => CLIENT_CHAIN_LEN_MAX,
            Role::Server => SERVER_CHAIN_LEN_MAX,
        };
        let unlisted =
            issuers.iter().take(chain_len_max - 1).filter(|der| !self.store.contains_key(der.as_ref()));
        let mut presented = vec![(own.as_ref(), certificate.clone())];
        presented.extend(unlisted.filter_map(|der| Some((der.as_ref(), self.parse(der).ok()?))));
        let issuers = presented[1..].iter().map(|(_, issuer)| issuer.clone()).collect();

        match (self.verify_chain(&certificate, issuers, now), listed) {
            (Err(CertificateError::Revoked), _) => return Err(CertificateError::Revoked),
            (Ok(()), Some(_)) => {}
            (Err(_), Some(listed)) => path::find(listed, vec![], vec![listed.clone()], now, |_| Ok(()))?,
            (chained, None) => chained.and_then(|()| check_purpose(&certificate, role))?,
        }
        self.remember(presented);
        Ok(certificate)
    }

    /// Parses a certificate that a peer has presented.
    pub fn parse(&self, der: &[u8]) -> Result<X509, CertificateError> {
        let known = self.recent.lock().get(der).cloned();
        known.map_or_else(|| certificate::parse(der), Ok)
    }

    fn remember(&self, presented: Vec<(&[u8], X509)>) {
        let mut recent = self.recent.lock();
        for (der, certificate) in presented {
            if der.len() > RECENT_BYTES_MAX || recent.contains_key(der) {
                continue;
            }
            if recent.len() == RECENT_COUNT_MAX {
                recent.clear();
            }
            recent.insert(der.to_vec(), certificate);
        }
    }

    fn verify_chain(&self, own: &X509, issuers: Vec<X509>, now: UnixTime) -> Result<(), CertificateError> {
        let is_named = |authority: &&X509| {
            let mut chain = issuers.iter().chain([own]);
            chain.any(|certificate| is_same_name(certificate.issuer_name(), authority.subject_name()))
        };
        let anchors = self.authorities.iter().filter(is_named).cloned().collect();
        path::find(own, issuers, anchors, now, |path| self.check_issuers(path))
    }

    /// Checks the algorithms and the revocation lists of the issuers in a valid path.
    fn check_issuers(&self, path: &[X509]) -> Result<(), DeadEnd> {
        // OpenSSL takes another encoding of a listed certificate for that certificate, which would evade its revocation.
        if path.len() < 2 {
            return Err(DeadEnd::at(path, 0, CertificateError::UnknownIssuer));
        }
        for (depth, [certificate, issuer]) in path.array_windows().enumerate() {
            // Revoked authorities remain anchors, so that the error names the revocation, and the peer's open connections end.
            if self.revoked.contains(issuer) {
                return Err(DeadEnd::at(path, depth + 1, CertificateError::Revoked));
            }
            let key = strong_key(issuer).map_err(|error| DeadEnd::at(path, depth + 1, error))?;
            let verdict = self
                .revocations
                .check(certificate, &key)
                .and_then(|()| check_signature_strength(certificate));
            verdict.map_err(|error| DeadEnd::at(path, depth, error))?;
        }
        Ok(())
    }
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trust").field("certificates", &self.store.len()).finish_non_exhaustive()
    }
}

/// The certificates of a trust store that are revoked, or have a revoked ancestor. Verifying a chain misses them, since it
/// stops at the store.
fn revoked_among(store: &[X509], revocations: &Revocations) -> Vec<X509> {
    // A root cannot revoke itself.
    let is_revoked = |certificate: &X509| revocations.has(certificate) && !is_self_signed(certificate);
    let (mut revoked, mut valid): (Vec<X509>, Vec<X509>) = store.iter().cloned().partition(is_revoked);
    let mut next = 0;
    while let Some(issuer) = revoked.get(next) {
        next += 1;
        let Ok(key) = issuer.public_key() else { continue };
        // A CA that was reissued with the same key remains trusted.
        let has_key = |other: &X509Ref| other.public_key().is_ok_and(|other| other.public_eq(&key));
        if !valid.iter().any(|other| has_key(other)) {
            revoked.extend(valid.extract_if(.., |certificate| is_signed_by(certificate, &key)));
        }
    }
    revoked
}
