//! A client's credentials, and its messages in a SASL exchange.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use norn_config::Secret;
use norn_core::metadata::ScramMechanism;
use norn_env::{crypto, task};

use super::error::printable;
use super::scram::{Proven, Scram, ScramError};
use super::token::{TokenError, Tokens};

pub(super) const IAM_MECHANISM: &str = "AWS_MSK_IAM";
pub(super) const IAM_ADVICE: &str = "The IAM login of Amazon MSK is not supported: enable SASL/SCRAM or mutual TLS on that \
    cluster, and connect to its port for SCRAM-SHA-512 or TLS. If it allows only IAM, move its topics with MirrorMaker";

/// Why a login failed.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    #[error(
        "its listener has no SASL: set security.protocol=SSL or PLAINTEXT, or connect to another listener"
    )]
    NoSasl,
    #[error("its listener does not offer {mechanism}{}", mechanism_advice(offered))]
    Mechanism { mechanism: &'static str, offered: String },
    #[error(
        "the password is wrong, or user {user} has no credential for {mechanism}; check --command-config. The broker says: {said}"
    )]
    Password { user: String, mechanism: &'static str, said: String },
    #[error(
        "the broker does not accept the token; its log says whether issuer, audience, signature or expiry is wrong. It says: {0}"
    )]
    TokenRejected(String),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Scram(#[from] ScramError),
}

fn mechanism_advice(offered: &str) -> String {
    if offered.contains(IAM_MECHANISM) {
        format!(". {IAM_ADVICE}")
    } else {
        format!(": set sasl.mechanism to one of {}", printable(offered))
    }
}

impl LoginError {
    /// Whether the identity provider may answer the next time.
    pub fn is_transient(&self) -> bool {
        matches!(self, LoginError::Token(error) if error.is_transient())
    }
}

/// A mechanism with its credentials.
pub enum Login {
    Plain { user: String, password: Secret },
    Scram { mechanism: ScramMechanism, user: String, password: Secret },
    OAuthBearer { source: Box<Tokens>, extensions: Vec<(String, String)> },
}

/// The state of a SASL exchange, which determines the message that it expects next.
pub enum Exchange<'a> {
    /// The broker's last message, which is empty.
    Done,
    /// The broker's response to a token. It is empty, or says why the token is rejected.
    TokenSent(&'a Tokens, Secret),
    Challenge(Scram, &'a Secret),
    Signature(Proven),
}

impl Login {
    /// The name in SaslHandshake.
    pub fn mechanism(&self) -> &'static str {
        match self {
            Login::Plain { .. } => "PLAIN",
            Login::Scram { mechanism, .. } => mechanism.name(),
            Login::OAuthBearer { .. } => "OAUTHBEARER",
        }
    }

    /// Begins an exchange, and returns its first message.
    pub async fn begin(&self) -> Result<(Exchange<'_>, Vec<u8>), LoginError> {
        Ok(match self {
            Login::Plain { user, password } => {
                (Exchange::Done, format!("\0{user}\0{}", password.expose()).into_bytes())
            }
            Login::Scram { mechanism, user, password } => {
                let mut nonce = [0; 24];
                crypto::fill_random(&mut nonce);
                let (scram, first) = Scram::begin(*mechanism, user, STANDARD_NO_PAD.encode(nonce));
                (Exchange::Challenge(scram, password), first)
            }
            Login::OAuthBearer { source, extensions } => {
                let token = source.token().await?;
                let mut message = format!("n,,\x01auth=Bearer {}\x01", token.expose());
                message.extend(extensions.iter().map(|(name, value)| format!("{name}={value}\x01")));
                (Exchange::TokenSent(source, token), (message + "\x01").into_bytes())
            }
        })
    }

    /// The error for a broker's rejection with this message.
    pub fn rejected(&self, said: &str) -> LoginError {
        match self {
            Login::Plain { user, .. } | Login::Scram { user, .. } => LoginError::Password {
                user: printable(user),
                mechanism: self.mechanism(),
                said: printable(said),
            },
            Login::OAuthBearer { .. } => LoginError::TokenRejected(printable(said)),
        }
    }
}

impl Exchange<'_> {
    /// Marks the token that this exchange has sent, if any, as rejected, so that it is replaced.
    pub fn note_rejection(&self) {
        if let Exchange::TokenSent(source, token) = self {
            source.rejected(token);
        }
    }

    /// The next message, or `None` if the client is logged in.
    pub fn respond(&mut self, received: &[u8]) -> Result<Option<Vec<u8>>, LoginError> {
        match self {
            Exchange::TokenSent(..) if !received.is_empty() => {
                self.note_rejection();
                Err(LoginError::TokenRejected(printable(&String::from_utf8_lossy(received))))
            }
            Exchange::Done | Exchange::TokenSent(..) => Ok(None),
            Exchange::Challenge(scram, password) => {
                let (proven, message) =
                    task::compute(true, || scram.prove(received, password.expose().as_bytes()))?;
                *self = Exchange::Signature(proven);
                Ok(Some(message))
            }
            Exchange::Signature(proven) => Ok(proven.verify(received).map(|()| None)?),
        }
    }
}
