//! The files and directories of one disk: as processes see them, and as they are durable.
//!
//! A change of names is visible at once, and durable when its directory is synced. Each change is atomic: a rename is
//! never half done. Files are found by inode, so that an open one remains usable whatever happens to its name.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Instant;

use super::content::Content;
use super::crash::{self, Loss};
use super::directory::{Dir, DirChange};
use crate::disk::{DirEntry, Open};
use crate::sim::Stream;

/// The maximum number of unsynced directory changes. Beyond it, the oldest become durable without an fsync.
const CHANGES_MAX: usize = 1024;

pub(super) type Ino = u64;
/// A name in a directory.
pub(super) type Place = (Ino, String);

const ROOT: Ino = 0;

#[derive(Clone, Debug, Default)]
struct Node {
    content: Content,
    opens: u64,
    /// The number of names by which processes see the file. It saves a search of all directories at each close.
    links: u64,
}

impl Node {
    fn is_used(&self) -> bool {
        self.opens > 0 || self.links > 0
    }
}

/// What a removal expects at its path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EntryKind {
    File,
    Dir,
}

#[derive(Clone, Debug)]
pub(super) struct Tree {
    dirs: BTreeMap<Ino, Dir>,
    files: BTreeMap<Ino, Node>,
    next: Ino,
    /// The unsynced directory changes, oldest first.
    changes: Vec<DirChange>,
    changes_made: usize,
}

pub(super) fn errno(code: i32) -> io::Error {
    io::Error::from_raw_os_error(code)
}

/// The path of a name in a directory, of which `""` is the root.
pub(super) fn join(dir: &str, name: &str) -> String {
    if dir.is_empty() { name.to_owned() } else { [dir, "/", name].concat() }
}

impl Tree {
    pub(super) fn new() -> Tree {
        Tree {
            dirs: BTreeMap::from([(ROOT, Dir::default())]),
            files: BTreeMap::new(),
            next: ROOT + 1,
            changes: Vec::new(),
            changes_made: 0,
        }
    }

    /// Opens a file and counts the handle, until [`Tree::close`].
    pub(super) fn open(&mut self, path: &str, how: Open) -> io::Result<Ino> {
        let ino = match (self.lookup(path), how) {
            (Ok(_), Open::CreateNew) => return Err(errno(libc::EEXIST)),
            (Ok(ino), _) if self.dirs.contains_key(&ino) => return Err(errno(libc::EISDIR)),
            (Ok(ino), _) => ino,
            (Err(error), Open::Create | Open::CreateNew) if error.raw_os_error() == Some(libc::ENOENT) => {
                let at = self.place(path)?;
                let ino = self.next_ino();
                self.files.insert(ino, Node::default());
                self.link(at, ino);
                ino
            }
            (Err(error), _) => return Err(error),
        };
        if let Some(node) = self.files.get_mut(&ino) {
            node.opens += 1;
            node.content.observed = None;
        }
        Ok(ino)
    }

    pub(super) fn close(&mut self, ino: Ino) {
        let Some(node) = self.files.get_mut(&ino) else { return };
        node.opens -= 1;
        if !node.is_used() && !self.may_return(ino) {
            self.files.remove(&ino);
        }
    }

    /// The number of open handles.
    pub(super) fn opens(&self) -> u64 {
        self.files.values().map(|node| node.opens).sum()
    }

    pub(super) fn content(&mut self, ino: Ino) -> io::Result<&mut Content> {
        self.files.get_mut(&ino).map(|node| &mut node.content).ok_or_else(|| errno(libc::ESTALE))
    }

    /// The content of a file, unless its name was removed.
    pub(super) fn named(&self, ino: Ino) -> Option<&Content> {
        self.files.get(&ino).filter(|node| node.links > 0).map(|node| &node.content)
    }

    /// The content of a file, even if its name was removed.
    pub(super) fn file(&self, ino: Ino) -> Option<&Content> {
        self.files.get(&ino).map(|node| &node.content)
    }

    /// The directory that durable names lead to.
    pub(super) fn durable_dir(&self, path: &str) -> Option<&Dir> {
        let mut names = path.split('/').filter(|name| !name.is_empty());
        names.try_fold(self.dirs.get(&ROOT)?, |dir, name| self.dirs.get(dir.durable.get(name)?))
    }

