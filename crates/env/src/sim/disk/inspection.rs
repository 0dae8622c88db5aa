//! Shows the simulator what would survive a power loss, so that it can detect a missing fsync without injecting one.
//!
//! Paths are relative to the disk's root, which is `""`. Looking takes no time, and changes nothing in the run.

use std::time::Instant;

use bytes::Bytes;

use super::directory::DirChange;
use super::tree::{Ino, Tree, join};

/// How a name or the content of a file changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Creation,
    Renaming,
    Removal,
    Append,
    Overwrite,
    Truncation,
}

/// The event that observers receive when a process changes a disk. For consecutive writes to a file, only the first is reported.
#[derive(Clone, Debug)]
pub struct DiskStep {
    pub root: String,
    /// The changed file; after a renaming, its new name.
    pub path: String,
    pub kind: ChangeKind,
}

/// A change that a power loss could undo.
#[derive(Clone, Debug)]
pub struct Unsynced {
    pub path: String,
    pub kind: ChangeKind,
    pub made: Instant,
}

/// The last time that a node had to abandon a sequence of disk operations, for each reason.
#[derive(Clone, Copy, Debug, Default)]
pub struct Interruptions {
    /// The process has died.
    pub died: Option<Instant>,
    /// An operation has met an injected error or a full disk.
    pub failed: Option<Instant>,
    /// The caller of an operation other than a read was cancelled.
    pub abandoned: Option<Instant>,
}

/// One disk at one instant. See [`super::DiskCtl::inspect`].
#[derive(Clone, Copy)]
pub struct DiskView<'a> {
    pub(super) tree: &'a Tree,
    pub interruptions: Interruptions,
}

impl<'a> DiskView<'a> {
    /// The names that processes see in a directory, sorted.
    pub fn names(self, dir: &str) -> Vec<&'a str> {
        let Ok((_, dir)) = self.tree.dir(dir) else { return vec![] };
        dir.names.keys().map(String::as_str).collect()
    }

    /// The content of a file as processes see it.
    pub fn read(self, dir: &str, name: &str) -> Option<Bytes> {
        let (_, dir) = self.tree.dir(dir).ok()?;
        Some(self.tree.file(*dir.names.get(name)?)?.cache.read(0, usize::MAX).into())
    }

    /// The sorted names in a directory after a power loss that keeps the unsynced removals, and no other unsynced change.
    pub fn durable_names(self, dir: &str) -> Vec<&'a str> {
        let Some(dir) = self.tree.durable_dir(dir) else { return vec![] };
        let is_removed = |file: Ino| {
            self.tree
                .unsynced()
                .iter()
                .any(|change| matches!(change, DirChange::Unlink { ino, .. } if *ino == file))
        };
        let left = dir.durable.iter().filter(|(_, ino)| !is_removed(**ino));
        left.map(|(name, _)| name.as_str()).collect()
    }

    /// The durable content from `pos` on of the file that has this durable name.
    pub fn read_durable(self, dir: &str, name: &str, pos: u64) -> Option<Bytes> {
        let ino = self.tree.durable_dir(dir)?.durable.get(name)?;
        Some(self.tree.file(*ino)?.durable.read(pos, usize::MAX).into())
    }

    /// The unsynced changes of the selected names in a directory, oldest first.
    pub fn unsynced_names(self, dir: &str, selects: impl Fn(&str, ChangeKind) -> bool) -> Vec<Unsynced> {
        let Ok(ino) = self.tree.dir_ino(dir) else { return vec![] };
        let mut found = vec![];
        for change in self.tree.unsynced() {
            let (parent, name) = change.target();
            let (kind, made) = match change {
                DirChange::Link { made, .. } => (ChangeKind::Creation, *made),
                DirChange::Rename { made, .. } => (ChangeKind::Renaming, *made),
                DirChange::Unlink { made, .. } => (ChangeKind::Removal, *made),
            };
            if *parent == ino && selects(name, kind) {
                found.push(Unsynced { path: join(dir, name), kind, made });
            }
        }
        found
    }

    /// One change for each selected file with unsynced content in a directory: the first append if it has only appends, and otherwise
    /// the last other change.
    pub fn unsynced_files(self, dir: &str, selects: impl Fn(&str) -> bool) -> Vec<Unsynced> {
        let Ok((_, entries)) = self.tree.dir(dir) else { return vec![] };
        let mut found = vec![];
        for (name, ino) in entries.names.iter().filter(|(name, _)| selects(name)) {
            if let Some((kind, made)) = self.tree.file(*ino).and_then(|content| content.unsynced()) {
                found.push(Unsynced { path: join(dir, name), kind, made });
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::{Disk, Open};
    use crate::sim::{DiskCtl, Options, node, simulate};

    fn look<T>(at: impl FnOnce(DiskView<'_>) -> T) -> T {
        DiskCtl::current().inspect(node::current(), "/data", at).unwrap()
    }

    #[test]
    fn a_file_is_durable_with_its_synced_content_from_the_sync_of_its_name_to_its_removal() {
        simulate(1, Options::default(), || async {
            let unsynced = || look(|view| view.unsynced_files("", |_| true)).pop().map(|change| change.kind);
            let disk = Disk::open(Path::new("/data")).unwrap();
            let file = disk.open_file("a", Open::Create).await.unwrap();
            file.write_at(0, vec!["one".into()]).await.unwrap();
            assert_eq!(unsynced(), Some(ChangeKind::Append));
            file.sync_data().await.unwrap();
            assert_eq!(unsynced(), None);
            assert_eq!(look(|view| view.read_durable("", "a", 0)), None);

            disk.sync_dir("").await.unwrap();
            file.write_at(0, vec!["two".into()]).await.unwrap();
            assert_eq!(unsynced(), Some(ChangeKind::Overwrite));
            assert_eq!(look(|view| view.read_durable("", "a", 1)).unwrap(), "ne");

            disk.rename("a", "b").await.unwrap();
            assert_eq!(look(|view| view.durable_names("").concat()), "a");
            disk.remove("b").await.unwrap();
            assert_eq!(look(|view| view.durable_names("").concat()), "");
        });
    }

    #[test]
    fn the_repetition_of_a_failed_append_is_an_append() {
        simulate(1, Options::default(), || async {
            let unsynced = || look(|view| view.unsynced_files("", |_| true)).pop().map(|change| change.kind);
            let disk = Disk::open(Path::new("/data")).unwrap();
            let file = disk.open_file("a", Open::Create).await.unwrap();
            let bytes = || vec![Bytes::from(vec![7; 20_000]); 3];
            DiskCtl::current().limit(node::current(), "/data", 40_000);
            file.write_at(0, bytes()).await.unwrap_err();
            assert_ne!(file.len().await.unwrap(), 0);

            DiskCtl::current().clear_capacity(node::current());
            file.write_at(0, bytes()).await.unwrap();
            assert_eq!(unsynced(), Some(ChangeKind::Append));
            file.write_at(0, bytes()).await.unwrap();
            assert_eq!(unsynced(), Some(ChangeKind::Overwrite));
        });
    }
}
