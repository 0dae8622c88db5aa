//! Lets `webpki` check a certificate of X.509 version 1, which `openssl x509 -req` has long written by default.
//!
//! Such a certificate states the same as one of version 3 without extensions, and only lacks the version field. So `webpki` gets a
//! copy with that field, and does all of its usual checks. The issuer's signature is verified against the original content.

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode, Encode, Tag, Tagged};

/// The field `[0] EXPLICIT INTEGER 2` (RFC 5280, section 4.1).
const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];
/// Serial number, algorithm, issuer, validity, subject and key. Version 1 allows no further field.
const FIELDS: usize = 6;

/// A certificate in a form that `webpki` reads. It is never sent, or compared with another.
pub(super) struct Readable<'a> {
    pub der: CertificateDer<'a>,
    /// `None` if `der` is the original.
    content: Option<Content>,
}

/// The signed part of a certificate of version 1.
#[derive(Debug)]
struct Content {
    original: Vec<u8>,
    with_version: Vec<u8>,
}

impl<'a> Readable<'a> {
    pub fn new(original: &'a [u8]) -> Readable<'a> {
        match add_version(original) {
            Some((der, content)) => Readable { der: der.into(), content: Some(content) },
            None => Readable { der: original.into(), content: None },
        }
    }

    /// The algorithms for the signatures in this certificate's chain.
    pub fn algorithms(&self, all: &[&'static dyn SignatureVerificationAlgorithm]) -> Vec<Algorithm<'_>> {
        all.iter().map(|inner| Algorithm { inner: *inner, content: self.content.as_ref() }).collect()
    }
}

/// `None` unless the certificate is of version 1.
fn add_version(der: &[u8]) -> Option<(Vec<u8>, Content)> {
    let parts = Vec::<AnyRef<'_>>::from_der(der).ok()?;
    let [content, algorithm, signature] = parts[..] else { return None };
    let original = content.to_der().ok()?;
    let mut fields = Vec::<AnyRef<'_>>::from_der(&original).ok()?;
    if fields.len() != FIELDS || fields[0].tag() != Tag::Integer {
        return None;
    }

    fields.insert(0, AnyRef::from_der(VERSION_3).ok()?);
    let with_version = fields.to_der().ok()?;
    let copy = [AnyRef::from_der(&with_version).ok()?, algorithm, signature].to_der().ok()?;
    Some((copy, Content { original, with_version }))
}

/// An algorithm of the provider, which gets a certificate's original content in place of the copy.
#[derive(Debug)]
pub(super) struct Algorithm<'a> {
    inner: &'static dyn SignatureVerificationAlgorithm,
    content: Option<&'a Content>,
}

impl Algorithm<'_> {
    pub fn as_dyn(&self) -> &dyn SignatureVerificationAlgorithm {
        self
    }
}

impl SignatureVerificationAlgorithm for Algorithm<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let signed = match self.content {
            Some(content) if content.with_version == message => content.original.as_slice(),
            _ => message,
        };
        self.inner.verify_signature(key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}