    pub(super) fn find(&mut self, path: &str) -> io::Result<&mut Content> {
        let ino = self.lookup(path)?;
        self.content(ino)
    }

    pub(super) fn exists(&self, path: &str) -> io::Result<bool> {
        match self.lookup(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(super) fn create_dir_all(&mut self, path: &str) -> io::Result<()> {
        let mut dir = ROOT;
        for name in path.split('/').filter(|name| !name.is_empty()) {
            let names = &self.dirs.get(&dir).ok_or_else(|| errno(libc::ENOTDIR))?.names;
            dir = match names.get(name) {
                Some(ino) => *ino,
                None => {
                    let ino = self.next_ino();
                    self.dirs.insert(ino, Dir::default());
                    self.link((dir, name.to_owned()), ino);
                    ino
                }
            };
        }
        if self.dirs.contains_key(&dir) { Ok(()) } else { Err(errno(libc::EEXIST)) }
    }

    pub(super) fn list(&self, dir: &str) -> io::Result<Vec<DirEntry>> {
        let entry = |(name, ino): (&String, &Ino)| DirEntry {
            name: name.clone(),
            is_dir: self.dirs.contains_key(ino),
            len: self.files.get(ino).map_or(0, |node| node.content.cache.len()),
        };
        Ok(self.dir(dir)?.1.names.iter().map(entry).collect())
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let ino = self.lookup(from)?;
        let from = self.place(from)?;
        let to_path = to;
        let to = self.place(to_path)?;
        if self.dirs.contains_key(&ino) && self.is_within(to.0, ino) {
            return Err(errno(libc::EINVAL));
        }
        match self.lookup(to_path) {
            Ok(old) if old == ino => return Ok(()),
            Ok(old) => match (self.dirs.contains_key(&ino), self.dirs.get(&old)) {
                (false, Some(_)) => return Err(errno(libc::EISDIR)),
                (true, None) => return Err(errno(libc::ENOTDIR)),
                (true, Some(dir)) if !dir.names.is_empty() => return Err(errno(libc::ENOTEMPTY)),
                _ => {}
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        self.set_name(&from, None);
        self.set_name(&to, Some(ino));
        self.change(DirChange::Rename { from, to, ino, made: Instant::now() });
        Ok(())
    }

    /// Removes a file's name, or an empty directory.
    pub(super) fn remove(&mut self, path: &str, kind: EntryKind) -> io::Result<()> {
        let ino = self.lookup(path)?;
        let at = self.place(path)?;
        match (self.dirs.get(&ino), kind) {
            (Some(_), EntryKind::File) => return Err(errno(libc::EISDIR)),
            (None, EntryKind::Dir) => return Err(errno(libc::ENOTDIR)),
            (Some(dir), EntryKind::Dir) if !dir.names.is_empty() => return Err(errno(libc::ENOTEMPTY)),
            _ => {}
        }
        self.set_name(&at, None);
        self.change(DirChange::Unlink { at, ino, made: Instant::now() });
        Ok(())
    }

    /// Returns the paths to remove, in order, to delete the directory.
    pub(super) fn below(&self, path: &str) -> io::Result<Vec<(String, EntryKind)>> {
        let mut found = vec![(path.to_owned(), EntryKind::Dir)];
        let mut next = 0;
        while let Some((path, kind)) = found.get(next).cloned() {
            if kind == EntryKind::Dir {
                for entry in self.list(&path)? {
                    let kind = if entry.is_dir { EntryKind::Dir } else { EntryKind::File };
                    found.push((join(&path, &entry.name), kind));
                }
            }
            next += 1;
        }
        found.reverse();
        Ok(found)
    }

    /// The directory's inode, for [`Tree::sync_dir`].
    pub(super) fn dir_ino(&self, dir: &str) -> io::Result<Ino> {
        Ok(self.dir(dir)?.0)
    }

    /// The changes of names that are not durable, oldest first.
    pub(super) fn unsynced(&self) -> &[DirChange] {
        &self.changes
    }

    /// The number of all changes of names so far.
    pub(super) fn changes_made(&self) -> usize {
        self.changes_made
    }

    /// The path of a directory, with a slash before each name; `None` if it was removed.
    pub(super) fn path_of(&self, dir: Ino) -> Option<String> {
        if dir == ROOT {
            return Some(String::new());
        }
        self.dirs.iter().find_map(|(parent, above)| {
            let (name, _) = above.names.iter().find(|(_, ino)| **ino == dir)?;
            Some(format!("{}/{name}", self.path_of(*parent)?))
        })
    }

    /// Makes the changes in this directory durable, and earlier ones that they depend on.
    pub(super) fn sync_dir(&mut self, dir: Ino) {
        let mut places: BTreeSet<&Place> = BTreeSet::new();
        let mut inodes: BTreeSet<Ino> = BTreeSet::new();
        let mut due = vec![false; self.changes.len()];
        for (i, change) in self.changes.iter().enumerate().rev() {
            due[i] = inodes.contains(&change.ino())
                || change.places().any(|place| place.0 == dir || places.contains(place));
            if due[i] {
                inodes.insert(change.ino());
                places.extend(change.places());
            }
        }

        let mut unnamed: Vec<Ino> = vec![];
        for (change, due) in std::mem::take(&mut self.changes).into_iter().zip(due) {
            if due {
                let (parent, name) = change.target();
                unnamed.extend(self.dirs.get(parent).and_then(|parent| parent.durable.get(name)).copied());
                change.apply(&mut self.dirs);
            } else {
                self.changes.push(change)
            }
        }

        // A file has one name at a time, so only a directory needs the search that examines every name.
        for ino in &unnamed {
            if self.files.get(ino).is_some_and(|node| !node.is_used()) {
                self.files.remove(ino);
            }
        }
        if unnamed.iter().any(|ino| self.dirs.contains_key(ino)) {
            self.forget_unnamed();
        }
    }

    /// Makes everything durable, as a kernel does some time after a process has ended.
    pub(super) fn sync_all(&mut self, rng: &Stream) {
        for change in std::mem::take(&mut self.changes) {
            change.apply(&mut self.dirs);
        }
        self.forget_unnamed();
        for node in self.files.values_mut() {
            node.content.sync(node.content.changes(), rng);
        }
    }

    /// All files by path, as a process sees them.
    pub(super) fn walk(&self) -> Vec<(String, &Content)> {
        let mut nodes = self.nodes(|_| true);
        // The walk leaves long sorted runs, which the stable sort only merges.
        nodes.sort_by(|a, b| a.0.cmp(&b.0));
        nodes.into_iter().map(|(path, node)| (path, &node.content)).collect()
    }

    fn nodes(&self, selects: impl Fn(&Node) -> bool) -> Vec<(String, &Node)> {
        let mut found = Vec::new();
        let mut todo = vec![(String::new(), ROOT)];
        while let Some((path, ino)) = todo.pop() {
            let Some(dir) = self.dirs.get(&ino) else { continue };
            let first_below = todo.len();
            for (name, ino) in &dir.names {
                match self.files.get(ino) {
                    Some(node) if selects(node) => found.push((join(&path, name), node)),
                    Some(_) => {}
                    None => todo.push((join(&path, name), *ino)),
                }
            }
            todo[first_below..].reverse();
        }
        found
    }

    /// The open handles of the files whose paths are selected.
    pub(super) fn opens_of(&self, selects: impl Fn(&str) -> bool) -> u64 {
        let nodes = self.nodes(|node| node.opens > 0).into_iter();
        nodes.filter(|(path, _)| selects(path)).map(|(_, node)| node.opens).sum()
    }

    /// Bytes of storage that all files use. Removed files use none, durably removed or not.
    pub(super) fn used(&self) -> u64 {
        self.files.values().filter(|node| node.is_used()).map(|node| node.content.used()).sum()
    }

    /// Closes all handles, since the process is dead.
    pub(super) fn close_all(&mut self) {
        for node in self.files.values_mut() {
            node.opens = 0;
        }
        self.forget_unnamed();
    }

    /// Handles a power loss, which also ends the process and clears the page cache.
    pub(super) fn power_lost(&mut self, rng: &Stream) -> Loss {
        crash::persist_some_names(&mut self.dirs, std::mem::take(&mut self.changes), rng);
        let mut loss = Loss::default();
        for node in self.files.values_mut() {
            loss.add(node.content.power_lost(rng));
            node.links = 0;
        }
        self.close_all();
        for ino in self.dirs.values().flat_map(|dir| dir.names.values()) {
            self.files.entry(*ino).and_modify(|node| node.links += 1);
        }
        loss
    }

    fn next_ino(&mut self) -> Ino {
        self.next += 1;
        self.next - 1
    }

    pub(super) fn lookup(&self, path: &str) -> io::Result<Ino> {
        path.split('/').filter(|name| !name.is_empty()).try_fold(ROOT, |dir, name| {
            let dir = self.dirs.get(&dir).ok_or_else(|| errno(libc::ENOTDIR))?;
            dir.names.get(name).copied().ok_or_else(|| errno(libc::ENOENT))
        })
    }

    pub(super) fn dir(&self, path: &str) -> io::Result<(Ino, &Dir)> {
        let ino = self.lookup(path)?;
        self.dirs.get(&ino).map(|dir| (ino, dir)).ok_or_else(|| errno(libc::ENOTDIR))
    }

    /// The directory and name of a path, which need not exist.
    fn place(&self, path: &str) -> io::Result<Place> {
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        match name {
            "" => Err(errno(libc::EBUSY)),
            _ => Ok((self.dir(dir)?.0, name.to_owned())),
        }
    }

    /// Returns whether `dir` is `ancestor` or below it.
    fn is_within(&self, dir: Ino, ancestor: Ino) -> bool {
        dir == ancestor
            || self.dirs.get(&ancestor).is_some_and(|above| {
                above.names.values().any(|ino| self.dirs.contains_key(ino) && self.is_within(dir, *ino))
            })
    }

    fn link(&mut self, at: Place, ino: Ino) {
        self.set_name(&at, Some(ino));
        self.change(DirChange::Link { at, ino, made: Instant::now() });
    }

    fn set_name(&mut self, at: &Place, ino: Option<Ino>) {
        let (dir, name) = at;
        let Some(dir) = self.dirs.get_mut(dir) else { return };
        let former = match ino {
            Some(ino) => {
                self.files.entry(ino).and_modify(|node| node.links += 1);
                dir.names.insert(name.clone(), ino)
            }
            None => dir.names.remove(name),
        };
        if let Some(node) = former.and_then(|ino| self.files.get_mut(&ino)) {
            node.links -= 1;
        }
    }

    fn change(&mut self, change: DirChange) {
        self.changes.push(change);
        self.changes_made += 1;
        if self.changes.len() > CHANGES_MAX {
            for change in self.changes.drain(..CHANGES_MAX / 2) {
                change.apply(&mut self.dirs);
            }
            self.forget_unnamed();
        }
    }

    /// Returns whether the inode may be reachable after a power loss, through a durable name or a pending directory change.
    fn may_return(&self, ino: Ino) -> bool {
        self.changes.iter().any(|change| change.ino() == ino)
            || self.dirs.values().any(|dir| dir.durable.values().any(|i| *i == ino))
    }

    /// Removes inodes without a name or an open handle.
    fn forget_unnamed(&mut self) {
        loop {
            // Indexed by inode number, since a set of inodes would cost most of the time of a busy disk.
            let mut named = vec![false; self.next as usize];
            named[ROOT as usize] = true;
            for change in &self.changes {
                named[change.ino() as usize] = true;
            }
            for dir in self.dirs.values() {
                for ino in dir.names.values().chain(dir.durable.values()) {
                    named[*ino as usize] = true;
                }
            }
            self.files.retain(|ino, node| node.opens > 0 || named[*ino as usize]);

            let before = self.dirs.len();
            self.dirs.retain(|ino, _| named[*ino as usize]);
            if self.dirs.len() == before {
                return;
            }
            let dirs = &self.dirs;
            self.changes.retain(|change| change.places().any(|place| dirs.contains_key(&place.0)));
        }
    }
}
