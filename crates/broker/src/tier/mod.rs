//! Tiered storage: everything that changes the object store. `remote` reads it for clients, and [`norn_core::tier`] has the rules.
//!
//! The `supervisor` gives each tiered partition that this broker leads a task with its `copier` and its `expiry`. Two more tasks check
//! the store's `claims`, and remove `deleted` topics. The `probe` runs before a topic becomes tiered. `admin` serves `norn tier`.

mod admin;
mod claims;
mod context;
mod copier;
mod deleted;
mod error;
mod expiry;
mod finding;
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
pub(crate) use groups::TierGroups;
pub(crate) use probe::{enables_tiering, probe_folder, probe_store};
pub(crate) use reach::confirm_reach;
pub(crate) use supervisor::supervise;
