//! Finds the certificate of a key among those of a store, and the chain of its issuers.

use norn_env::tls::{CertificateDer, Identity, PrivateKeyDer};

use super::certificate::Certificate;
use super::error::Cause;

/// The key with its certificate and its issuers, without duplicates and unrelated certificates. If no certificate matches the key, the
/// first one is taken, and TLS reports the mismatch.
pub(super) fn assemble(
    key: PrivateKeyDer<'static>,
    certificates: Vec<CertificateDer<'static>>,
) -> Result<Identity, Cause> {
    if certificates.is_empty() {
        return Err(Cause::KeyWithoutCertificate);
    }

    let parse = |der: CertificateDer<'static>| Some((Certificate::parse(&der).ok()?, der));
    let mut others: Vec<_> = certificates.into_iter().filter_map(parse).collect();
    if others.is_empty() {
        return Err(Cause::Corrupt("its certificate is malformed"));
    }

    let has_key = |der: &CertificateDer<'static>| {
        Identity { chain: vec![der.clone()], key: key.clone_key() }.check().is_ok()
    };
    let own = others.iter().position(|(_, der)| has_key(der)).unwrap_or(0);
    let mut chain = vec![others.remove(own)];
    let mut next = 0;
    while let Some((facts, _)) = chain.get(next) {
        next += 1;
        if facts.issuer == facts.subject {
            continue;
        }
        let issuer = facts.issuer.clone();
        for found in others.extract_if(.., |(facts, _)| facts.subject.eq_ignore_ascii_case(&issuer)) {
            if chain.iter().all(|(_, der)| *der != found.1) {
                chain.push(found);
            }
        }
    }
    Ok(Identity { chain: chain.into_iter().map(|(_, der)| der).collect(), key })
}
