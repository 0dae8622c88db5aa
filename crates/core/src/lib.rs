//! Norn's decision logic: pure state machines without I/O, clock or randomness.
//!
//! Each module takes events (an `Event`, a request, a committed record) and the time from its caller. It returns decisions (an
//! `Action`, an error code, a response). No module knows the log or the network: callers pass in what it needs of them.
//!
//! Items that are marked `#[doc(hidden)]`, and modules that are named `internal`, exist only for Norn's other crates. They are
//! not part of the public API, and any version may change or remove them. See docs/embedding.md for the supported API.

pub mod acl;
pub mod admin;
pub mod admission;
pub mod assignor;
pub mod cleaner;
mod compat;
pub mod controller;
pub mod format1;
pub mod group;
pub mod health;
pub mod metadata;
pub mod mirror;
pub mod nodes;
pub mod producer;
pub mod quota;
mod record_format;
pub mod record_rules;
pub mod recovery;
pub mod reload;
pub mod repair;
pub mod replica;
pub mod share;
pub mod share_state;
pub mod startup;
pub mod throttle;
pub mod tier;
mod time;
pub mod token_bucket;
pub mod txn;

pub use time::Millis;
