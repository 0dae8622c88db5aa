//! Decides which files of a cache are open. Pure; `D` is a descriptor.
//!
//! A file with unsynced changes is never closed. The operating system may forget a failed write-back once no descriptor is open, and
//! a later sync would then succeed without the data. So such *dirty* files have a bound of their own, below that of all open files.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// Identifies a handle and its clones. Never used twice.
pub(super) type Id = u64;

/// The LRU lists of files. Each starts with the least recently used file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum List {
    Clean,
    Dirty,
    /// Open files that were deleted, renamed or replaced.
    Unnamed,
}

/// The origin of a failed fsync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailedSync {
    Owner,
    WriteBack,
}

pub(super) struct Slot<D> {
    path: Arc<str>,
    pub descriptor: Option<D>,
    /// The list that has the file, and its key there.
    place: Option<(List, u64)>,
    /// Changes in progress.
    writers: u32,
    /// Changes that have ended.
    pub changes: u64,
    /// The number of changes that had ended when the last successful sync began.
    pub synced: Option<u64>,
    /// Whether the cache is fsyncing the file. Writes wait meanwhile, or a busy file would never become clean.
    is_written_back: bool,
    pub failed: Option<FailedSync>,
    /// Whether the file was deleted, renamed or replaced, so that its path may now refer to another file.
    pub is_unnamed: bool,
}

impl<D> Slot<D> {
    fn list(&self) -> Option<List> {
        let is_unsynced = self.changes > self.synced.unwrap_or(0) && self.failed.is_none();
        if self.is_unnamed {
            return self.descriptor.is_some().then_some(List::Unnamed);
        }
        if self.writers > 0 || self.is_written_back || is_unsynced {
            return Some(List::Dirty);
        }
        self.descriptor.is_some().then_some(List::Clean)
    }
}

/// Tracks which files of a cache are open or dirty. Methods return the descriptors to close.
pub(super) struct Table<D> {
    /// The maximum number of open files that still have a name; at least 2.
    limit: usize,
    slots: HashMap<Id, Slot<D>>,
    by_path: BTreeSet<(Arc<str>, Id)>,
    lists: [BTreeMap<u64, Id>; 3],
    /// The open files with names.
    open: usize,
    /// The source of ids and of the keys in lists.
    counter: u64,
}

impl<D: Clone> Table<D> {
    pub fn new() -> Self {
        let (slots, by_path, lists) = Default::default();
        Table { limit: usize::MAX, slots, by_path, lists, open: 0, counter: 0 }
    }

    pub fn set_limit(&mut self, limit: usize) {
        self.limit = limit.max(2);
    }

    pub fn open_count(&self) -> usize {
        self.open
    }

    pub fn unnamed_count(&self) -> usize {
        self.lists[List::Unnamed as usize].len()
    }

    pub fn get(&self, id: Id) -> Option<&Slot<D>> {
        self.slots.get(&id)
    }

    /// Adds a file that is not open yet.
    pub fn add(&mut self, path: Arc<str>) -> Id {
        self.counter += 1;
        self.by_path.insert((path.clone(), self.counter));
        let slot = Slot {
            path,
            descriptor: None,
            place: None,
            writers: 0,
            changes: 0,
            synced: None,
            is_written_back: false,
            failed: None,
            is_unnamed: false,
        };
        self.slots.insert(self.counter, slot);
        self.counter
    }

    /// Forgets a file whose last handle is gone.
    pub fn remove(&mut self, id: Id) -> Option<D> {
        self.unname(id, None);
        let descriptor = self.change(id, |slot| slot.descriptor.take()).flatten();
        self.slots.remove(&id);
        descriptor
    }

