//! Hashes, signatures and the primitives of TLS. This is the only module that names `ring`, so that another library can take its
//! place.

use std::num::NonZeroU32;

use ring::{digest, hmac, pbkdf2, signature};
use rustls::crypto::{CryptoProvider, GetRandomFailed, SecureRandom};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use subtle::ConstantTimeEq;

use crate::clock::{self, Duration};

/// The length of a coordinate on the curve P-256.
const P256_COORDINATE_LEN: usize = 32;
const P384_COORDINATE_LEN: usize = 48;

/// A hash function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hash {
    /// SHA-1, only for formats that prescribe it.
    Sha1,
    Sha256,
    Sha512,
}

impl Hash {
    fn hmac_algorithm(self) -> hmac::Algorithm {
        match self {
            Hash::Sha1 => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            Hash::Sha256 => hmac::HMAC_SHA256,
            Hash::Sha512 => hmac::HMAC_SHA512,
        }
    }

    /// The length of each result, in bytes.
    pub fn output_len(self) -> usize {
        self.hmac_algorithm().digest_algorithm().output_len()
    }

    pub fn digest(self, data: &[u8]) -> Vec<u8> {
        digest::digest(self.hmac_algorithm().digest_algorithm(), data).as_ref().to_vec()
    }

    pub fn hmac(self, key: &[u8], data: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.hmac_algorithm(), key), data).as_ref().to_vec()
    }

    /// PBKDF2 with the HMAC of this hash. Thousands of iterations take milliseconds: see [`crate::task::blocking`].
    pub fn pbkdf2(self, password: &[u8], salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        let algorithm = match self {
            Hash::Sha1 => pbkdf2::PBKDF2_HMAC_SHA1,
            Hash::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Hash::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut derived = vec![0; self.output_len()];
        pbkdf2::derive(algorithm, iterations, salt, password, &mut derived);
        derived
    }
}

/// Compares two secrets, in a time that depends only on their lengths.
pub fn equal(a: &[u8], b: &[u8]) -> bool {
    a.ct_eq(b).into()
}

/// Fills `buf` with random bytes for salts and nonces. They come from the kernel in production, and from the node's random stream
/// in simulation.
pub fn fill_random(buf: &mut [u8]) {
    crate::rand::fill(buf);
}

/// The padding and the hash of an RSA signature, by their names in a JWT: RS is RSASSA-PKCS1-v1_5, and PS is RSASSA-PSS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RsaScheme {
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
}

impl RsaScheme {
    /// Verifies a signature. The modulus `n` and the exponent `e` are big endian. The key must have 2048 to 8192 bits.
    pub fn verify(self, n: &[u8], e: &[u8], message: &[u8], signature: &[u8]) -> bool {
        let parameters = match self {
            RsaScheme::Rs256 => &signature::RSA_PKCS1_2048_8192_SHA256,
            RsaScheme::Rs384 => &signature::RSA_PKCS1_2048_8192_SHA384,
            RsaScheme::Rs512 => &signature::RSA_PKCS1_2048_8192_SHA512,
            RsaScheme::Ps256 => &signature::RSA_PSS_2048_8192_SHA256,
            RsaScheme::Ps384 => &signature::RSA_PSS_2048_8192_SHA384,
            RsaScheme::Ps512 => &signature::RSA_PSS_2048_8192_SHA512,
        };
        rsa_key(n, e).verify(parameters, message, signature).is_ok()
    }
}

fn rsa_key<'a>(n: &'a [u8], e: &'a [u8]) -> signature::RsaPublicKeyComponents<&'a [u8]> {
    signature::RsaPublicKeyComponents { n: without_leading_zeros(n), e: without_leading_zeros(e) }
}

fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// Verifies an ECDSA signature on P-256 with SHA-256. The signature is r and s in 32 bytes each, as in a JWT.
pub fn verify_es256(x: &[u8], y: &[u8], message: &[u8], signature: &[u8]) -> bool {
    point(x, y, P256_COORDINATE_LEN)
        .is_some_and(|key| verify(&signature::ECDSA_P256_SHA256_FIXED, &key, message, signature))
}

