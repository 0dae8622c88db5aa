//! The client's side of SCRAM (RFC 5802).

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use norn_env::crypto::Hash;
use norn_env::sync::Mutex;

/// The fewest iterations that Kafka permits.
pub const ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).expect("it is not zero");
/// The GS2 header: no channel binding and no authorization identity.
const HEADER: &str = "n,,";

/// The nonce that the client sends in its final message. The proof is computed correctly for each variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nonce {
    Servers,
    /// The nonce with the client's part prepended a second time, as librdkafka before 2.6.1 sends it.
    Repeated,
    /// The nonce of another exchange.
    Other,
    /// The nonce with arbitrary text prepended.
    Prefixed,
}

/// The inputs of PBKDF2: hash length, password, salt and iteration count.
type Derivation = (usize, String, Vec<u8>, NonZeroU32);

/// A cache of PBKDF2 results, which would otherwise take most of a seed's run time. Clones share it.
#[derive(Clone, Default)]
pub struct SaltedPasswords(Arc<Mutex<BTreeMap<Derivation, Vec<u8>>>>);

impl SaltedPasswords {
    pub fn get(&self, hash: Hash, password: &str, salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        let key = (hash.output_len(), password.to_owned(), salt.to_vec(), iterations);
        let mut known = self.0.lock();
        known.entry(key).or_insert_with(|| hash.pbkdf2(password.as_bytes(), salt, iterations)).clone()
    }
}

/// One exchange.
pub(super) struct Scram {
    pub hash: Hash,
    pub user: String,
    pub password: String,
    pub own_nonce: String,
    pub final_nonce: Nonce,
}

impl Scram {
    pub fn first(&self) -> String {
        format!("{HEADER}{}", self.first_bare())
    }

    fn first_bare(&self) -> String {
        format!("n={},r={}", self.user.replace('=', "=3D").replace(',', "=2C"), self.own_nonce)
    }

    /// Returns the client's final message, and the reply expected from a server that has the credential. Returns `None` if the
    /// challenge is malformed.
    pub fn response(&self, challenge: &str, salted: &SaltedPasswords) -> Option<(String, String)> {
        let field = |name: &str| challenge.split(',').find_map(|field| field.strip_prefix(name));
        let own = &self.own_nonce;
        let servers = field("r=")?.strip_prefix(own.as_str()).filter(|part| !part.is_empty())?;
        let nonce = match self.final_nonce {
            Nonce::Servers => format!("{own}{servers}"),
            Nonce::Repeated => format!("{own}{own}{servers}"),
            Nonce::Other => format!("{own}{}", "x".repeat(servers.len())),
            Nonce::Prefixed => format!("x{own}{servers}"),
        };
        let hash = self.hash;
        let salt = BASE64_STANDARD.decode(field("s=")?).ok()?;
        let iterations = field("i=")?.parse().ok()?;
        let salted = salted.get(hash, &self.password, &salt, iterations);
        let unproven = format!("c={},r={nonce}", BASE64_STANDARD.encode(HEADER));
        let signed = format!("{},{challenge},{unproven}", self.first_bare());
        let client_key = hash.hmac(&salted, b"Client Key");
        let signature = hash.hmac(&hash.digest(&client_key), signed.as_bytes());
        let proof: Vec<_> =
            client_key.iter().zip(signature).map(|(key, signature)| key ^ signature).collect();
        let verifier = hash.hmac(&hash.hmac(&salted, b"Server Key"), signed.as_bytes());
        Some((
            format!("{unproven},p={}", BASE64_STANDARD.encode(proof)),
            format!("v={}", BASE64_STANDARD.encode(verifier)),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_are_those_of_rfc_7677() {
        let user = "user".into();
        let password = "pencil".into();
        let own_nonce = "rOprNGfwEbeRWgbNEkqO".into();
        let scram = Scram { hash: Hash::Sha256, user, password, own_nonce, final_nonce: Nonce::Servers };
        assert_eq!(scram.first(), "n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let nonce = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let challenge = format!("{nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        let (last, verifier) = scram.response(&challenge, &SaltedPasswords::default()).unwrap();
        assert_eq!(last, format!("c=biws,{nonce},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        assert_eq!(verifier, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }
}
