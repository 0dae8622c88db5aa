//! A provider's public keys (RFC 7517), and the signatures that each of them can verify.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use norn_env::crypto::{self, RsaScheme};
use norn_env::text;
use serde_json::Value;

/// The maximum number of keys that are tried for one token. More than one is needed only if the token has no key id, or the
/// provider reuses an id.
const ATTEMPTS_MAX: usize = 8;
const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;
/// The accepted algorithms, for messages.
pub(super) const ALGORITHMS: &str =
    "RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 or EdDSA with Ed25519";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Algorithm {
    Rsa(RsaScheme),
    Es256,
    Es384,
    Ed25519,
}

impl Algorithm {
    pub fn named(name: &str) -> Option<Algorithm> {
        match name {
            "RS256" => Some(Algorithm::Rsa(RsaScheme::Rs256)),
            "RS384" => Some(Algorithm::Rsa(RsaScheme::Rs384)),
            "RS512" => Some(Algorithm::Rsa(RsaScheme::Rs512)),
            "PS256" => Some(Algorithm::Rsa(RsaScheme::Ps256)),
            "PS384" => Some(Algorithm::Rsa(RsaScheme::Ps384)),
            "PS512" => Some(Algorithm::Rsa(RsaScheme::Ps512)),
            "ES256" => Some(Algorithm::Es256),
            "ES384" => Some(Algorithm::Es384),
            "EdDSA" | "Ed25519" => Some(Algorithm::Ed25519),
            _ => None,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Material {
    Rsa { n: Vec<u8>, e: Vec<u8> },
    P256 { x: Vec<u8>, y: Vec<u8> },
    P384 { x: Vec<u8>, y: Vec<u8> },
    Ed25519 { x: Vec<u8> },
}

#[derive(Debug, PartialEq, Eq)]
struct Key {
    id: Option<String>,
    /// The only algorithm for this key, if the provider names one.
    algorithm: Option<Algorithm>,
    material: Material,
}

/// The keys of a JWKS that can verify tokens. Providers also publish keys for encryption and for other algorithms.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KeySet {
    keys: Vec<Key>,
}

/// The reason why a document is not a valid JWKS.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeySetError {
    #[error("it is not JSON: {0}")]
    NotJson(String),
    #[error("it is the provider's OpenID configuration; use the URL in its field jwks_uri")]
    Configuration,
    #[error("it has no array \"keys\"")]
    NoKeys,
}

/// The outcome of checking a signature.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Signature {
    Valid,
    Invalid,
    UnknownKey,
}

impl KeySet {
    pub fn parse(document: &[u8]) -> Result<KeySet, KeySetError> {
        let document = text::decode(document).map_err(|error| KeySetError::NotJson(error.to_string()))?;
        let json: Value =
            serde_json::from_str(&document).map_err(|error| KeySetError::NotJson(error.to_string()))?;
        match json["keys"].as_array() {
            Some(keys) => Ok(KeySet { keys: keys.iter().filter_map(Key::parse).collect() }),
            None if json["jwks_uri"].is_string() => Err(KeySetError::Configuration),
            None => Err(KeySetError::NoKeys),
        }
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Verifies a signature. `id` and `algorithm` come from the untrusted token, so they only select among the keys. Each key
    /// determines which algorithms it allows.
    pub(super) fn verify(
        &self,
        id: Option<&str>,
        algorithm: Algorithm,
        message: &[u8],
        signature: &[u8],
    ) -> Signature {
        let mut named =
            self.keys.iter().filter(|key| id.is_none() || key.id.is_none() || key.id.as_deref() == id);
        if named.clone().take(ATTEMPTS_MAX).any(|key| key.verifies(algorithm, message, signature)) {
            Signature::Valid
        } else if id.is_some() && named.any(|key| key.id.is_some()) {
            Signature::Invalid
        } else {
            Signature::UnknownKey
        }
    }
}

impl Key {
    fn parse(json: &Value) -> Option<Key> {
        let bytes = |name: &str| decode(json[name].as_str()?);
        let signs = json["use"].as_str().is_none_or(|purpose| purpose == "sig")
            && json["key_ops"]
                .as_array()
                .is_none_or(|operations| operations.iter().any(|one| one == "verify"));
        let material = match (json["kty"].as_str()?, json["crv"].as_str()) {
            ("RSA", _) => {
                let n: Vec<u8> = bytes("n")?.into_iter().skip_while(|byte| *byte == 0).collect();
                Material::Rsa { n: RSA_BYTES.contains(&n.len()).then_some(n)?, e: bytes("e")? }
            }
            ("EC", Some("P-256")) => Material::P256 { x: bytes("x")?, y: bytes("y")? },
            ("EC", Some("P-384")) => Material::P384 { x: bytes("x")?, y: bytes("y")? },
            ("OKP", Some("Ed25519")) => Material::Ed25519 { x: bytes("x")? },
            _ => return None,
        };
        let algorithm = match json["alg"].as_str() {
            Some(name) => Some(Algorithm::named(name)?),
            None => None,
        };
        signs.then(|| Key { id: json["kid"].as_str().map(str::to_owned), algorithm, material })
    }

    fn verifies(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        match (&self.material, algorithm) {
            _ if self.algorithm.is_some_and(|only| only != algorithm) => false,
            (Material::Rsa { n, e }, Algorithm::Rsa(scheme)) => scheme.verify(n, e, message, signature),
            (Material::P256 { x, y }, Algorithm::Es256) => crypto::verify_es256(x, y, message, signature),
            (Material::P384 { x, y }, Algorithm::Es384) => crypto::verify_es384(x, y, message, signature),
            (Material::Ed25519 { x }, Algorithm::Ed25519) => crypto::verify_ed25519(x, message, signature),
            _ => false,
        }
    }
}

/// Base64 for URLs. Some providers pad it.
pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}
