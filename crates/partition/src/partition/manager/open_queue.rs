//! The partitions whose logs are to be opened. Each data directory has its own limit, so that one that hangs holds up only its own
//! logs.

use indexmap::IndexSet;
use norn_protocol::types::PartitionId;

/// The maximum number of logs per data directory that are opened concurrently: enough to keep a disk busy, but few enough to
/// bound the memory. A directory with more recovery threads opens one log per thread.
const OPENING_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct OpenQueue {
    next: IndexSet<PartitionId>,
    dirs: Vec<Dir>,
    opening_max: usize,
}

/// A data directory.
#[derive(Clone, Debug, Default)]
struct Dir {
    /// The logs that are being opened here.
    opening: usize,
    /// The partitions that wait until one of those logs has opened.
    waiting: IndexSet<PartitionId>,
}

impl OpenQueue {
    pub fn new(data_dirs: usize, threads: usize) -> Self {
        OpenQueue {
            next: IndexSet::new(),
            dirs: vec![Dir::default(); data_dirs],
            opening_max: threads.max(OPENING_MAX),
        }
    }

    pub fn contains(&self, id: PartitionId) -> bool {
        self.next.contains(&id) || self.dirs.iter().any(|dir| dir.waiting.contains(&id))
    }

    /// The data directory in which the partition waits for other logs to open.
    pub fn awaited_dir(&self, id: PartitionId) -> Option<usize> {
        self.dirs.iter().position(|dir| dir.waiting.contains(&id))
    }

    pub fn waiting(&self) -> usize {
        self.next.len() + self.dirs.iter().map(|dir| dir.waiting.len()).sum::<usize>()
    }

    pub fn insert(&mut self, id: PartitionId) {
        if !self.contains(id) {
            self.next.insert(id);
        }
    }

    /// Removes a partition; returns whether it was in the queue.
    pub fn remove(&mut self, id: PartitionId) -> bool {
        self.next.swap_remove(&id) || self.dirs.iter_mut().any(|dir| dir.waiting.swap_remove(&id))
    }

    /// The next partition to open; the caller then calls [`Self::begin`]. A partition that has waited for one directory may be
    /// opened in another by now. The next call then returns another partition that waits for the first directory.
    pub fn pop(&mut self) -> Option<PartitionId> {
        if self.next.is_empty() {
            let released = |dir: &usize| self.is_below_limit(*dir) && !self.dirs[*dir].waiting.is_empty();
            let dir = (0..self.dirs.len()).find(released)?;
            return self.dirs[dir].waiting.pop();
        }
        self.next.pop()
    }

    fn is_below_limit(&self, dir: usize) -> bool {
        self.dirs[dir].opening < norn_env::limit!("logs that are being opened", self.opening_max, 2..4)
    }

    /// Counts a log that starts to open in the directory. The caller must call [`end`](Self::end) afterwards. Returns false if
    /// too many logs are opening. [`Self::pop`] then returns the partition again after one of them has finished.
    pub fn begin(&mut self, id: PartitionId, dir: usize) -> bool {
        let is_below_limit = self.is_below_limit(dir);
        if is_below_limit {
            self.dirs[dir].opening += 1;
        } else {
            self.dirs[dir].waiting.insert(id);
        }
        is_below_limit
    }

    pub fn assert_counts(&self, opening: usize) {
        let counted: usize = self.dirs.iter().map(|dir| dir.opening).sum();
        assert_eq!(counted, opening, "each log that is being opened counts in one data directory");
        assert!(opening > 0 || self.waiting() == 0, "a log waits only for others that are being opened");
    }

    pub fn end(&mut self, dir: usize) {
        self.dirs[dir].opening -= 1;
        // The sets may have contained all partitions of the node.
        if self.waiting() == 0 {
            self.next.shrink_to_fit();
            self.dirs[dir].waiting.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::{PartitionIndex, TopicId};

    use super::*;

    fn id(partition: i32) -> PartitionId {
        PartitionId::new(TopicId::NONE, PartitionIndex(partition))
    }

    #[test]
    fn a_directory_that_hangs_holds_up_only_its_own_logs() {
        let mut queue = OpenQueue::new(2, 4);
        let mut opened = [0, 0];
        // Odd partitions are in directory 1, where no opening ever ends.
        for n in 0..200 {
            queue.insert(id(n));
        }
        while let Some(next) = queue.pop() {
            let dir = next.index.0 as usize % 2;
            if queue.begin(next, dir) {
                opened[dir] += 1;
                if dir == 0 {
                    queue.end(dir);
                }
            }
        }
        assert_eq!(opened, [100, OPENING_MAX]);
        assert!(!queue.remove(id(0)) && queue.remove(id(1)));
        queue.insert(id(3));
        assert_eq!(queue.pop(), None, "it waits for its directory already");
        queue.end(1);
        assert_eq!(queue.pop().map(|id| id.index.0 % 2), Some(1));
    }

    #[test]
    fn a_partition_that_goes_elsewhere_leaves_its_place_to_the_next() {
        let mut queue = OpenQueue::new(2, 4);
        for n in 0..100 {
            queue.insert(id(n));
        }
        while let Some(next) = queue.pop() {
            queue.begin(next, 0);
        }

        let mut opened = OPENING_MAX;
        // Directory 0 has too little space from now on.
        queue.end(0);
        while let Some(next) = queue.pop() {
            assert!(queue.begin(next, 1));
            queue.end(1);
            opened += 1;
        }
        assert_eq!(opened, 100);
    }
}
