//! Gets the token for OAUTHBEARER: from a file, or from a provider by the client credentials grant (RFC 6749, KIP-768).

use std::path::PathBuf;

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use norn_env::text;

use crate::config::Secret;
use crate::security::keys::{Platform, TrustStore};
use crate::security::oauth::{Endpoint, FetchError, Form};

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
}

fn is_refusal(error: &FetchError) -> bool {
    matches!(error, FetchError::Status(status) | FetchError::Explained { status, .. } if matches!(status.as_u16(), 400 | 401 | 403))
}

fn advice(error: &FetchError) -> &'static str {
    if is_refusal(error) {
        "; check the client id, its secret, the scope and the audience"
    } else {
        ""
    }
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

impl TokenSource {
    /// A new token.
    pub async fn token(&self) -> Result<Secret, TokenError> {
        let endpoint = self.endpoint.to_string();
        let form = self.credentials.as_ref().map(ClientCredentials::form);
        let store = self.trust_store.as_ref();
        let lists = self.lists.as_deref();
        let answer = match self.endpoint.send_unless_revoked(form.as_ref(), store, lists, self.platform).await
        {
            Ok(answer) => answer,
            Err(mut source) => {
                if let (FetchError::Explained { reason, .. }, Some(credentials)) =
                    (&mut source, &self.credentials)
                {
                    credentials.hide_in(reason);
                }
                return Err(TokenError::Fetch { endpoint, source });
            }
        };
        let answer = match text::decode(&answer) {
            Ok(answer) => answer,
            Err(error) => return Err(TokenError::Fetch { endpoint, source: FetchError::Io(error.into()) }),
        };
        let token = match self.endpoint {
            Endpoint::File(_) => Some(answer.trim().to_owned()),
            Endpoint::Http { .. } => {
                let document = serde_json::from_str::<serde_json::Value>(&answer).ok();
                document.and_then(|document| document["access_token"].as_str().map(str::to_owned))
            }
        };
        let is_token =
            |token: &String| !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        token.filter(is_token).map(Secret::new).ok_or(TokenError::Missing { endpoint })
    }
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
