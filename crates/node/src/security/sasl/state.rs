//! Decides what each request on a listener with SASL may do (Kafka's `SaslServerAuthenticator`, KIP-152, KIP-368). Pure.
//!
//! Before the login, only ApiVersions reaches a handler. SaslHandshake selects the mechanism. After its version 0 the
//! mechanism's messages are bare frames, and after version 1 they are SaslAuthenticate requests. A session with a lifetime is
//! renewed by the same exchange. Once it has expired, any other request closes the connection.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kafka_protocol::{
    messages::{
        ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
        SaslHandshakeResponse,
    },
    protocol::{Encodable, Request, StrBytes},
};
use norn_config::sasl::{Mechanism, SaslRules};
use norn_core::metadata::CredentialId;
use norn_protocol::{
    ErrorCode,
    request::{RequestError, RequestHead},
    response,
};

use super::exchange::{Check, Checked, Exchange, Failure, Identity, Outcome};

/// The maximum number of ApiVersions requests before the login: one in an unsupported version, and its retry.
const API_VERSIONS_MAX: u8 = 2;

/// The action to take for a request. Each response is a complete frame, including its size prefix.
#[derive(Debug)]
pub enum Step {
    /// The request goes to its handler.
    Serve,
    /// Make this check, and pass its result to [`Login::checked`] before the next request.
    Check(Check),
    /// Send this. The login goes on.
    Respond(Bytes),
    /// Send this. The client has logged in, or renewed its session.
    Accept(Bytes),
    /// The login has failed. Send the response after the delay. The connection stays open only for the client's acknowledgement.
    Reject { failure: Failure, response: Option<Bytes>, closes: bool },
    /// Send the last response of a rejected login, and close the connection.
    Close(Option<Bytes>),
    /// The session has expired: close the connection.
    Expire,
}

/// The outcome of the latest login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    pub user: String,
    pub mechanism: Mechanism,
    /// The stored credential of the login, if any.
    pub credential: Option<CredentialId>,
    /// The expiry time, measured from the start of the connection like every `now` in this module.
    pub expires_at: Option<Duration>,
}

/// The state of one connection.
pub struct Login {
    rules: Arc<SaslRules>,
    phase: Phase,
    /// What the latest handshake has selected.
    selected: Option<Selected>,
    /// The request that the next response belongs to; `None` for a bare frame.
    requested: Option<RequestInfo>,
    session: Option<Session>,
}

enum Phase {
    /// No handshake has arrived yet.
    Handshake {
        api_versions: u8,
    },
    Exchanging(Exchange),
    /// The client has to acknowledge a refusal, and then gets this error message.
    Refused(String),
    Serving,
    Ended,
}

#[derive(Clone, Copy)]
struct Selected {
    mechanism: Mechanism,
    lifetime_max: Option<Duration>,
    /// Whether messages are frames of their own, without a request's header.
    is_bare: bool,
}

#[derive(Clone, Copy)]
struct RequestInfo {
    key: ApiKey,
    version: i16,
    correlation: i32,
}

impl Login {
    pub fn new(rules: Arc<SaslRules>) -> Login {
        Login {
            rules,
            phase: Phase::Handshake { api_versions: 0 },
            selected: None,
            requested: None,
            session: None,
        }
    }

