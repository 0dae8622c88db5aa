//! Gets the token for OAUTHBEARER: from a file, or from a provider by the client credentials grant (RFC 6749, KIP-768).

use std::io;
use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use norn_config::{
    Secret,
    security::{
        keys::{Platform, TrustStore},
        oauth::{Endpoint, FetchError, Form},
    },
};
use norn_env::budget::Budget;
use norn_env::clock::{self, Duration};
use norn_env::sync::Mutex;
use norn_env::text;
use serde_json::Value;

use super::token_cache::TokenCache;

/// The lifetime of a token that states none. If it ends earlier, a broker rejects the token, and it is replaced.
const LIFETIME_UNSTATED: Duration = Duration::from_secs(3600);
/// A provider may state a lifetime that would overflow an `Instant`.
const LIFETIME_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// Why there is no token.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("could not get a token from {endpoint}: {source}{}", advice(source))]
    Fetch { endpoint: String, source: FetchError },
    #[error("{endpoint} has no token; check sasl.oauthbearer.token.endpoint.url")]
    Missing { endpoint: String },
}

impl TokenError {
    /// Whether a later attempt may succeed: the provider may be down, or the file may be in the middle of its replacement.
    pub fn is_transient(&self) -> bool {
        !matches!(self, TokenError::Fetch { source, .. } if is_refusal(source))
    }

    /// Returns a copy of this error with the same message and status, for another connection.
    fn repeated(&self) -> TokenError {
        let (endpoint, source) = match self {
            TokenError::Missing { endpoint } => return TokenError::Missing { endpoint: endpoint.clone() },
            TokenError::Fetch { endpoint, source } => (endpoint.clone(), source),
        };
        let source = match source {
            FetchError::Status(status) => FetchError::Status(*status),
            FetchError::Explained { status, reason } => {
                FetchError::Explained { status: *status, reason: reason.clone() }
            }
            other => FetchError::Io(io::Error::other(other.to_string())),
        };
        TokenError::Fetch { endpoint, source }
    }
}

fn is_refusal(error: &FetchError) -> bool {
    matches!(error, FetchError::Status(status) | FetchError::Explained { status, .. } if matches!(status.as_u16(), 400 | 401 | 403))
}

fn advice(error: &FetchError) -> &'static str {
    if is_refusal(error) { "; check the client id, its secret, the scope and the audience" } else { "" }
}

/// Where tokens come from.
pub struct TokenSource {
    pub endpoint: Endpoint,
    /// The credentials for the provider. A token from a file needs none.
    pub credentials: Option<ClientCredentials>,
    pub trust_store: Option<TrustStore>,
    /// The file of revocation lists for the provider's certificate.
    pub lists: Option<PathBuf>,
    pub platform: Platform,
}

pub struct ClientCredentials {
    pub id: String,
    pub secret: Secret,
    pub scope: Option<String>,
    /// The service that the token is for, which providers such as Auth0 need.
    pub audience: Option<String>,
    /// Whether id and secret are URL-encoded in the header, which only some providers expect.
    pub is_encoded: bool,
}

/// The tokens of all connections that have the same settings.
pub struct Tokens {
    source: TokenSource,
    /// Lets only one connection fetch a token at a time, within the endpoint's timeout. The others reuse its result.
    fetching: Budget,
    cache: Mutex<TokenCache>,
    last_error: Mutex<Option<TokenError>>,
}

impl Tokens {
    pub fn new(source: TokenSource) -> Tokens {
        Tokens {
            source,
            fetching: Budget::new("the fetch of a token", 1),
            cache: Mutex::new(TokenCache::new()),
            last_error: Mutex::new(None),
        }
    }

    /// The token for a login. A file is read each time.
    pub async fn token(&self) -> Result<Secret, TokenError> {
        if matches!(self.source.endpoint, Endpoint::File(_)) {
            return self.source.fetch().await.map(|(token, _)| token);
        }

        let _permit = self.fetching.acquire(1).await;
        let mut now = clock::now();
        let is_due = self.cache.lock().is_due(now);
        if is_due {
            let fetched = self.source.fetch().await;
            now = clock::now();
            match fetched {
                Ok((token, lifetime)) => self.cache.lock().fetched(token, lifetime, now),
                Err(error) => {
                    self.cache.lock().fetch_failed(now);
                    *self.last_error.lock() = Some(error);
                }
            }
        }

        let token = self.cache.lock().token(now);
        token.ok_or_else(|| {
            let error = self.last_error.lock();
            error.as_ref().expect("only a failed fetch leaves the cache without a token").repeated()
        })
    }

