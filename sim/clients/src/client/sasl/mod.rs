//! Logs in with SASL: PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628). Only the hash functions are shared with the
//! broker.

mod exchange;
mod login;
mod scram;

pub use exchange::{Exchange, Session};
pub use login::{Framing, Login, Mechanism};
pub use scram::{ITERATIONS, Nonce, SaltedPasswords};
