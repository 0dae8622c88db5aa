//! Why a request has no response.

use thiserror::Error;

/// The failure of a call. The request's outcome is unknown, except with `Unsupported` and `LoginRefused`, where it was not sent.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CallError {
    /// The connection ended.
    #[error("the connection was lost")]
    Lost,
    /// No response arrived before the deadline; the connection is closed.
    #[error("no response before the deadline")]
    TimedOut,
    /// The response is malformed; the connection is closed.
    #[error("malformed response: {0}")]
    Malformed(String),
    /// The broker does not support the API, or no version that the request needs.
    #[error("the broker does not support the API or the required version")]
    Unsupported,
    /// The broker rejected a login with this error code, and closes the connection.
    #[error("the login was rejected with error {0}")]
    LoginRefused(i16),
}