    /// The descriptor of an open file, which counts as used now.
    pub fn used(&mut self, id: Id) -> Option<D> {
        let slot = self.slots.get_mut(&id)?;
        // A file that is far from eviction keeps its LRU position, which saves the update for busy files.
        let is_old =
            |(list, key): &(List, u64)| *list != List::Dirty && self.counter - key > self.limit as u64 / 8;
        if let Some((list, key)) = slot.place.filter(is_old) {
            self.counter += 1;
            self.lists[list as usize].remove(&key);
            self.lists[list as usize].insert(self.counter, id);
            slot.place = Some((list, self.counter));
        }
        slot.descriptor.clone()
    }

    /// Stores a newly opened descriptor, unless the file already has one, or its name has changed since the open began.
    pub fn opened(&mut self, id: Id, descriptor: D) -> Vec<D> {
        if !self.get(id).is_some_and(|slot| slot.descriptor.is_none() && !slot.is_unnamed) {
            return vec![descriptor];
        }
        self.change(id, |slot| slot.descriptor = Some(descriptor));
        let mut surplus = vec![];
        while self.open > self.limit {
            let Some(oldest) = self.oldest(List::Clean).find(|other| *other != id) else { break };
            surplus.extend(self.change(oldest, |slot| slot.descriptor.take()).flatten());
        }
        surplus
    }

    /// Begins a change of a file. Returns false if a write-back must come first. `yields` means that other changes already wait
    /// for one, and have priority.
    pub fn begin_change(&mut self, id: Id, yields: bool) -> bool {
        let has_space = !yields && !self.is_full_of_dirty();
        let Some(slot) = self.slots.get_mut(&id) else { return true };
        if slot.is_written_back || !(has_space || slot.is_unnamed || slot.list() == Some(List::Dirty)) {
            return false;
        }
        // Dirty files are ordered by their last write. A file that is far from a write-back keeps its position.
        let is_old = |(_, key): &mut (List, u64)| self.counter - *key > self.limit as u64 / 8;
        if let Some((list, key)) = slot.place.take_if(is_old) {
            self.lists[list as usize].remove(&key);
        }
        self.change(id, |slot| slot.writers += 1);
        true
    }

    pub fn end_change(&mut self, id: Id) {
        self.change(id, |slot| {
            slot.writers -= 1;
            slot.changes += u64::from(slot.descriptor.is_some());
        });
    }

    /// Returns whether dirty files have reached their limit. A quarter of the files stays clean, so that a reader never waits for
    /// a sync.
    fn is_full_of_dirty(&self) -> bool {
        self.lists[List::Dirty as usize].len() >= self.limit - self.limit.div_ceil(4)
    }

    /// If too many files are dirty, selects one to sync. Returns it with the number of its changes.
    pub fn begin_write_back(&mut self) -> Option<(Id, D, u64)> {
        let is_idle = |id: &Id| self.get(*id).is_some_and(|slot| slot.writers == 0 && !slot.is_written_back);
        let id = self.oldest(List::Dirty).find(is_idle)?;
        if !self.is_full_of_dirty() {
            return None;
        }

        let slot = self.slots.get_mut(&id)?;
        let descriptor = slot.descriptor.clone()?;
        slot.is_written_back = true;
        Some((id, descriptor, slot.changes))
    }

    pub fn end_write_back(&mut self, id: Id) {
        self.change(id, |slot| slot.is_written_back = false);
    }

    /// Records the outcome of a sync. `Ok` has the number of changes that had ended when the sync began.
    pub fn sync_ended(&mut self, id: Id, outcome: Result<u64, FailedSync>) {
        self.change(id, |slot| match outcome {
            Ok(changes) => slot.synced = slot.synced.max(Some(changes)),
            Err(whose) => slot.failed = slot.failed.or(Some(whose)),
        });
    }

    /// Returns the file at this path, or all files under it if the path is a directory.
    pub fn below(&self, path: &str) -> Vec<(Arc<str>, Id)> {
        let from = |first: String| self.by_path.range((Arc::<str>::from(first), 0_u64)..);
        let inside = format!("{path}/");
        let same = from(path.to_owned()).take_while(|(other, _)| **other == *path);
        same.chain(from(inside.clone()).take_while(|(other, _)| other.starts_with(&inside)))
            .cloned()
            .collect()
    }

