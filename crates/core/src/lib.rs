//! Norn's decision logic: pure state machines without I/O, clock or randomness.
//!
//! Each module takes events (an `Event`, a request, a committed record) and the time from its caller. It returns decisions (an
//! `Action`, an error code, a response). No module knows the log or the network: callers pass in what it needs of them.
//!
//! Only the API in docs/embedding.md is stable. Any version may change or remove the other public items.

pub mod acl;
pub mod admin;
pub mod admission;
pub mod assignor;
pub mod cleaner;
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
pub mod state_limit;
pub mod throttle;
pub mod tier;
mod time;
pub mod token_bucket;
pub mod txn;

pub use time::Millis;
