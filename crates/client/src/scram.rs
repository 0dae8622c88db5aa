//! The client's messages of SCRAM (RFC 5802), without channel binding. Like Kafka's clients, it does not normalise the password.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use norn_config::sasl::scram_hash;
use norn_core::metadata::ScramMechanism;
use norn_env::crypto;

/// The accepted iteration counts. Fewer would let a fake broker guess the password cheaply, and more would take the client
/// minutes.
const ITERATIONS: RangeInclusive<u32> = 4096..=1 << 20;
/// `n,,` in Base64: no channel binding, and no other identity.
const HEADER: &str = "biws";

/// Why a broker's message is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    #[error("the broker's SCRAM message is malformed, or has the wrong nonce")]
    Malformed,
    #[error("the broker asks for {0} iterations, and this client accepts 4096 to 1048576")]
    Iterations(u32),
    #[error("the broker could not prove that it knows this user's credential; is it the right broker?")]
    Unproven,
}

/// The key that a password gives with this salt.
pub fn salted_password(
    mechanism: ScramMechanism,
    password: &[u8],
    salt: &[u8],
    iterations: NonZeroU32,
) -> Vec<u8> {
    scram_hash(mechanism).pbkdf2(password, salt, iterations)
}

/// A client that has sent its first message.
pub struct Scram {
    mechanism: ScramMechanism,
    nonce: String,
    /// The first message without its header.
    first: String,
}

/// A client that has sent its proof.
pub struct Proven {
    server_signature: Vec<u8>,
}

impl Scram {
    /// Starts an exchange, and returns its first message too. `nonce` must not contain a comma.
    pub fn begin(mechanism: ScramMechanism, user: &str, nonce: String) -> (Scram, Vec<u8>) {
        let first = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        let message = format!("n,,{first}").into_bytes();
        (Scram { mechanism, nonce, first }, message)
    }

    /// Answers the broker's first message with the proof.
    pub fn prove(&self, challenge: &[u8], password: &[u8]) -> Result<(Proven, Vec<u8>), ScramError> {
        let challenge = std::str::from_utf8(challenge).map_err(|_| ScramError::Malformed)?;
        let (nonce, salt, iterations) = parse_challenge(challenge)
            .filter(|(nonce, ..)| nonce.starts_with(&self.nonce))
            .ok_or(ScramError::Malformed)?;
        let accepted = NonZeroU32::new(iterations).filter(|count| ITERATIONS.contains(&count.get()));
        let salted = salted_password(
            self.mechanism,
            password,
            &salt,
            accepted.ok_or(ScramError::Iterations(iterations))?,
        );
        let hash = scram_hash(self.mechanism);
        let unproven = format!("c={HEADER},r={nonce}");
        let signed = format!("{},{challenge},{unproven}", self.first);
        let client_key = hash.hmac(&salted, b"Client Key");
        let signature = hash.hmac(&hash.digest(&client_key), signed.as_bytes());
        let proof: Vec<u8> =
            client_key.iter().zip(signature).map(|(key, signature)| key ^ signature).collect();
        let server_signature = hash.hmac(&hash.hmac(&salted, b"Server Key"), signed.as_bytes());
        Ok((Proven { server_signature }, format!("{unproven},p={}", STANDARD.encode(proof)).into_bytes()))
    }
}

impl Proven {
    /// Checks the broker's last message.
    pub fn verify(&self, outcome: &[u8]) -> Result<(), ScramError> {
        let field = outcome.split(|byte| *byte == b',').next().and_then(|field| field.strip_prefix(b"v="));
        match field.and_then(|signature| STANDARD.decode(signature).ok()) {
            Some(signature) if crypto::equal(&signature, &self.server_signature) => Ok(()),
            _ => Err(ScramError::Unproven),
        }
    }
}

/// The nonce, the salt and the iterations.
fn parse_challenge(challenge: &str) -> Option<(&str, Vec<u8>, u32)> {
    let mut fields = challenge.split(',');
    let nonce = fields.next()?.strip_prefix("r=")?;
    let salt = STANDARD.decode(fields.next()?.strip_prefix("s=")?).ok()?;
    Some((nonce, salt, fields.next()?.strip_prefix("i=")?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHALLENGE: &str =
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";

    fn begun() -> (Scram, Vec<u8>) {
        Scram::begin(ScramMechanism::Sha256, "user", "rOprNGfwEbeRWgbNEkqO".to_owned())
    }

    #[test]
    fn the_messages_are_those_of_rfc_7677() {
        let (scram, first) = begun();
        assert_eq!(first, b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let (proven, last) = scram.prove(CHALLENGE.as_bytes(), b"pencil").unwrap();
        assert!(last.ends_with(b"$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        assert_eq!(proven.verify(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="), Ok(()));
        assert_eq!(
            proven.verify(b"v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="),
            Err(ScramError::Unproven)
        );
        assert_eq!(proven.verify(b""), Err(ScramError::Unproven));
    }

    #[test]
    fn another_nonce_and_few_iterations_get_no_proof() {
        let error =
            |from, to| begun().0.prove(CHALLENGE.replace::<&str>(from, to).as_bytes(), b"pencil").err();
        assert_eq!(error("r=rO", "r=xO"), Some(ScramError::Malformed));
        assert_eq!(error("4096", "1"), Some(ScramError::Iterations(1)));
    }
}
