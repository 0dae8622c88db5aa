//! Mirrors, which copy topics from another cluster with the same offsets.

pub mod acceptance;
pub mod acls;
pub mod api;
pub mod defaults;
pub mod definition;
pub mod drift;
pub mod epochs;
pub mod holdback;
pub mod incompatibility;
pub mod losses;
pub mod plan;
pub mod progress;
pub mod readiness;
pub mod remedy;
pub mod replacement;
pub(crate) mod settings;
pub mod starts;
pub mod status;
pub mod topics;
pub mod translation;

mod convert;
#[cfg(test)]
mod convert_tests;
mod divergence;
#[cfg(test)]
mod failover_tests;
mod invariants;
mod reservation;
mod widening;

pub use convert::{
    ConvertError, Converted, Fetched, MARKER_PRODUCER, Position, Run, convert, skip_to, source_epoch,
};
pub use divergence::{Continuity, SourceLog};
pub use reservation::Reservation;
