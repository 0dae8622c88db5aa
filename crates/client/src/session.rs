//! A connection to one broker that is logged in, and that respects the broker's throttling.
//!
//! Before the SASL session expires, the connection is replaced by a new one. The client keeps no state on a connection, and a new
//! login works with every broker and mechanism.

use bytes::Bytes;
use kafka_protocol::messages::{FetchRequest, FetchResponse, SaslAuthenticateRequest, SaslHandshakeRequest};
use kafka_protocol::protocol::Request;
use norn_env::budget::{Budget, Permit};
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::{ErrorCode, StrBytes};

use super::channel::Channel;
use super::connector::Connector;
use super::deadline::response_timeout;
use super::error::ClientError;
use super::login::{Login, LoginError};

/// The cap on a session's lifetime. A broker may name a lifetime that would overflow an `Instant`.
const SESSION_MAX: Duration = Duration::from_secs(24 * 3600);
const MAY_NEED_LOGIN: &str = "its listener probably expects a login: pass --command-config with security.protocol=SASL_SSL or \
                              SASL_PLAINTEXT, sasl.mechanism and sasl.jaas.config";

/// An open connection.
pub(super) struct Session {
    channel: Channel,
    settings: Connector,
    /// When half of the session's lifetime has passed.
    renew_at: Option<Instant>,
    /// The end of the throttle time, before which the broker handles no request.
    throttled_until: Option<Instant>,
}

impl Session {
    /// Connects to `host:port`, and logs in if the settings say so.
    pub async fn open(address: &str, settings: &Connector) -> Result<Session, ClientError> {
        let mut channel = Channel::open(address, settings).await?;
        let renew_at = match &settings.login {
            Some(login) => log_in(&mut channel, login).await?,
            None => {
                channel.advice = channel.version_of::<SaslAuthenticateRequest>().ok().map(|_| MAY_NEED_LOGIN);
                None
            }
        };
        Ok(Session { channel, settings: settings.clone(), renew_at, throttled_until: None })
    }

    pub fn address(&self) -> &str {
        &self.channel.address
    }

    pub fn settings(&self) -> &Connector {
        &self.settings
    }

    /// Whether a request has failed or was cancelled. Such a connection serves no further request.
    pub fn is_broken(&self) -> bool {
        self.channel.is_broken
    }

    /// Makes the connection count as broken.
    pub fn abandon(&mut self) {
        self.channel.is_broken = true;
    }

    /// The version in which requests of type `R` are sent.
    pub fn version_of<R: Request>(&self) -> Result<i16, ClientError> {
        self.channel.version_of::<R>()
    }

    /// Delays the next request by the throttle time of the last response (KIP-219).
    pub fn throttle(&mut self, time_ms: i32) {
        let time = u64::try_from(time_ms).ok().filter(|ms| *ms > 0).map(Duration::from_millis);
        self.throttled_until = time.map(|time| clock::now() + time);
    }

    /// Sends a request in the newest version that both sides support, and waits for its response.
    pub async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        self.call_within(request, response_timeout()).await
    }

    /// As [`Session::call`], for a request that the broker may hold for this long.
    pub async fn call_within<R: Request>(
        &mut self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        self.prepare().await?;
        self.channel.call(request, timeout).await
    }

    /// See [`Channel::fetch`].
    pub async fn fetch(
        &mut self,
        request: &FetchRequest,
        budget: &Budget,
    ) -> Result<(FetchResponse, Permit), ClientError> {
        self.prepare().await?;
        self.channel.fetch(request, budget).await
    }

    /// Sends a request of Norn's private API, and returns the body of its response. The caller limits the time.
    pub async fn call_private(&mut self, body: &[u8]) -> Result<Bytes, ClientError> {
        self.prepare().await?;
        self.channel.call_private(body).await
    }

    async fn prepare(&mut self) -> Result<(), ClientError> {
        if let Some(until) = self.throttled_until.filter(|until| *until > clock::now()) {
            clock::idle_until(until).await;
        }
        if self.renew_at.is_some_and(|at| at <= clock::now()) {
            self.abandon();
            *self = Session::open(&self.channel.address, &self.settings).await?;
        }
        Ok(())
    }
}

/// Runs the SASL exchange. Returns when to renew the session, if it expires.
async fn log_in(channel: &mut Channel, login: &Login) -> Result<Option<Instant>, ClientError> {
    let address = channel.address.clone();
    let failed = |error: LoginError| ClientError::Login { address: address.clone(), source: Box::new(error) };
    channel.version_of::<SaslHandshakeRequest>().map_err(|_| failed(LoginError::NoSasl))?;
    let mechanism = login.mechanism();
    let request = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(mechanism));
    let response = channel.call(&request, response_timeout()).await?;
    match ErrorCode::try_from_code(response.error_code) {
        None => {}
        Some(ErrorCode::UnsupportedSaslMechanism) if !response.mechanisms.is_empty() => {
            let offered = response.mechanisms.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(", ");
            return Err(failed(LoginError::Mechanism { mechanism, offered }));
        }
        Some(_) => return Err(failed(LoginError::NoSasl)),
    }

    let (mut exchange, mut message) = login.begin().await.map_err(failed)?;
    loop {
        let sent_at = clock::now();
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let response = channel.call(&request, response_timeout()).await?;
        if response.error_code != 0 {
            exchange.note_rejection();
            return Err(failed(login.rejected(response.error_message.as_deref().unwrap_or_default())));
        }
        let Some(next) = exchange.respond(&response.auth_bytes).map_err(failed)? else {
            let lifetime = u64::try_from(response.session_lifetime_ms).ok().filter(|ms| *ms > 0);
            return Ok(lifetime.map(|ms| sent_at + Duration::from_millis(ms).min(SESSION_MAX) / 2));
        };
        message = next;
    }
}
