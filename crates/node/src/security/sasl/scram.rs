//! SCRAM (RFC 5802): the derivation of credentials, and the server's side of the exchange. Pure. As in Kafka, passwords are
//! taken as UTF-8 without normalisation.

use std::num::NonZeroU32;

use base64::{Engine, engine::general_purpose::STANDARD};
use norn_config::sasl::scram_hash;
use norn_core::metadata::{ScramCredential, ScramMechanism};
use norn_env::crypto::{Hash, equal};

/// The longest message. The exchange keeps the first one, for a client that has not logged in.
const MESSAGE_BYTES_MAX: usize = 4096;
/// The length of the salts that the broker chooses.
pub(super) const SALT_BYTES: usize = 32;

/// The credential for a salted password, which is what AlterUserScramCredentials carries.
pub fn credential_of_salted(
    mechanism: ScramMechanism,
    salted_password: &[u8],
    salt: &[u8],
    iterations: u32,
) -> ScramCredential {
    let hash = scram_hash(mechanism);
    ScramCredential {
        salt: salt.to_vec(),
        stored_key: hash.digest(&hash.hmac(salted_password, b"Client Key")),
        server_key: hash.hmac(salted_password, b"Server Key"),
        iterations,
    }
}

/// The credential for a password. It takes milliseconds.
pub fn credential_of(
    mechanism: ScramMechanism,
    password: &str,
    salt: &[u8],
    iterations: u32,
) -> ScramCredential {
    let rounds = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
    let salted_password = scram_hash(mechanism).pbkdf2(password.as_bytes(), salt, rounds);
    credential_of_salted(mechanism, &salted_password, salt, iterations)
}

/// Returns a fake credential for an unknown user, whose login then fails like one with a wrong password. The salt is derived from
/// `key` and the name, since a changing salt would reveal that the user is unknown.
pub(super) fn false_credential(mechanism: ScramMechanism, key: &[u8], user: &str) -> ScramCredential {
    let mut salt = scram_hash(mechanism).hmac(key, user.as_bytes());
    salt.truncate(SALT_BYTES);
    let unmatched = vec![0; mechanism.key_bytes()];
    let iterations = ScramCredential::ITERATIONS_MIN;
    ScramCredential { salt, stored_key: unmatched.clone(), server_key: unmatched, iterations }
}

/// The client's first message.
pub(super) struct ClientFirst {
    pub user: String,
    header: String,
    /// The message without its header.
    bare: String,
    nonce: String,
}

impl ClientFirst {
    /// The error says what is wrong with the message.
    pub fn parse(message: &[u8]) -> Result<ClientFirst, &'static str> {
        let message = text(message)?;
        let (acts_as, bare) = gs2_header(message)?;
        let mut attributes = bare.split(',');
        let user = unescape(attribute(attributes.next(), "n=").ok_or("it names no user")?)?;
        let nonce = attribute(attributes.next(), "r=")
            .filter(|nonce| nonce.bytes().all(|byte| byte.is_ascii_graphic()));
        let nonce = nonce.ok_or("it has no nonce")?.to_owned();
        if attributes.any(|extension| extension.eq_ignore_ascii_case("tokenauth=true")) {
            return Err("Norn has no delegation tokens");
        }
        if acts_as.is_some_and(|other| other != user) {
            return Err("the authorization id differs from the user");
        }
        let header = message[..message.len() - bare.len()].to_owned();
        Ok(ClientFirst { user, header, bare: bare.to_owned(), nonce })
    }
}

/// An exchange that waits for the client's proof.
pub(super) struct Challenge {
    hash: Hash,
    pub first: ClientFirst,
    credential: ScramCredential,
    /// The client's nonce, followed by the server's.
    nonce: String,
    /// The server's first message.
    pub message: String,
}

/// Why the client's final message is rejected.
pub(super) enum ProofError {
    Malformed(&'static str),
    Wrong,
}

impl Challenge {
    pub fn new(
        mechanism: ScramMechanism,
        first: ClientFirst,
        credential: ScramCredential,
        nonce: &str,
    ) -> Self {
        let nonce = format!("{}{nonce}", first.nonce);
        let message =
            format!("r={nonce},s={},i={}", STANDARD.encode(&credential.salt), credential.iterations);
        Challenge { hash: scram_hash(mechanism), first, credential, nonce, message }
    }

    /// Checks the client's final message, and returns the server's.
    pub fn verify(&self, message: &[u8]) -> Result<String, ProofError> {
        let (signed, proof) = self.parse_final(message).map_err(ProofError::Malformed)?;
        let signed = format!("{},{},{signed}", self.first.bare, self.message);
        let signature = self.hash.hmac(&self.credential.stored_key, signed.as_bytes());
        let client_key: Vec<u8> =
            proof.iter().zip(&signature).map(|(proof, signature)| proof ^ signature).collect();
        if proof.len() != signature.len()
            || !equal(&self.hash.digest(&client_key), &self.credential.stored_key)
        {
            return Err(ProofError::Wrong);
        }
        Ok(format!("v={}", STANDARD.encode(self.hash.hmac(&self.credential.server_key, signed.as_bytes()))))
    }

    /// The message without its proof, and the proof.
    fn parse_final<'a>(&self, message: &'a [u8]) -> Result<(&'a str, Vec<u8>), &'static str> {
        let (signed, proof) = text(message)?.rsplit_once(",p=").ok_or("it has no proof")?;
        let mut attributes = signed.split(',');
        if attribute(attributes.next(), "c=") != Some(STANDARD.encode(&self.first.header).as_str()) {
            return Err("it does not repeat the header of the first message");
        }
        let nonce = attribute(attributes.next(), "r=").ok_or("it has no nonce")?;
        // librdkafka before 2.6.1 prepends its own nonce a second time.
        if nonce != self.nonce && nonce.strip_prefix(self.first.nonce.as_str()) != Some(self.nonce.as_str()) {
            return Err("its nonce is not the server's");
        }
        Ok((signed, STANDARD.decode(proof).map_err(|_| "its proof is not base64")?))
    }
}

fn text(message: &[u8]) -> Result<&str, &'static str> {
    if message.len() > MESSAGE_BYTES_MAX {
        return Err("it is too long");
    }
    std::str::from_utf8(message).map_err(|_| "it is not UTF-8")
}

/// The value of an attribute, unless it is empty or has another name.
fn attribute<'a>(text: Option<&'a str>, name: &str) -> Option<&'a str> {
    text?.strip_prefix(name).filter(|value| !value.is_empty())
}

/// Splits off the header of RFC 5801, which OAUTHBEARER has too. Returns its authorization id, and the rest of the message.
pub(super) fn gs2_header(message: &str) -> Result<(Option<String>, &str), &'static str> {
    let rest = message.strip_prefix("n,").or_else(|| message.strip_prefix("y,"));
    let header = rest.and_then(|rest| rest.split_once(','));
    match header.ok_or("it has no header, or asks for channel binding")? {
        ("", rest) => Ok((None, rest)),
        (acts_as, rest) => {
            Ok((Some(unescape(attribute(Some(acts_as), "a=").ok_or("its header is malformed")?)?), rest))
        }
    }
}

/// A name whose commas and equals signs are escaped.
fn unescape(escaped: &str) -> Result<String, &'static str> {
    let mut parts = escaped.split('=');
    let mut name = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (sign, rest) = match part.split_at_checked(2) {
            Some(("2C", rest)) => (',', rest),
            Some(("3D", rest)) => ('=', rest),
            _ => return Err("a name has an = that is not escaped"),
        };
        name.push(sign);
        name.push_str(rest);
    }
    Ok(name)
}
