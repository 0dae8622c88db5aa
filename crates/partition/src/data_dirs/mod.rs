//! The data directories of this broker (`log.dirs`), one file for each question about them:
//!
//! - `open`: which of them are usable? This is checked at startup, before any log is opened.
//! - `found_logs`: which logs do they contain, and which partitions are those?
//! - `old_copies`: is one of them older than the directory that this node last used?
//! - `trust`: may their logs lack records, and may the broker start with them?
//! - `replicas`: are the replicas in the directories that the metadata image names (KIP-858)?
//! - `status`: are they online, and how large are their volumes? Requests report this.
//! - `free_space`: do they have space for more records?
//! - `health`: do their logs work, and if not, why?
//! - `unavailable`: which of those that were unavailable at startup are still needed?
//!
//! An open directory is identified by its index in [`OpenDirs::dirs`].

mod found_logs;
mod free_space;
mod health;
mod old_copies;
mod open;
mod replicas;
mod status;
mod trust;
mod unavailable;

pub use found_logs::{LogsOnDisk, find_logs, had_metadata};
pub(crate) use free_space::FreeSpace;
pub use free_space::fit_defaults;
pub use health::DirHealth;
pub(crate) use health::ReportedIssue;
pub(crate) use old_copies::is_outdated;
pub use old_copies::note_run;
pub use open::{OpenDirs, close_unused, ids, note_boot, open_all};
pub use replicas::{find_missing_dirs, report_moved};
pub use status::{DataDir, DataDirs};
pub use trust::{check_before_registration, check_short_logs, resign_untrusted};
pub use unavailable::UnavailableDirs;
