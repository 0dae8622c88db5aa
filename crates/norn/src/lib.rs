//! The `norn` program, which runs a broker and provides the admin commands. As a library, it exposes its parsers to the
//! property tests.
//!
//! Only the API in docs/embedding.md is stable. Any version may change or remove the other public items.

#[cfg(not(madsim))]
mod acl;
#[cfg(not(madsim))]
pub mod cli;
pub mod client;
#[cfg(not(madsim))]
mod cluster;
#[cfg(not(madsim))]
mod columns;
#[cfg(not(madsim))]
mod configs;
#[cfg(not(madsim))]
mod debug;
#[cfg(not(madsim))]
mod dev;
#[cfg(not(madsim))]
mod failed;
#[cfg(not(madsim))]
mod group;
#[cfg(not(madsim))]
mod health_issues;
#[cfg(not(madsim))]
mod interrupt;
#[cfg(not(madsim))]
mod log;
#[cfg(not(madsim))]
mod log_level;
#[cfg(not(madsim))]
mod metadata;
#[cfg(not(madsim))]
mod mirror;
#[cfg(not(madsim))]
mod node;
pub mod output;
pub mod position;
#[cfg(not(madsim))]
mod preview;
#[cfg(not(madsim))]
mod quota;
pub mod record_format;
pub mod record_json;
#[cfg(not(madsim))]
mod recover;
#[cfg(not(madsim))]
mod replicas;
#[cfg(not(madsim))]
mod retention;
#[cfg(not(madsim))]
mod serve;
pub mod settings;
pub mod stores;
#[cfg(not(madsim))]
mod target;
#[cfg(not(madsim))]
mod terminal;
#[cfg(not(madsim))]
mod tier;
#[cfg(not(madsim))]
pub mod topic;
#[cfg(not(madsim))]
mod transaction;
pub mod units;
#[cfg(not(madsim))]
mod upgrade;
#[cfg(not(madsim))]
mod user;
#[cfg(not(madsim))]
mod voter;
