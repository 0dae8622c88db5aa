//! The exceptions to `sync-order`, by the names of files. A file that is not named here falls under all its rules.
//! This module performs no I/O.

use norn_env::disk::TEMPORARY_SUFFIX;
use norn_env::sim::disk::ChangeKind::{self, Append, Creation, Overwrite, Removal, Renaming, Truncation};
use norn_log::dir::{LOCK, METADATA_DIR};

pub(super) const JOURNAL_DIR: &str = ".journal";
const LOG_IDENTITY: &str = "partition.metadata";

/// The directory and the name in a path below a data directory.
pub(super) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Returns whether recovery validates the file, and rebuilds, ignores or removes it.
pub(super) fn is_disposable(name: &str) -> bool {
    name.ends_with(TEMPORARY_SUFFIX)
        || name.ends_with(".index")
        || [LOCK, ".metadata-log-end"].contains(&name)
}

/// Returns whether recovery no longer reads the directory.
pub(super) fn is_unused(dir: &str) -> bool {
    dir.ends_with("-delete") || dir.ends_with("-stray")
}

/// Whether a power loss may undo this change of a name at any time.
pub(super) fn may_be_undone(dir: &str, name: &str, kind: ChangeKind) -> bool {
    if is_unused(dir) {
        return true;
    }
    if kind != Removal {
        return is_disposable(name);
    }

    // Indexes are not listed here: a stale index could be mistaken for the index of other batches.
    let is_leftover = name.ends_with(TEMPORARY_SUFFIX) || name.starts_with("received-") || is_unused(name);
    let is_abandoned_recovery = dir.ends_with("-new") || name.ends_with("-new");
    is_leftover || is_abandoned_recovery || name == ".norn-reserve"
}

/// Returns whether one task changes both names in sequence. That holds in all but three directories, in which several tasks work
/// concurrently. The replay of the metadata log checks the order of its snapshots.
fn are_in_sequence(dir: &str, one: &str, other: &str) -> bool {
    if dir.is_empty() {
        [one, other].iter().all(|name| name.starts_with(METADATA_DIR) || *name == "meta.properties")
    } else if dir.starts_with(METADATA_DIR) {
        one.ends_with(".wal") && other.ends_with(".wal")
    } else {
        dir != JOURNAL_DIR
    }
}

/// Whether the `earlier` change of a name in `dir` must be durable before the `later` change of a file there begins.
pub(super) fn must_precede(dir: &str, earlier: (&str, ChangeKind), later: (&str, ChangeKind)) -> bool {
    let (earlier_name, earlier_kind) = earlier;
    let (name, kind) = later;
    // File systems keep the order of the changes of one name.
    if earlier_name == name {
        return matches!(kind, Append | Overwrite | Truncation);
    }
    if !are_in_sequence(dir, earlier_name, name) {
        return false;
    }
    match (earlier_kind, kind) {
        // Removals share a sync, unless they could leave a gap in the WAL or a log without its identity.
        (Removal, Removal) => name.ends_with(".wal") || name == LOG_IDENTITY,
        (Removal, Truncation) | (Creation, Creation) => false,
        // A start creates the first segment of a new log again.
        (Creation, Renaming) => name != LOG_IDENTITY,
        _ => true,
    }
}

/// Returns whether the journal's replay makes the two changes for different segments, which it restores concurrently.
/// The removal of an index must precede only the writes to its own segment. After a power loss, the next replay repeats both.
pub(super) fn are_replayed_concurrently(earlier: (&str, ChangeKind), later: (&str, ChangeKind)) -> bool {
    let (earlier_name, earlier_kind) = earlier;
    let (name, kind) = later;
    let Some(indexed) = earlier_name.strip_suffix(".index") else { return false };
    let Some(written) = name.strip_suffix(".log") else { return false };
    earlier_kind == Removal && matches!(kind, Append | Overwrite) && indexed != written
}

/// The name of a file without its numbers, which findings of one kind share.
pub(super) fn kind_of(path: &str) -> &str {
    match split(path) {
        (JOURNAL_DIR, _) => JOURNAL_DIR,
        ("", name) if name.contains(|letter: char| letter.is_ascii_digit()) => "a directory",
        (_, name) => name.trim_matches(|letter: char| !letter.is_ascii_alphabetic()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_file_falls_under_the_rules() {
        assert!(!may_be_undone("t-0", "future", Creation));
        assert!(must_precede("t-0", ("future", Renaming), ("0.log", Removal)));
        assert!(must_precede("", ("future", Creation), ("future", Append)));
    }

    #[test]
    fn only_changes_of_one_task_have_an_order() {
        assert!(must_precede(METADATA_DIR, ("1.wal", Removal), ("2.wal", Removal)));
        assert!(!must_precede(METADATA_DIR, ("snapshot-1", Renaming), ("2.wal", Append)));
        assert!(!must_precede("", ("t-0", Creation), ("meta.properties", Renaming)));
        assert!(!must_precede("t-0", ("0.log", Removal), ("5.log", Removal)));
    }

    #[test]
    fn a_replay_orders_an_index_only_with_its_own_segment() {
        assert!(are_replayed_concurrently(("0.index", Removal), ("5.log", Overwrite)));
        assert!(!are_replayed_concurrently(("5.index", Removal), ("5.log", Overwrite)));
        assert!(!are_replayed_concurrently(("0.log", Removal), ("5.log", Append)));
    }
}
