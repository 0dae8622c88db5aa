//! Mirrors, which copy topics from another cluster with the same offsets.

pub mod acls;
pub mod api;
pub mod definition;
pub mod difference;
pub mod progress;
pub mod status;
pub mod topics;

mod convert;
#[cfg(test)]
mod convert_tests;
mod divergence;

pub use convert::{
    convert, skip_to, source_epoch, ConvertError, Converted, Fetched, Position, Run, MARKER_PRODUCER,
};
pub use divergence::{Continuity, SourceLog};
