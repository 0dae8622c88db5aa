//! The program `norn`: runs a broker, and has commands for topics and consumer groups. It is also a library, so that its
//! parsers can be fuzzed.

#[cfg(not(madsim))]
pub mod cli;
pub mod client;
pub mod cluster;
mod columns;
#[cfg(not(madsim))]
mod debug;
pub mod group;
#[cfg(not(madsim))]
mod metadata;
#[cfg(not(madsim))]
mod node;
#[cfg(not(madsim))]
mod recover;
#[cfg(not(madsim))]
mod serve;
pub mod settings;
pub mod stores;
pub mod topic;
pub mod transaction;
mod troubles;
#[cfg(not(madsim))]
mod upgrade;
