//! Shows the simulator each change of a directory until it is synced, so that a power loss can be aimed at it.

use std::time::Instant;

use tokio::sync::mpsc;

use super::directory::DirChange;
use super::node::Node;

/// The capacity of a watcher's queue. Further changes are dropped.
pub(super) const QUEUED_MAX: usize = 1024;

/// The creation, renaming or removal of a file or directory. See [`super::DiskCtl::watch_names`].
#[derive(Clone, Debug)]
pub struct NameChange {
    /// The key of the node.
    pub node: u64,
    /// When the change was made, or when the watch began if that is later.
    pub at: Instant,
    pub(super) root: String,
    pub(super) change: DirChange,
}

impl NameChange {
    /// `creation`, `renaming` or `removal`.
    pub fn operation(&self) -> &'static str {
        match self.change {
            DirChange::Link { .. } => "creation",
            DirChange::Rename { .. } => "renaming",
            DirChange::Unlink { .. } => "removal",
        }
    }

    /// The name within its directory; after a renaming, the new one.
    pub fn name(&self) -> &str {
        &self.change.target().1
    }
}

impl Node {
    /// Sends the watcher all changes that are unsynced now, and from now on each new one.
    pub(super) fn watch_names(&mut self, watcher: mpsc::Sender<NameChange>) {
        for (root, volume) in &self.volumes {
            for change in volume.tree.unsynced() {
                let _is_missed = watcher.try_send(self.name_change(root, change));
            }
        }
        self.name_watchers.push(watcher);
    }

    /// Runs an operation on the disk at `root`, and reports its directory changes to the watchers.
    pub(super) fn watched<T>(&mut self, root: &str, operation: impl FnOnce(&mut Node) -> T) -> T {
        self.name_watchers.retain(|watcher| !watcher.is_closed());
        if self.name_watchers.is_empty() {
            return operation(self);
        }

        let before = self.volume(root).tree.changes_made();
        let result = operation(self);
        let tree = &self.volumes[root].tree;
        let unsynced = tree.unsynced();
        for change in &unsynced[unsynced.len().saturating_sub(tree.changes_made() - before)..] {
            for watcher in &self.name_watchers {
                let _is_missed = watcher.try_send(self.name_change(root, change));
            }
        }
        result
    }

    /// The absolute path of the changed name, if a power loss could still undo the change.
    pub(super) fn unsynced_path(&self, name_change: &NameChange) -> Option<String> {
        let NameChange { root, change, .. } = name_change;
        let tree = &self.volumes.get(root)?.tree;
        if !tree.unsynced().contains(change) {
            return None;
        }
        let (dir, name) = change.target();
        Some(format!("{root}{}/{name}", tree.path_of(*dir)?))
    }

    fn name_change(&self, root: &str, change: &DirChange) -> NameChange {
        NameChange { node: self.key, at: Instant::now(), root: root.to_owned(), change: change.clone() }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::disk::{Disk, Open};
    use crate::sim::{DiskCtl, Options, node, simulate};

    #[test]
    fn each_change_of_a_name_is_shown_until_its_own_directory_is_synced() {
        simulate(1, Options::default(), || async {
            let ctl = DiskCtl::current();
            let disk = Disk::open(Path::new("/data")).unwrap();
            disk.create_dir_all("log").await.unwrap();
            let mut watch = ctl.watch_names(&[node::current()]);
            disk.open_file("log/a", Open::Create).await.unwrap();
            disk.open_file("log/a", Open::Read).await.unwrap();
            disk.rename("log/a", "log/b").await.unwrap();
            disk.remove("log/b").await.unwrap();

            let changes: Vec<_> = std::iter::from_fn(|| watch.try_recv().ok()).collect();
            let shown: Vec<_> = changes.iter().map(|change| (change.operation(), change.name())).collect();
            assert_eq!(shown, [("creation", "log"), ("creation", "a"), ("renaming", "b"), ("removal", "b")]);
            let unsynced =
                || changes.iter().filter_map(|change| ctl.unsynced_path(change)).collect::<Vec<_>>();
            assert_eq!(unsynced(), ["/data/log", "/data/log/a", "/data/log/b", "/data/log/b"]);
            disk.sync_dir("log").await.unwrap();
            assert_eq!(unsynced(), ["/data/log"]);
        });
    }
}
