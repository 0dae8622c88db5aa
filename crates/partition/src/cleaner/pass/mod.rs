//! One pass of the cleaner over one log: joins the rules of `norn_core::cleaner` with the files of `norn_log::cleaning`.
//!
//! A pass works on one view of the log. It reads and writes on the cleaner's task, and decodes on threads for blocking work.
//! The partition only applies the finished steps.

mod error;
mod run;
mod scan;
#[cfg(test)]
mod tests;

pub(crate) use error::PassError;
pub(crate) use run::{Host, Report, Resources, run};
pub(crate) use scan::{Target, scan};
