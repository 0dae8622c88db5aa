//! `sync-order`: the changes in a data directory are fsynced in a safe order. [`files`] lists the exceptions.
//!
//! - The content of a file is durable before it is renamed.
//! - A change of a name is durable before the next change in its directory, and before any write or removal below it.
//!   A segment before the durable log start offset is exempt, because recovery removes it again.
//! - Only appends to segments, which `flushed-durable` checks, may stay unsynced between two operations of a log, or for long.
//! - Even those appends are durable once a directory is recovered, or gets its clean-shutdown marker.
//! - A process fsyncs the data that a killed process left behind, before it relies on that data.
//!
//! After a failed or cancelled operation, the check tolerates the changes that were unsynced on that node at that moment.
//!
//! # Not covered
//!
//! - The fsyncs of `.metadata-log-end`, of a journal's preallocation and of a format migration.
//! - The fsyncs of a recovery, unless a kill has left something unsynced.
//! - An earlier process's truncations, and its overwrite of a log start offset. Recovery syncs the latter
//!   only if it hides records.

use std::collections::BTreeSet;
use std::time::Instant;

use norn_env::clock;
use norn_env::sim::disk::ChangeKind::{Append, Creation, Overwrite, Removal, Renaming, Truncation};
use norn_env::sim::disk::{DiskStep, DiskView, Interruptions, Unsynced};
use norn_log::LogId;

use super::files::{self, JOURNAL_DIR, split};
use super::{Breach, SYNCED_WITHIN};

const MARKER: &str = ".norn-clean-shutdown";
const LOG_START: &str = "log-start-offset-checkpoint";
/// A producer snapshot with this many newer ones is never read, so it may reappear after a power loss.
const SNAPSHOTS_KEPT: usize = 2;

/// The rule for one data directory.
#[derive(Default)]
pub(super) struct OrderCheck {
    /// The directories that have had changes other than appends since their logs were last idle.
    touched: BTreeSet<String>,
    /// The paths of the producer snapshots, segments and indexes that were removed as surplus.
    surplus: BTreeSet<String>,
    /// The last time that a process finished the replay of the journal.
    recovered_at: Option<Instant>,
}

impl OrderCheck {
    pub fn touch(&mut self, dir: &str) {
        self.touched.insert(dir.to_owned());
    }

    /// Checks a change that has just taken effect.
    pub fn step(&mut self, disk: DiskView<'_>, step: &DiskStep) -> Vec<Breach> {
        let (dir, name) = split(&step.path);
        if step.kind != Append {
            self.touch(dir);
        }
        if step.kind == Removal && (is_segment(name) || name.ends_with(".index")) {
            if is_before_durable_start(disk, dir, name) {
                self.surplus.insert(step.path.clone());
                return vec![];
            }
            self.surplus.remove(&step.path);
        }
        if files::is_disposable(name) {
            return vec![];
        }
        if step.kind == Removal && name.ends_with(".snapshot") {
            let newer =
                disk.names(dir).into_iter().filter(|other| other.ends_with(".snapshot") && *other > name);
            if newer.count() >= SNAPSHOTS_KEPT {
                self.surplus.insert(step.path.clone());
            } else {
                self.surplus.remove(&step.path);
            }
        }

        let removes_segment = step.kind == Removal && is_segment(name);
        let is_replaying = self.recovered_at <= disk.interruptions.died;
        let mut early = self.names_in(disk, dir);
        early.retain(|change| {
            let (_, earlier) = split(&change.path);
            if is_replaying && files::are_replayed_concurrently((earlier, change.kind), (name, step.kind)) {
                return false;
            }

            // A tail with earlier appends may be written during any operation. `log_rests` checks the names before each append.
            if step.kind == Append && is_segment(name) && change.path != step.path {
                return false;
            }

            // Recovery may use unsynced data of a killed process, but must not discard records because of it.
            let is_relied_on = change.path == step.path || (change.kind == Renaming && removes_segment);
            (is_own(disk, change) || is_relied_on)
                && files::must_precede(dir, (earlier, change.kind), (name, step.kind))
        });
        match step.kind {
            Creation => {}
            Renaming => early.extend(disk.unsynced_files(dir, |other| other == name)),
            _ => early.extend(name_of_directory(disk, dir)),
        }
        if step.kind == Renaming && step.path == MARKER {
            let mut left = self.everywhere(disk);
            left.retain(|change| is_own(disk, change) && is_in_log(change));
            early.extend(left);
        }

        let mut found =
            breaches(disk, early, || format!("at the {:?} of {}", step.kind, files::kind_of(&step.path)));
        for breach in &mut found {
            breach.detail = format!("{}, but keep the change of {}", breach.detail, step.path);
        }
        found
    }

