//! Tiered storage: everything that changes the object store. `remote` reads it for clients, and [`norn_core::tier`] has the rules.
//!
//! The `supervisor` starts the tasks. The `probe` runs before a topic becomes tiered, and the `flush` before it is deleted.
//! `admin` serves `norn tier`.
//!
//! | for | tasks |
//! | --- | --- |
//! | each broker | `owner` learns whether it may change the store (`claims` below feature level 7), and reports its `reach` |
//! | each led partition | `copier` changes its folder, `expiry` applies retention, and `producers` loads its producer state |
//! | group coordinators | `groups` stores their offsets |
//! | the first broker | `deleted` removes deleted topics, and `survey` looks for unknown ones |

mod admin;
mod claims;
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
mod sealed;
mod source;
mod store;
mod supervisor;
mod survey;
mod waiting;

pub(crate) use admin::TierAdmin;
pub(crate) use context::TierContext;
pub(crate) use flush::flush_tiers;
pub(crate) use groups::TierGroups;
pub(crate) use probe::{enables_tiering, probe_folder, probe_store};
pub(crate) use reach::confirm_reach;
pub(crate) use supervisor::supervise;
