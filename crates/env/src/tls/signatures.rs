//! The signature of a handshake, with which each end proves that it has the key of its certificate.

use std::sync::Arc;

use openssl::error::ErrorStack;
use openssl::md::{Md, MdRef};
use openssl::md_ctx::MdCtx;
use openssl::nid::Nid;
use openssl::pkey::{HasPublic, Id, PKey, PKeyRef, Private, Public};
use openssl::pkey_ctx::PkeyCtxRef;
use openssl::rsa::Padding;
use openssl::sign::RsaPssSaltlen;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, PeerMisbehaved, ProtocolVersion, SignatureAlgorithm, SignatureScheme};

use super::certificate::curve;
use super::error::{Flaw, TlsError};
use crate::crypto;

/// A signature scheme of RFC 8446, section 4.2.3.
#[derive(Debug)]
struct Scheme {
    name: SignatureScheme,
    key: Id,
    method: Method,
    digest: Option<fn() -> &'static MdRef>,
}

#[derive(Debug, PartialEq)]
enum Method {
    /// Only TLS 1.3 ties the scheme to this curve.
    Ecdsa(Nid),
    Eddsa,
    Pss,
    /// Only TLS 1.2 permits it.
    Pkcs1,
}

const fn scheme(name: SignatureScheme, key: Id, method: Method, digest: fn() -> &'static MdRef) -> Scheme {
    Scheme { name, key, method, digest: Some(digest) }
}

/// The supported schemes, the preferred one first.
static SCHEMES: [Scheme; 14] = {
    use SignatureScheme as S;
    [
        scheme(S::ECDSA_NISTP256_SHA256, Id::EC, Method::Ecdsa(Nid::X9_62_PRIME256V1), Md::sha256),
        scheme(S::ECDSA_NISTP384_SHA384, Id::EC, Method::Ecdsa(Nid::SECP384R1), Md::sha384),
        scheme(S::ECDSA_NISTP521_SHA512, Id::EC, Method::Ecdsa(Nid::SECP521R1), Md::sha512),
        Scheme { name: S::ED25519, key: Id::ED25519, method: Method::Eddsa, digest: None },
        Scheme { name: S::ED448, key: Id::ED448, method: Method::Eddsa, digest: None },
        scheme(S::RSA_PSS_SHA256, Id::RSA, Method::Pss, Md::sha256),
        scheme(S::RSA_PSS_SHA384, Id::RSA, Method::Pss, Md::sha384),
        scheme(S::RSA_PSS_SHA512, Id::RSA, Method::Pss, Md::sha512),
        // `rustls` has no names for rsa_pss_pss_*, and negotiates them only in TLS 1.3.
        scheme(S::Unknown(0x0809), Id::RSA_PSS, Method::Pss, Md::sha256),
        scheme(S::Unknown(0x080a), Id::RSA_PSS, Method::Pss, Md::sha384),
        scheme(S::Unknown(0x080b), Id::RSA_PSS, Method::Pss, Md::sha512),
        scheme(S::RSA_PKCS1_SHA256, Id::RSA, Method::Pkcs1, Md::sha256),
        scheme(S::RSA_PKCS1_SHA384, Id::RSA, Method::Pkcs1, Md::sha384),
        scheme(S::RSA_PKCS1_SHA512, Id::RSA, Method::Pkcs1, Md::sha512),
    ]
};

impl Scheme {
    fn fits<T: HasPublic>(&self, key: &PKeyRef<T>, version: ProtocolVersion) -> bool {
        let is_tls12 = version == ProtocolVersion::TLSv1_2;
        let is_permitted = match self.method {
            Method::Ecdsa(named) => is_tls12 || curve(key) == Some(named),
            Method::Eddsa | Method::Pss => true,
            Method::Pkcs1 => is_tls12,
        };
        key.id() == self.key && is_permitted
    }

    fn set_padding<T>(&self, operation: &mut PkeyCtxRef<T>) -> Result<(), ErrorStack> {
        if self.method == Method::Pss {
            operation.set_rsa_padding(Padding::PKCS1_PSS)?;
            operation.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
        }
        Ok(())
    }

    fn verify(&self, key: &PKeyRef<Public>, message: &[u8], signature: &[u8]) -> Result<bool, ErrorStack> {
        let mut context = MdCtx::new()?;
        self.set_padding(context.digest_verify_init(self.digest.map(|digest| digest()), key)?)?;
        context.digest_verify(message, signature)
    }

    /// Fails if the parameters of an RSA-PSS key rule this scheme out.
    fn start_signing(&self, key: &PKeyRef<Private>) -> Result<MdCtx, ErrorStack> {
        let mut context = MdCtx::new()?;
        self.set_padding(context.digest_sign_init(self.digest.map(|digest| digest()), key)?)?;
        Ok(context)
    }
}

pub(super) fn schemes() -> Vec<SignatureScheme> {
    SCHEMES.iter().map(|scheme| scheme.name).collect()
}

