//! Tiered storage: the broker's use of the object store. [`norn_core::tier`] has the rules.
//!
//! [`norn_partition::objects`] sends all requests to the store, and [`norn_partition::remote`] reads tiered records for clients.
//! This crate changes the store and checks it.
//!
//! The `supervisor` starts the tasks. The `probe` runs before a topic becomes tiered, and the `flush` before it is deleted.
//! `admin` serves `norn tier`.
//!
//! | for | tasks |
//! | --- | --- |
//! | each broker | `owner` learns whether it may change the store, and reports its `reach` |
//! | each led partition | `copier` changes its folder, `expiry` applies retention, and `producers` loads its producer state |
//! | group coordinators | `groups` stores their offsets |
//! | the first broker | `deleted` removes deleted topics, and `scan` looks for unknown ones |

mod admin;
mod context;
mod copier;
mod deleted;
mod error;
mod expiry;
mod finding;
mod flush;
mod footers;
mod forks;
mod groups;
mod led;
mod owner;
mod probe;
mod producers;
mod reach;
mod reporter;
mod retired;
mod scan;
mod sealed;
mod source;
mod store;
mod supervisor;
#[cfg(test)]
mod testing;
mod waiting;

pub use admin::TierAdmin;
pub use context::TierContext;
pub use flush::flush_tiers;
pub use groups::TierGroups;
pub use probe::{enables_tiering, probe_folder, probe_store};
pub use reach::confirm_reach;
pub use supervisor::supervise;