    /// Checks the directory of a log that was just opened, or is between two operations.
    pub fn log_rests(&mut self, disk: DiskView<'_>, dir: &str) -> Vec<Breach> {
        if !self.touched.remove(dir) {
            return vec![];
        }
        let mut left = disk.unsynced_files(dir, |name| !files::is_disposable(name));
        left.retain(|change| {
            if is_own(disk, change) {
                !is_append_to_segment(change)
            } else {
                // Recovery syncs the batches of a killed process. A torn tail that returns is truncated again.
                is_segment(&change.path) && change.kind != Truncation
            }
        });
        left.extend(self.names_in(disk, dir));
        left.extend(name_of_directory(disk, dir));
        breaches(disk, left, || "between two operations of its log".to_owned())
    }

    /// Checks a data directory that has replayed its journal. Its logs and the metadata log are recovered later.
    pub fn recovered(&mut self, disk: DiskView<'_>) -> Vec<Breach> {
        self.recovered_at = Some(clock::now());

        let mut left = self.everywhere(disk);
        left.retain(|change| {
            let (dir, _) = split(&change.path);
            is_own(disk, change) || (["", JOURNAL_DIR].contains(&dir) && !is_of_content(change))
        });
        breaches(disk, left, || "after the recovery of its data directory".to_owned())
    }

    /// Checks that the running process has synced its changes from before `limit`.
    pub fn made_before(&self, disk: DiskView<'_>, limit: Instant) -> Vec<Breach> {
        let mut left = self.everywhere(disk);
        left.retain(|change| {
            let is_in_journal = change.path.starts_with(JOURNAL_DIR) && is_of_content(change);
            change.made < limit && is_own(disk, change) && !is_append_to_segment(change) && !is_in_journal
        });
        breaches(disk, left, || format!("after {SYNCED_WITHIN:?} without faults"))
    }

    fn names_in(&self, disk: DiskView<'_>, dir: &str) -> Vec<Unsynced> {
        let mut changes = disk.unsynced_names(dir, |name, kind| !files::may_be_undone(dir, name, kind));
        changes.retain(|change| change.kind != Removal || !self.surplus.contains(&change.path));
        changes
    }

    /// The unsynced changes in the root and in its directories.
    fn everywhere(&self, disk: DiskView<'_>) -> Vec<Unsynced> {
        let mut changes = vec![];
        for dir in disk.names("").into_iter().filter(|dir| !files::is_unused(dir)).chain([""]) {
            changes.extend(self.names_in(disk, dir));
            changes.extend(disk.unsynced_files(dir, |name| !files::is_disposable(name)));
        }
        changes
    }
}

/// Whether a recovery after any power loss would remove this segment or index: a later segment begins by the log start offset.
fn is_before_durable_start(disk: DiskView<'_>, dir: &str, name: &str) -> bool {
    let Some(base) = leading_offset(name.as_bytes()) else { return false };
    let Some(checkpoint) = disk.read_durable(dir, LOG_START, 0) else { return false };
    let Some(start) = leading_offset(&checkpoint) else { return false };

    let segments = disk.durable_names(dir).into_iter().filter(|other| is_segment(other));
    let mut bases = segments.filter_map(|other| leading_offset(other.as_bytes()));
    bases.any(|later| base < later && later <= start)
}

/// The offset with which a segment's name, or the checkpoint of the log start offset, begins.
fn leading_offset(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text.get(..20)?).ok()?.parse().ok()
}

fn name_of_directory(disk: DiskView<'_>, dir: &str) -> Vec<Unsynced> {
    let (parent, name) = split(dir);
    disk.unsynced_names(parent, |other, _| other == name)
}

/// Whether the running process has made the change.
fn is_own(disk: DiskView<'_>, change: &Unsynced) -> bool {
    Some(change.made) > disk.interruptions.died
}

fn is_segment(path: &str) -> bool {
    path.ends_with(".log")
}

fn is_append_to_segment(change: &Unsynced) -> bool {
    change.kind == Append && is_segment(&change.path)
}

fn is_of_content(change: &Unsynced) -> bool {
    matches!(change.kind, Append | Overwrite | Truncation)
}

fn is_in_log(change: &Unsynced) -> bool {
    let (dir, _) = split(&change.path);
    LogId::parse_dir_name(dir).is_some()
}

/// Describes the unsynced changes that no failed or cancelled operation explains.
fn breaches(disk: DiskView<'_>, changes: Vec<Unsynced>, moment: impl Fn() -> String) -> Vec<Breach> {
    let Interruptions { failed, abandoned, .. } = disk.interruptions;
    let mut found = vec![];
    for change in changes {
        let Unsynced { path, kind, made } = &change;
        // An index that could not be written is removed afterwards. It fits its segment if it returns.
        let is_failed_index = failed.is_some() && path.ends_with(".index");
        if Some(*made) <= failed.max(abandoned) || is_failed_index {
            continue;
        }

        let process = if is_own(disk, &change) { "this" } else { "an earlier" };
        let age = clock::now() - *made;
        found.push(Breach {
            checker: "sync-order",
            kind: format!("the {kind:?} of {} is not fsynced {}", files::kind_of(path), moment())
                .to_lowercase(),
            detail: format!(
                "a power loss could undo the change of {path} that {process} process made {age:.1?} ago"
            ),
        });
    }
    found
}
