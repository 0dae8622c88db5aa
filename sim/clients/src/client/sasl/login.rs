//! A client's SASL identity, credentials and mechanism.

use serde::{Deserialize, Serialize};

use super::scram::{Nonce, SaltedPasswords};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mechanism {
    Plain,
    ScramSha256,
    ScramSha512,
    Oauthbearer,
}

/// How SASL tokens are framed on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Framing {
    /// Tokens have only a size prefix, after SaslHandshake v0. A broker rejects a login by closing the connection.
    Raw,
    /// Tokens are sent in SaslAuthenticate requests of this version. From version 1 on, the client learns when its session ends
    /// (KIP-368).
    Requests(i16),
}

/// The credentials and options of a login. The type has no `Debug`, since it holds a secret.
#[derive(Clone)]
pub struct Login {
    pub user: String,
    /// The password, or the token.
    pub secret: String,
    pub mechanism: Mechanism,
    pub framing: Framing,
    /// Whether the client logs in again before its session ends.
    pub renews: bool,
    pub nonce: Nonce,
    pub salted: SaltedPasswords,
}

impl Mechanism {
    pub const ALL: [Self; 4] = [Self::Plain, Self::ScramSha256, Self::ScramSha512, Self::Oauthbearer];

    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
            Self::Oauthbearer => "OAUTHBEARER",
        }
    }
}

impl Framing {
    pub const ALL: [Self; 4] = [Self::Raw, Self::Requests(0), Self::Requests(1), Self::Requests(2)];
}