    pub fn rejected(&self, token: &Secret) {
        self.cache.lock().rejected(token);
    }
}

impl TokenSource {
    /// A new token, and its lifetime.
    async fn fetch(&self) -> Result<(Secret, Duration), TokenError> {
        let endpoint = self.endpoint.to_string();
        let form = self.credentials.as_ref().map(ClientCredentials::form);
        let store = self.trust_store.as_ref();
        let lists = self.lists.as_deref();
        let response =
            match self.endpoint.send_unless_revoked(form.as_ref(), store, lists, self.platform).await {
                Ok(response) => response,
                Err(mut source) => {
                    if let (FetchError::Explained { reason, .. }, Some(credentials)) =
                        (&mut source, &self.credentials)
                    {
                        credentials.hide_in(reason);
                    }
                    return Err(TokenError::Fetch { endpoint, source });
                }
            };
        let response = match text::decode(&response) {
            Ok(response) => response,
            Err(error) => return Err(TokenError::Fetch { endpoint, source: FetchError::Io(error.into()) }),
        };
        let document: Value = serde_json::from_str(&response).unwrap_or_default();
        let token = match self.endpoint {
            Endpoint::File(_) => response.trim(),
            Endpoint::Http { .. } => document["access_token"].as_str().unwrap_or_default(),
        };
        if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(TokenError::Missing { endpoint });
        }
        Ok((Secret::new(token), lifetime(token, &document["expires_in"], clock::wall_ms())))
    }
}

/// The shorter of the lifetimes that the provider and the token state. An expiry in the past shows a wrong clock, and is ignored.
fn lifetime(token: &str, expires_in: &Value, wall_ms: i64) -> Duration {
    // Some providers send the number as a string.
    let stated = expires_in.as_f64().or_else(|| expires_in.as_str()?.parse().ok());
    let claimed = expiry_seconds(token).map(|expiry| expiry - wall_ms as f64 / 1000.0);
    let positive = stated.into_iter().chain(claimed).filter(|seconds| *seconds > 0.0);
    match positive.reduce(f64::min) {
        Some(seconds) => Duration::from_secs_f64(seconds.min(LIFETIME_MAX.as_secs_f64())),
        None => LIFETIME_UNSTATED,
    }
}

/// The claim `exp`, if the token is a JWT.
fn expiry_seconds(token: &str) -> Option<f64> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    claims["exp"].as_f64()
}

impl ClientCredentials {
    fn form(&self) -> Form {
        let fields = [
            ("grant_type", Some("client_credentials")),
            ("scope", self.scope.as_deref()),
            ("audience", self.audience.as_deref()),
        ];
        let fields =
            fields.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", url_encoded(value?))));
        Form {
            authorization: format!("Basic {}", self.basic()),
            body: fields.into_iter().collect::<Vec<_>>().join("&"),
        }
    }

    fn basic(&self) -> String {
        let part = |text: &str| if self.is_encoded { url_encoded(text) } else { text.to_owned() };
        STANDARD.encode(format!("{}:{}", part(&self.id), part(self.secret.expose())))
    }

    /// Removes the secret from a provider's error text, which may repeat it in any form in which it was sent.
    fn hide_in(&self, reason: &mut String) {
        let secret = self.secret.expose();
        for form in
            [self.basic(), url_encoded(secret), secret.to_owned()].iter().filter(|form| !form.is_empty())
        {
            *reason = reason.replace(form, "(hidden)");
        }
    }
}

fn url_encoded(text: &str) -> String {
    let encoded = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-._*".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encoded).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_lifetime_is_the_shortest_plausible_one() {
        let jwt =
            |expiry: i64| format!("a.{}.b", URL_SAFE_NO_PAD.encode(json!({ "exp": expiry }).to_string()));
        for (token, expires_in, seconds) in [
            (jwt(1300), Value::Null, 300),
            (jwt(1300), json!(600), 300),
            (jwt(1300), json!("60"), 60),
            (jwt(900), json!(600), 600),
            ("opaque".to_owned(), json!("NaN"), LIFETIME_UNSTATED.as_secs()),
            ("opaque".to_owned(), json!(1e300), LIFETIME_MAX.as_secs()),
        ] {
            assert_eq!(lifetime(&token, &expires_in, 1_000_000).as_secs(), seconds, "{token} {expires_in}");
        }
    }
}
