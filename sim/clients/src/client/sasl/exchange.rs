//! The frames of one login, from its handshake to its outcome.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, SaslAuthenticateRequest, SaslHandshakeRequest};
use norn_env::clock::{self, Instant};
use norn_env::crypto::Hash;
use norn_env::rand;

use super::login::{Framing, Login, Mechanism};
use super::scram::Scram;
use crate::client::error::CallError;
use crate::client::wire::{decode_response, encode_request};

const CLIENT_ID: &str = "login";
/// The fraction of a session's lifetime after which the client re-authenticates. The rest is left for the requests in flight.
const RENEWED_AFTER: f64 = 0.4;
/// The separator of OAUTHBEARER fields. Sent alone, it acknowledges an error.
const SEPARATOR: &str = "\x01";

/// A login that has succeeded.
pub struct Session {
    pub login: Login,
    /// When the client logs in again, before its next request.
    pub renew_at: Option<Instant>,
}

/// The response that the client expects next.
enum Awaited {
    Handshake,
    Challenge(Scram),
    /// The broker's final token, which must equal this string.
    Last(String),
    /// The error that follows the report of an invalid bearer token.
    Error,
}

/// A login in progress. The caller sends each [`Self::request`], and passes its response to [`Self::take`].
pub struct Exchange {
    login: Login,
    awaited: Awaited,
    token: String,
}

impl Exchange {
    pub fn new(login: Login) -> Self {
        Self { login, awaited: Awaited::Handshake, token: String::new() }
    }

    /// The key and the version of the next request; `None` for a raw token.
    pub fn api(&self) -> Option<(i16, i16)> {
        match (&self.awaited, self.login.framing) {
            (Awaited::Handshake, framing) => {
                Some((ApiKey::SaslHandshake as i16, i16::from(framing != Framing::Raw)))
            }
            (_, Framing::Raw) => None,
            (_, Framing::Requests(version)) => Some((ApiKey::SaslAuthenticate as i16, version)),
        }
    }

    /// Returns the next frame, including its size prefix.
    pub fn request(&self, correlation: i32) -> Result<Bytes, CallError> {
        let token = self.token.as_bytes();
        let frame = match (self.api(), &self.awaited) {
            (None, _) => Ok([&(token.len() as u32).to_be_bytes()[..], token].concat().into()),
            (Some((_, version)), Awaited::Handshake) => {
                let request =
                    SaslHandshakeRequest::default().with_mechanism(self.login.mechanism.name().into());
                encode_request(correlation, version, CLIENT_ID, &request)
            }
            (Some((_, version)), _) => {
                let request =
                    SaslAuthenticateRequest::default().with_auth_bytes(Bytes::copy_from_slice(token));
                encode_request(correlation, version, CLIENT_ID, &request)
            }
        };
        frame.map_err(CallError::Malformed)
    }

    /// Handles a response frame without its size prefix. Returns the session once the login is complete.
    pub fn take(&mut self, frame: Bytes) -> Result<Option<Session>, CallError> {
        let (token, lifetime_ms) = self.decode(frame)?;
        let token = String::from_utf8_lossy(&token);
        let unexpected = || CallError::Malformed(format!("a login received the unexpected token {token:?}"));
        (self.token, self.awaited) = match &self.awaited {
            Awaited::Handshake => self.first(),
            Awaited::Challenge(scram) => {
                let (last, verifier) = scram.response(&token, &self.login.salted).ok_or_else(unexpected)?;
                (last, Awaited::Last(verifier))
            }
            Awaited::Last(expected) if *expected == token => {
                let lasts = Duration::from_millis(lifetime_ms.unsigned_abs()).mul_f64(RENEWED_AFTER);
                let renew_at = (self.login.renews && lifetime_ms > 0).then(|| clock::now() + lasts);
                return Ok(Some(Session { login: self.login.clone(), renew_at }));
            }
            Awaited::Last(_) if self.login.mechanism == Mechanism::Oauthbearer => {
                (SEPARATOR.to_owned(), Awaited::Error)
            }
            Awaited::Last(_) | Awaited::Error => return Err(unexpected()),
        };
        Ok(None)
    }

    /// The token in a response, and the lifetime of the session.
    fn decode(&self, frame: Bytes) -> Result<(Bytes, i64), CallError> {
        let (error, token, lifetime_ms) = match (self.api(), &self.awaited) {
            (None, _) => (0, frame, 0),
            (Some((_, version)), Awaited::Handshake) => {
                let response = decode_response::<SaslHandshakeRequest>(version, frame);
                (response.map_err(CallError::Malformed)?.error_code, Bytes::new(), 0)
            }
            (Some((_, version)), _) => {
                let response = decode_response::<SaslAuthenticateRequest>(version, frame)
                    .map_err(CallError::Malformed)?;
                (response.error_code, response.auth_bytes, response.session_lifetime_ms)
            }
        };
        match error {
            0 => Ok((token, lifetime_ms)),
            error => Err(CallError::LoginRefused(error)),
        }
    }

    fn first(&self) -> (String, Awaited) {
        let Login { user, secret, mechanism, nonce, .. } = self.login.clone();
        let hash = match mechanism {
            Mechanism::Plain => return (format!("\0{user}\0{secret}"), Awaited::Last(String::new())),
            Mechanism::Oauthbearer => {
                let token = format!("n,,{SEPARATOR}auth=Bearer {secret}{SEPARATOR}{SEPARATOR}");
                return (token, Awaited::Last(String::new()));
            }
            Mechanism::ScramSha256 => Hash::Sha256,
            Mechanism::ScramSha512 => Hash::Sha512,
        };
        let own_nonce = format!("{:016x}", rand::u64());
        let scram = Scram { hash, user, password: secret, own_nonce, final_nonce: nonce };
        (scram.first(), Awaited::Challenge(scram))
    }
}
