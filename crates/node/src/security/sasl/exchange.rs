//! The SASL message exchange of one login, from the client's first message to the outcome. It has no I/O: the caller performs
//! each [`Check`].

use std::time::Duration;

use norn_config::{Secret, sasl::Mechanism};
use norn_core::metadata::{CredentialId, ScramCredential, ScramMechanism};

use super::{
    oauthbearer, plain,
    scram::{Challenge, ClientFirst, ProofError},
};

/// A lookup or verification that the broker must perform for the exchange.
#[derive(Debug)]
pub enum Check {
    /// Whether this is the user's password. The response is [`Checked::Verified`].
    Password { user: String, password: Secret },
    /// Whether the token is valid, and whose it is. The response is [`Checked::Verified`].
    Token(Secret),
    /// The user's credential. The response is [`Checked::Credential`].
    Credential { user: String, mechanism: ScramMechanism },
}

/// The response to a [`Check`].
#[derive(Debug)]
pub enum Checked {
    /// The verified identity, or the failure reason for the log.
    Verified(Result<Identity, String>),
    /// An unknown user gets a fake credential, and no `id`. `nonce` is random and printable.
    Credential { id: Option<CredentialId>, credential: ScramCredential, nonce: String },
}

/// The authenticated identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub user: String,
    /// The stored credential that authenticated the user, if any.
    pub credential: Option<CredentialId>,
    /// How much longer its token is valid, if it has one.
    pub valid_for: Option<Duration>,
}

/// A failed login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The name that the client has claimed.
    pub user: Option<String>,
    /// The reason for the log. The client is not told whether a user exists.
    pub reason: String,
    /// The message for the client.
    pub message: String,
}

impl Failure {
    /// Creates a failure whose reason may be revealed to the client.
    pub(super) fn new(user: Option<String>, reason: String) -> Failure {
        Failure { user, message: format!("Authentication failed: {reason}"), reason }
    }

    fn malformed(user: Option<String>, what: &str) -> Failure {
        Failure::new(user, format!("the client's message is invalid: {what}"))
    }
}

/// The next step after a message or a check.
pub(super) enum Outcome {
    Check(Exchange, Check),
    /// The server sends this message, and waits for the client's next.
    Challenge(Exchange, Vec<u8>),
    /// The login succeeds, with the server's last message.
    Success(Identity, Vec<u8>),
    Failure(Failure),
    /// The login fails, but the client first has to acknowledge this message.
    Refusal(Failure, Vec<u8>),
}

/// The state of an exchange, named after the input that it waits for.
pub(super) enum Exchange {
    FirstMessage(Mechanism),
    PasswordCheck { user: String },
    TokenCheck { acts_as: Option<String> },
    Credential(ScramMechanism, ClientFirst),
    Proof(ScramMechanism, Box<Challenge>, Option<CredentialId>),
}

impl Exchange {
    /// Takes a message of the client.
    pub fn message(self, message: &[u8]) -> Outcome {
        match self {
            Exchange::FirstMessage(mechanism) => begin(mechanism, message)
                .unwrap_or_else(|what| Outcome::Failure(Failure::malformed(None, what))),
            Exchange::Proof(mechanism, challenge, id) => prove(mechanism, &challenge, id, message),
            _ => unreachable!("a credential check must complete before the next message is read"),
        }
    }

    /// Takes the response to the check that the exchange has asked for.
    pub fn checked(self, checked: Checked) -> Outcome {
        match (self, checked) {
            (Exchange::PasswordCheck { .. }, Checked::Verified(Ok(identity))) => {
                Outcome::Success(identity, vec![])
            }
            (Exchange::PasswordCheck { user }, Checked::Verified(Err(reason))) => {
                let message = "Authentication failed: Invalid username or password".to_owned();
                Outcome::Failure(Failure { user: Some(user), reason, message })
            }
            (Exchange::TokenCheck { acts_as }, Checked::Verified(verified)) => {
                token_checked(acts_as, verified)
            }
            (Exchange::Credential(mechanism, first), Checked::Credential { id, credential, nonce }) => {
                let challenge = Box::new(Challenge::new(mechanism, first, credential, &nonce));
                let message = challenge.message.clone().into_bytes();
                Outcome::Challenge(Exchange::Proof(mechanism, challenge, id), message)
            }
            _ => unreachable!("the result of a credential check must match the kind of check"),
        }
    }
}

fn begin(mechanism: Mechanism, message: &[u8]) -> Result<Outcome, &'static str> {
    Ok(match mechanism {
        Mechanism::Plain => {
            let (user, password) = plain::parse(message)?;
            Outcome::Check(Exchange::PasswordCheck { user: user.clone() }, Check::Password { user, password })
        }
        Mechanism::Scram(mechanism) => {
            let first = ClientFirst::parse(message)?;
            let check = Check::Credential { user: first.user.clone(), mechanism };
            Outcome::Check(Exchange::Credential(mechanism, first), check)
        }
        Mechanism::OAuthBearer => {
            let oauthbearer::Initial { acts_as, token } = oauthbearer::parse(message)?;
            Outcome::Check(Exchange::TokenCheck { acts_as }, Check::Token(token))
        }
    })
}

fn prove(
    mechanism: ScramMechanism,
    challenge: &Challenge,
    id: Option<CredentialId>,
    message: &[u8],
) -> Outcome {
    let user = challenge.first.user.clone();
    let reason = match (challenge.verify(message), id) {
        (Ok(signature), credential @ Some(_)) => {
            return Outcome::Success(Identity { user, credential, valid_for: None }, signature.into_bytes());
        }
        (Err(ProofError::Malformed(what)), _) => {
            return Outcome::Failure(Failure::malformed(Some(user), what));
        }
        (Err(ProofError::Wrong), Some(_)) => "wrong password",
        (_, None) => "the user has no credential of this mechanism",
    };
    let message = format!(
        "Authentication failed during authentication due to invalid credentials with SASL mechanism {}",
        mechanism.name()
    );
    Outcome::Failure(Failure { user: Some(user), reason: reason.to_owned(), message })
}

fn token_checked(acts_as: Option<String>, verified: Result<Identity, String>) -> Outcome {
    match verified {
        Ok(identity) if acts_as.is_some_and(|other| other != identity.user) => Outcome::Failure(
            Failure::malformed(Some(identity.user), "the authorization id is not the token's subject"),
        ),
        Ok(identity) => Outcome::Success(identity, vec![]),
        Err(reason) => {
            let message = oauthbearer::INVALID_TOKEN.to_owned();
            Outcome::Refusal(Failure { user: None, reason, message: message.clone() }, message.into_bytes())
        }
    }
}
