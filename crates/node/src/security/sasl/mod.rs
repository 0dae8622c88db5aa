//! Logins with SASL.
//!
//! | module | task |
//! | --- | --- |
//! | `plain`, `scram`, `oauthbearer` | parse and build the messages of one mechanism; pure |
//! | `exchange` | takes one mechanism from its first message to its outcome; pure |
//! | `state` | decides what each request of a connection may do, before and after its login; pure |
//! | `verifier` | checks passwords and tokens, and finds credentials |
//! | `authenticator` | runs one connection's state machine, and reports its logins |
//! | `logins` | holds what the connections of each listener share |
//! | `first_user` | creates the cluster's first user |

mod authenticator;
mod exchange;
mod first_user;
mod logins;
mod metrics;
mod oauthbearer;
mod plain;
pub mod scram;
mod state;
#[cfg(test)]
mod tests;
mod verifier;

pub use authenticator::{Authenticator, Verdict};
pub use exchange::{Check, Checked, Failure, Identity};
pub use first_user::ensure_first_user;
pub use logins::Logins;
pub use metrics::Disconnect;
pub use state::{Login, Session, Step};
