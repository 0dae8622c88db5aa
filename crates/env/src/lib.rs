//! Everything that depends on the outside world: time, randomness, tasks, network, disk and object stores.
//!
//! Each type has two back ends: the operating system in production, and a deterministic simulation under `--cfg
//! madsim`. Above this crate, only the binary and the simulator ask which build they are in.
//!
//! Only the API in docs/embedding.md is stable. Any version may change or remove the other public items.

// This crate wraps what is banned elsewhere.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::disallowed_macros)]

pub mod backoff;
pub mod budget;
pub mod clock;
pub mod crypto;
pub mod descriptors;
pub mod disk;
pub mod files;
pub mod log_limit;
pub mod memory;
pub mod net;
pub mod objects;
#[cfg(not(madsim))]
mod os;
pub mod pending;
pub mod probe;
pub mod rand;
pub mod seeded;
pub mod select;
pub mod stall;
mod supervise;
pub mod sync;
pub mod task;
pub mod testing;
pub mod text;
pub mod tls;
#[cfg(not(madsim))]
mod urgent;
pub mod wait_report;
#[cfg(not(madsim))]
pub mod watchdog;
pub mod watched_task;

#[cfg(madsim)]
pub mod sim;

#[doc(hidden)]
pub use tokio as __tokio;
