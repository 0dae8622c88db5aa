//! Tiered storage: the broker's use of the object store. [`norn_core::tier`] has the rules.
//!
//! [`objects`] sends all requests to the store, and [`remote`] reads tiered records for clients. Both are in lower layers, so that
//! partitions can use them. All other modules here change the store or check it.
//!
//! The `supervisor` starts the tasks. The `probe` runs before a topic becomes tiered, and the `flush` before it is deleted.
//! `admin` serves `norn tier`.
//!
//! | for | tasks |
//! | --- | --- |
//! | each broker | `owner` learns whether it may change the store, and reports its `reach` |
//! | each led partition | `copier` changes its folder, `expiry` applies retention, and `producers` loads its producer state |
//! | group coordinators | `groups` stores their offsets |
//! | the first broker | `deleted` removes deleted topics, and `survey` looks for unknown ones |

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
pub(crate) mod objects;
mod owner;
mod probe;
mod producers;
mod reach;
pub(crate) mod remote;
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
