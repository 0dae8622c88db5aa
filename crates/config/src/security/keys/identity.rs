//! Finds the certificate of a key among those of a store, and the chain of its issuers.

use norn_env::crypto;
use norn_env::tls::{CertificateDer, Identity, PrivateKeyDer};
use x509_cert::der::asn1::{Any, AnyRef, ObjectIdentifier};
use x509_cert::der::{Decode, Encode, Tag, TagNumber, Tagged};

use super::certificate::Certificate;
use super::error::Cause;

const EC_PUBLIC_KEY: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
/// The field `publicKey` of an `ECPrivateKey` (RFC 5915).
const PUBLIC_KEY_FIELD: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(1) };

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

    let matching = others.iter().enumerate().find_map(|(at, (facts, _))| Some((at, key_for(&key, facts)?)));
    let (own, key) = matching.unwrap_or((0, key));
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

/// Returns `key` in a form that TLS can load, if it matches `certificate`.
fn key_for(key: &PrivateKeyDer<'static>, certificate: &Certificate) -> Option<PrivateKeyDer<'static>> {
    let key = with_public_point(key, certificate).unwrap_or_else(|| key.clone_key());
    let loaded = crypto::provider().key_provider.load_private_key(key.clone_key()).ok()?;
    let matches = *loaded.public_key()? == *certificate.key_info.to_der().ok()?;
    matches.then_some(key)
}

/// An elliptic curve's key with the public point of `certificate`. Java stores such keys without the point, and TLS needs it.
fn with_public_point(key: &PrivateKeyDer<'_>, certificate: &Certificate) -> Option<PrivateKeyDer<'static>> {
    let info = &certificate.key_info;
    let sec1 = match key {
        _ if info.algorithm.oid != EC_PUBLIC_KEY => return None,
        PrivateKeyDer::Pkcs8(_) => Vec::<AnyRef<'_>>::from_der(key.secret_der()).ok()?.get(2)?.value(),
        _ => key.secret_der(),
    };
    let fields = Vec::<AnyRef<'_>>::from_der(sec1).ok()?;
    let [version, scalar, optional @ ..] = &fields[..] else { return None };
    if scalar.tag() != Tag::OctetString || optional.iter().any(|field| field.tag() == PUBLIC_KEY_FIELD) {
        return None;
    }

    // Java 8 writes the scalar as an integer of any length. The point is a byte and two coordinates of the right length.
    let digits: Vec<u8> = scalar.value().iter().copied().skip_while(|byte| *byte == 0).collect();
    let zeros = (info.subject_public_key.raw_bytes().len() / 2).checked_sub(digits.len())?;
    let scalar = Any::new(Tag::OctetString, [vec![0; zeros], digits].concat()).ok()?;
    let point = Any::new(PUBLIC_KEY_FIELD, info.subject_public_key.to_der().ok()?).ok()?;
    let complete = vec![*version, scalar.to_ref(), point.to_ref()].to_der().ok()?;
    Some(PrivateKeyDer::Sec1(complete.into()))
}