/// Like [`verify_es256`], on P-384 with SHA-384.
pub fn verify_es384(x: &[u8], y: &[u8], message: &[u8], signature: &[u8]) -> bool {
    point(x, y, P384_COORDINATE_LEN)
        .is_some_and(|key| verify(&signature::ECDSA_P384_SHA384_FIXED, &key, message, signature))
}

/// Verifies an EdDSA signature with a public key of 32 bytes.
pub fn verify_ed25519(key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    verify(&signature::ED25519, key, message, signature)
}

fn verify(
    algorithm: &'static dyn signature::VerificationAlgorithm,
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    signature::UnparsedPublicKey::new(algorithm, key).verify(message, signature).is_ok()
}

/// A point in the uncompressed form of SEC 1. `None` if a coordinate is too long.
fn point(x: &[u8], y: &[u8], coordinate_len: usize) -> Option<Vec<u8>> {
    let mut point = vec![4];
    for coordinate in [x, y].map(without_leading_zeros) {
        point.resize(point.len() + coordinate_len.checked_sub(coordinate.len())?, 0);
        point.extend_from_slice(coordinate);
    }
    Some(point)
}

/// The primitives for `rustls`. Nothing installs them as the default of the process.
#[allow(deprecated, reason = "ring lacks post-quantum algorithms, as do Kafka's clients")]
pub fn provider() -> CryptoProvider {
    CryptoProvider { secure_random: &NodeRandom, ..rustls::crypto::ring::default_provider() }
}

#[derive(Debug)]
struct NodeRandom;

impl SecureRandom for NodeRandom {
    fn fill(&self, buf: &mut [u8]) -> Result<(), GetRandomFailed> {
        fill_random(buf);
        Ok(())
    }
}

/// The current node's wall clock, which is used to check certificate expiry.
#[derive(Debug)]
pub(crate) struct WallClock;

impl WallClock {
    pub(crate) fn now() -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_millis(clock::wall_ms().try_into().unwrap_or(0)))
    }
}

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(WallClock::now())
    }
}

#[cfg(test)]
mod tests {
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};

    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// FIPS 180, RFC 4231 and RFC 6070.
    #[test]
    fn results_begin_as_the_published_ones() {
        assert!(hex(&Hash::Sha1.digest(b"abc")).starts_with("a9993e364706816a"));
        assert!(hex(&Hash::Sha256.digest(b"abc")).starts_with("ba7816bf8f01cfea"));
        assert!(hex(&Hash::Sha512.digest(b"abc")).starts_with("ddaf35a193617aba"));
        let data = b"what do ya want for nothing?";
        assert!(hex(&Hash::Sha256.hmac(b"Jefe", data)).starts_with("5bdcc146bf60754e"));
        assert!(hex(&Hash::Sha512.hmac(b"Jefe", data)).starts_with("164b7a7bfcf819e2"));
        let derived = Hash::Sha1.pbkdf2(b"password", b"salt", NonZeroU32::new(2).unwrap());
        assert_eq!(hex(&derived), "ea6c014dc72d6f8ccd1ed92ace1d41f0d8de8957");
    }

    #[test]
    fn a_prefix_is_not_equal() {
        assert!(equal(b"abc", b"abc") && !equal(b"abc", b"abd") && !equal(b"abc", b"ab"));
    }

    #[test]
    fn a_signature_holds_only_for_its_message() {
        crate::testing::run(|| async {
            let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
            let random = SystemRandom::new();
            let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
            let pair = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap();
            let (x, y) = pair.public_key().as_ref()[1..].split_at(P256_COORDINATE_LEN);
            let signature = pair.sign(&random, b"a").unwrap();
            assert!(verify_es256(x, y, b"a", signature.as_ref()));
            assert!(verify_es256(&[&[0u8][..], x].concat(), y, b"a", signature.as_ref()));
            assert!(!verify_es256(x, y, b"b", signature.as_ref()));
            assert!(!verify_es256(&[&[1u8][..], x].concat(), y, b"a", signature.as_ref()));
            assert!(!RsaScheme::Rs256.verify(&[], &[0], b"a", &[]));
            assert!(!RsaScheme::Ps256.verify(&[0; 256], &[3], b"a", &[0; 256]));
        });
    }
}
