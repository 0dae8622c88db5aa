//! Why a request has no response.

use thiserror::Error;

/// The outcome of the request is unknown, except for `Unsupported` and `LoginRefused`: it was not sent.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CallError {
    /// The connection ended.
    #[error("the connection was lost")]
    Lost,
    /// No response arrived before the deadline; the connection is closed.
    #[error("no answer by the deadline")]
    TimedOut,
    /// The response is malformed; the connection is closed.
    #[error("malformed answer: {0}")]
    Malformed(String),
    /// The broker does not support the API, or no version that the request needs.
    #[error("the broker does not serve it")]
    Unsupported,
    /// The broker has answered a login with this error, and ends the connection.
    #[error("the login was refused with error {0}")]
    LoginRefused(i16),
}