/// Verifies the peer's signature of a handshake.
pub(super) fn verify(
    key: &PKeyRef<Public>,
    version: ProtocolVersion,
    name: SignatureScheme,
    message: &[u8],
    signature: &[u8],
) -> Result<HandshakeSignatureValid, Error> {
    let scheme = SCHEMES.iter().find(|scheme| scheme.name == name && scheme.fits(key, version));
    let scheme = scheme.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    if !scheme.verify(key, message, signature).unwrap_or(false) {
        return Err(Error::InvalidCertificate(Flaw::OtherKey.into()));
    }
    Ok(HandshakeSignatureValid::assertion())
}

/// Loads this end's private key, which must belong to the `public` key of its certificate.
pub(super) fn load(
    der: &PrivateKeyDer<'static>,
    public: &PKeyRef<Public>,
) -> Result<Arc<dyn SigningKey>, TlsError> {
    // `ring` signs with the common keys. It also reads version 2 of PKCS8, which OpenSSL 3.0 does not.
    if let Ok(key) = crypto::provider().key_provider.load_private_key(der.clone_key()) {
        let own = key.public_key().and_then(|info| PKey::public_key_from_der(&info).ok());
        return if own.is_some_and(|own| own.public_eq(public)) {
            Ok(key)
        } else {
            Err(TlsError::KeyMismatch)
        };
    }

    let key = PKey::private_key_from_der(der.secret_der()).map_err(|_| TlsError::UnsupportedKey)?;
    // An elliptic curve's key states its public point, which need not be that of its secret.
    let is_inconsistent = key.ec_key().is_ok_and(|key| key.check_key().is_err());
    let is_usable = |scheme: &&Scheme| {
        let fits = scheme.fits(&key, ProtocolVersion::TLSv1_3) || scheme.method == Method::Pkcs1;
        fits && key.id() == scheme.key && scheme.start_signing(&key).is_ok()
    };
    let schemes: Vec<_> = SCHEMES.iter().filter(is_usable).collect();
    if schemes.is_empty() {
        return Err(TlsError::UnsupportedKey);
    }
    if is_inconsistent || !key.public_eq(public) {
        return Err(TlsError::KeyMismatch);
    }
    Ok(Arc::new(OpensslKey { key, schemes }))
}

#[derive(Debug)]
struct OpensslKey {
    key: PKey<Private>,
    schemes: Vec<&'static Scheme>,
}

impl SigningKey for OpensslKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let scheme = self.schemes.iter().find(|scheme| offered.contains(&scheme.name))?;
        Some(Box::new(OpensslSigner { key: self.key.clone(), scheme }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        match self.key.id() {
            Id::EC => SignatureAlgorithm::ECDSA,
            Id::ED25519 => SignatureAlgorithm::ED25519,
            Id::ED448 => SignatureAlgorithm::ED448,
            _ => SignatureAlgorithm::RSA,
        }
    }
}

#[derive(Debug)]
struct OpensslSigner {
    key: PKey<Private>,
    scheme: &'static Scheme,
}

impl Signer for OpensslSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let mut signature = vec![];
        let mut context = self.scheme.start_signing(&self.key).map_err(library_error)?;
        context.digest_sign_to_vec(message, &mut signature).map_err(library_error)?;
        Ok(signature)
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme.name
    }
}

pub(super) fn library_error(error: ErrorStack) -> Error {
    Error::General(error.to_string())
}

// OpenSSL's random numbers are not simulated.
#[cfg(all(test, not(madsim)))]
mod tests {
    use openssl::ec::{EcGroup, EcKey};
    use openssl::rsa::Rsa;

    use super::*;

    fn on_curve(curve: Nid) -> PKey<Private> {
        PKey::from_ec_key(EcKey::generate(&EcGroup::from_curve_name(curve).unwrap()).unwrap()).unwrap()
    }

    #[test]
    fn a_signature_holds_only_for_its_message_and_in_the_versions_of_its_scheme() {
        use SignatureScheme as S;
        let rsa = PKey::from_rsa(Rsa::generate(1024).unwrap()).unwrap();
        for (key, name, is_valid_in_tls13) in [
            (rsa.clone(), S::RSA_PSS_SHA256, true),
            (rsa, S::RSA_PKCS1_SHA256, false),
            (on_curve(Nid::SECP521R1), S::ECDSA_NISTP521_SHA512, true),
            (on_curve(Nid::SECP521R1), S::ECDSA_NISTP256_SHA256, false),
            (PKey::generate_ed448().unwrap(), S::ED448, true),
        ] {
            let public = PKey::public_key_from_der(&key.public_key_to_der().unwrap()).unwrap();
            let scheme = SCHEMES.iter().find(|scheme| scheme.name == name).unwrap();
            let signature = OpensslSigner { key, scheme }.sign(b"a").unwrap();
            let holds = |version, name, message| verify(&public, version, name, message, &signature).is_ok();

            assert!(holds(ProtocolVersion::TLSv1_2, name, b"a"), "{name:?}");
            assert_eq!(holds(ProtocolVersion::TLSv1_3, name, b"a"), is_valid_in_tls13, "{name:?}");
            assert!(!holds(ProtocolVersion::TLSv1_2, name, b"b"), "{name:?}");
            for other in schemes().into_iter().filter(|other| *other != name) {
                assert!(!holds(ProtocolVersion::TLSv1_2, other, b"a"), "{name:?} as {other:?}");
            }
        }
    }
}