    /// Records that the file is about to be renamed or deleted, and so can never be reopened. A closed file gets `spare` as its
    /// descriptor.
    pub fn unname(&mut self, id: Id, spare: Option<&D>) {
        let path = self.change(id, |slot| {
            slot.is_unnamed = true;
            slot.descriptor = slot.descriptor.take().or_else(|| spare.cloned());
            slot.path.clone()
        });
        if let Some(path) = path {
            self.by_path.remove(&(path, id));
        }
    }

    /// Permanently closes one deleted or renamed file, if more than `max` of them are open.
    pub fn limit_unnamed(&mut self, max: usize) -> Option<D> {
        if self.unnamed_count() <= max {
            return None;
        }
        let oldest = self.oldest(List::Unnamed).next()?;
        self.change(oldest, |slot| slot.descriptor.take())?
    }

    fn oldest(&self, list: List) -> impl Iterator<Item = Id> {
        self.lists[list as usize].values().copied()
    }

    /// Updates a slot, and moves it to the list that matches its new state.
    fn change<T>(&mut self, id: Id, change: impl FnOnce(&mut Slot<D>) -> T) -> Option<T> {
        let slot = self.slots.get_mut(&id)?;
        let counted = |slot: &Slot<D>| usize::from(slot.descriptor.is_some() && !slot.is_unnamed);
        self.open -= counted(slot);
        let changed = change(slot);
        self.open += counted(slot);
        if slot.list() != slot.place.map(|(list, _)| list) {
            if let Some((list, key)) = slot.place {
                self.lists[list as usize].remove(&key);
            }
            self.counter += 1;
            slot.place = slot.list().map(|list| (list, self.counter));
            if let Some((list, key)) = slot.place {
                self.lists[list as usize].insert(key, id);
            }
        }
        Some(changed)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FILES: usize = 12;

    #[test]
    fn a_directory_covers_its_files_and_not_those_of_a_longer_name() {
        let mut table = Table::<()>::new();
        let ids = ["t-1/a", "t-1.x/a", "t-10/a", "t-1/b"].map(|path| table.add(path.into()));
        let below = |path| table.below(path).into_iter().map(|(_, id)| id).collect::<Vec<_>>();
        assert_eq!(below("t-1"), [ids[0], ids[3]]);
        assert_eq!(below("t-10/a"), [ids[2]]);
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn the_bound_holds_and_no_unsynced_file_is_closed(
            limit in 2..9usize,
            steps in prop::collection::vec((0..FILES, 0..8u8), 1..200),
        ) {
            let mut table = Table::new();
            table.set_limit(limit);
            let mut ids = [(); FILES].map(|()| table.add("file".into()));
            let mut unsynced = BTreeSet::new();
            for (file, step) in steps {
                let id = ids[file];
                let is_write = step < 4;
                while is_write && !table.begin_change(id, false) {
                    let (other, _, changes) = table.begin_write_back().expect("no change is in progress");
                    prop_assert!(unsynced.remove(&other));
                    table.sync_ended(other, Ok(changes));
                    table.end_write_back(other);
                }
                if table.used(id).is_none() {
                    prop_assert!(table.opened(id, id).iter().all(|closed| !unsynced.contains(closed)));
                }
                prop_assert_eq!(table.used(id), Some(id));
                if is_write {
                    unsynced.insert(id);
                    table.end_change(id);
                } else if step == 4 {
                    table.sync_ended(id, Ok(table.get(id).unwrap().changes));
                    unsynced.remove(&id);
                } else if step == 5 {
                    prop_assert_eq!(table.remove(id), Some(id));
                    unsynced.remove(&id);
                    ids[file] = table.add("file".into());
                }
                let open = ids.iter().filter(|id| table.get(**id).unwrap().descriptor.is_some()).count();
                prop_assert!(open == table.open_count() && open <= limit);
            }
        }
    }
}
