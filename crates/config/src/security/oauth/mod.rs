//! Validates the tokens of OAUTHBEARER (KIP-768): JWTs that a provider has signed with one of the keys that it publishes as a JWKS.
//!
//! `jwt` and `jwks` are pure. A [`Refresher`] owns the keys of one listener, and publishes them to the [`Validator`]s of its connections.

mod endpoint;
mod jwks;
mod jwt;
mod metrics;
mod validator;

pub use endpoint::{Endpoint, FetchError, Form};
pub use jwks::{KeySet, KeySetError};
pub use jwt::{Expected, Token, TokenError};
pub use metrics::JwksMetrics;
pub use validator::{OauthSettings, Refresher, Validator};

#[cfg(test)]
mod tests;