    /// `None` before the first login.
    pub fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }

    /// The mechanism of the latest handshake.
    pub fn mechanism(&self) -> Option<Mechanism> {
        self.selected.map(|selected| selected.mechanism)
    }

    /// Takes the connection's next frame, without its size.
    pub fn request(&mut self, frame: &Bytes, now: Duration) -> Step {
        match std::mem::replace(&mut self.phase, Phase::Ended) {
            Phase::Serving => self.in_session(frame, now),
            Phase::Handshake { api_versions }
                if is(frame, ApiKey::ApiVersions) && api_versions < API_VERSIONS_MAX =>
            {
                self.phase = Phase::Handshake { api_versions: api_versions + 1 };
                Step::Serve
            }
            Phase::Handshake { .. } => self.handshake(frame),
            Phase::Exchanging(exchange) => match self.message(frame) {
                Ok(message) => self.exchange(exchange, &message, now),
                Err(reason) => violation(reason),
            },
            Phase::Refused(message) => {
                Step::Close(self.message(frame).ok().and_then(|_| self.error(message)))
            }
            Phase::Ended => Step::Close(None),
        }
    }

    /// Takes the result of [`Step::Check`].
    ///
    /// # Panics
    /// If no check is under way, or if the result is that of another kind of check.
    pub fn checked(&mut self, checked: Checked, now: Duration) -> Step {
        let Phase::Exchanging(exchange) = std::mem::replace(&mut self.phase, Phase::Ended) else {
            panic!("a credential check can only complete during a SASL exchange")
        };
        self.proceed(exchange.checked(checked), now)
    }

    fn in_session(&mut self, frame: &Bytes, now: Duration) -> Step {
        let expires_at = self.session.as_ref().and_then(|session| session.expires_at);
        // Other handshakes go to the handler, which rejects them. After a version 0 handshake, bare frames could not be
        // distinguished from requests.
        if expires_at.is_some() && is(frame, ApiKey::SaslHandshake) && frame.get(2..4) != Some(&[0, 0][..]) {
            return self.handshake(frame);
        }
        if expires_at.is_some_and(|at| now >= at) {
            return Step::Expire;
        }
        self.phase = Phase::Serving;
        Step::Serve
    }

    fn handshake(&mut self, frame: &Bytes) -> Step {
        let (requested, request) = match self.decode::<SaslHandshakeRequest>(frame, ApiKey::SaslHandshake) {
            Ok(decoded) => decoded,
            Err(reason) => return violation(reason),
        };
        let names: Vec<_> = self.rules.mechanisms.iter().map(|(mechanism, _)| mechanism.name()).collect();
        let response = SaslHandshakeResponse::default()
            .with_mechanisms(names.iter().map(|name| StrBytes::from_static_str(name)).collect());
        let Some((mechanism, lifetime_max)) = self.rules.enabled(request.mechanism.as_str()) else {
            let wanted: String = request.mechanism.chars().take(40).collect();
            let reason = format!(
                "the client requested the mechanism {wanted:?}, but the listener offers {}",
                names.join(", ")
            );
            let reply =
                requested.response(&response.with_error_code(ErrorCode::UnsupportedSaslMechanism.code()));
            return Step::Reject { failure: Failure::new(None, reason), response: Some(reply), closes: true };
        };
        self.selected = Some(Selected { mechanism, lifetime_max, is_bare: requested.version == 0 });
        self.phase = Phase::Exchanging(Exchange::FirstMessage(mechanism));
        Step::Respond(requested.response(&response))
    }

    /// The mechanism's message in a frame.
    fn message(&mut self, frame: &Bytes) -> Result<Bytes, String> {
        self.requested = None;
        if self.selected.is_some_and(|selected| selected.is_bare) {
            return Ok(frame.clone());
        }
        let (requested, request) = self.decode::<SaslAuthenticateRequest>(frame, ApiKey::SaslAuthenticate)?;
        self.requested = Some(requested);
        Ok(request.auth_bytes)
    }

    /// The request in a frame, which must be of this API.
    fn decode<R: Request>(&self, frame: &Bytes, key: ApiKey) -> Result<(RequestInfo, R), String> {
        if frame.len() > self.rules.request_bytes_max {
            return Err(format!("a request of {} bytes exceeds sasl.server.max.receive.size", frame.len()));
        }
        if !is(frame, key) {
            let sent = frame.first_chunk().and_then(|key| ApiKey::try_from(i16::from_be_bytes(*key)).ok());
            let sent = sent.map_or("an unknown request".to_owned(), |sent| format!("{sent:?}"));
            return Err(format!(
                "the client has sent {sent} instead of {key:?}; check its security.protocol"
            ));
        }

        // Do not pass on the decoder's own error text, which might quote a password.
        let malformed = |error: RequestError| match error {
            RequestError::Version { .. } => error.to_string(),
            _ => format!("the client's {key:?} request is malformed"),
        };
        let head = RequestHead::parse(frame.clone()).map_err(malformed)?;
        let request = head.decode_body().map_err(malformed)?;
        Ok((RequestInfo { key, version: head.version, correlation: head.correlation }, request))
    }

    fn exchange(&mut self, exchange: Exchange, message: &[u8], now: Duration) -> Step {
        match &self.session {
            Some(session) if Some(session.mechanism) != self.mechanism() => {
                let reason = format!(
                    "a session of {} cannot be renewed with another mechanism",
                    session.mechanism.name()
                );
                self.reject(Failure::new(Some(session.user.clone()), reason))
            }
            _ => self.proceed(exchange.message(message), now),
        }
    }

    fn proceed(&mut self, outcome: Outcome, now: Duration) -> Step {
        match outcome {
            Outcome::Check(exchange, check) => {
                self.phase = Phase::Exchanging(exchange);
                Step::Check(check)
            }
            Outcome::Challenge(exchange, message) => {
                self.phase = Phase::Exchanging(exchange);
                Step::Respond(self.response(message, None))
            }
            Outcome::Success(identity, message) => self.accept(identity, message, now),
            Outcome::Failure(failure) => self.reject(failure),
            Outcome::Refusal(failure, message) => {
                self.phase = Phase::Refused(failure.message.clone());
                Step::Reject { failure, response: Some(self.response(message, None)), closes: false }
            }
        }
    }

    fn accept(&mut self, identity: Identity, message: Vec<u8>, now: Duration) -> Step {
        let Identity { user, credential, valid_for } = identity;
        let Selected { mechanism, lifetime_max, .. } =
            self.selected.expect("an exchange follows a handshake");
        if self.session.as_ref().is_some_and(|session| session.user != user) {
            return self
                .reject(Failure::new(Some(user), "a session cannot be renewed as another user".to_owned()));
        }
        let lifetime = valid_for.into_iter().chain(lifetime_max).min();
        let expires_at = lifetime.map(|lifetime| now.saturating_add(lifetime));
        self.session = Some(Session { user, mechanism, credential, expires_at });
        self.phase = Phase::Serving;
        Step::Accept(self.response(message, lifetime))
    }

    fn reject(&self, failure: Failure) -> Step {
        Step::Reject { response: self.error(failure.message.clone()), failure, closes: true }
    }

    /// The frame for a message of the mechanism.
    fn response(&self, message: Vec<u8>, lifetime: Option<Duration>) -> Bytes {
        let Some(requested) = self.requested else {
            return [&(message.len() as u32).to_be_bytes()[..], &message[..]].concat().into();
        };
        // Report at least 1 ms, because clients read 0 as a session that never expires.
        let lifetime = match lifetime {
            Some(lifetime) if requested.version >= 1 => Some(lifetime.as_millis().max(1)),
            _ => None,
        };
        let response = SaslAuthenticateResponse::default()
            .with_error_message(None)
            .with_auth_bytes(message.into())
            .with_session_lifetime_ms(lifetime.map_or(0, |ms| i64::try_from(ms).unwrap_or(i64::MAX)));
        requested.response(&response)
    }

    /// Returns the frame that reports a failed login, or `None` if the exchange uses bare frames.
    fn error(&self, message: String) -> Option<Bytes> {
        let response = SaslAuthenticateResponse::default()
            .with_error_code(ErrorCode::SaslAuthenticationFailed.code())
            .with_error_message(Some(StrBytes::from_string(message)));
        Some(self.requested?.response(&response))
    }
}

impl RequestInfo {
    fn response(self, body: &impl Encodable) -> Bytes {
        let encoded = response::encode(self.correlation, self.key, self.version, body);
        encoded.expect("the version is supported, and no text of the client is in an error message")
    }
}

/// Whether a frame is a request of this API.
fn is(frame: &[u8], key: ApiKey) -> bool {
    frame.starts_with(&(key as i16).to_be_bytes())
}

/// Rejects a client that does not follow the protocol. It would not understand a response.
fn violation(reason: String) -> Step {
    Step::Reject { failure: Failure::new(None, reason), response: None, closes: true }
}
