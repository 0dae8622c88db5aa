//! Measures the disk space of stray log directories: logs that were quarantined, for example because the metadata does not assign
//! them to this node, or because they have lost records. Only an operator removes them.
//!
//! Stray directories rarely change, and there may be thousands. So their sizes are kept, and each measurement lists the next few
//! in turn. It continues while it finds changes, and so notices at once that an operator has removed them all.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::ops::Bound;

use norn_env::disk::Disk;

use super::LogDir;

/// The number of directories that a measurement lists if none has changed.
const LISTED_AT_ONCE: usize = 32;

/// The stray directories found at startup or renamed since.
#[derive(Debug, Default)]
pub(super) struct Strays {
    unlisted: BTreeSet<String>,
    sizes: BTreeMap<String, u64>,
    /// The sum of `sizes`.
    bytes: u64,
    last_listed: String,
}

#[derive(Clone, Copy)]
enum Listing {
    Bytes(u64),
    Removed,
    Failed,
}

impl Strays {
    pub(super) fn insert(&mut self, name: String) {
        if !self.sizes.contains_key(&name) {
            self.unlisted.insert(name);
        }
    }

    /// The directories to list next: the new ones first, and then the others in turn.
    fn due(&self) -> Vec<String> {
        let last = self.last_listed.as_str();
        let later = self.sizes.range::<str, _>((Bound::Excluded(last), Bound::Unbounded));
        let earlier = self.sizes.range::<str, _>((Bound::Unbounded, Bound::Included(last)));
        let known = later.chain(earlier).map(|(name, _)| name);
        self.unlisted.iter().chain(known).take(LISTED_AT_ONCE).cloned().collect()
    }

    /// Stores the sizes. Returns whether any directory is new or has changed.
    fn update(&mut self, listings: Vec<(String, Listing)>) -> bool {
        let mut has_changed = false;
        for (name, listing) in listings {
            self.unlisted.remove(&name);
            let before = self.sizes.remove(&name);
            let after = match listing {
                Listing::Bytes(bytes) => Some(bytes),
                Listing::Removed => None,
                Listing::Failed => before.or(Some(0)),
            };
            if let Some(bytes) = after {
                self.sizes.insert(name.clone(), bytes);
            }
            self.bytes = self.bytes - before.unwrap_or(0) + after.unwrap_or(0);
            has_changed |= before != after;
            self.last_listed = name;
        }
        has_changed
    }
}

impl LogDir {
    /// Returns the size of the stray directories, as far as they were measured.
    pub fn stray_bytes(&self) -> u64 {
        self.strays.lock().bytes
    }

    /// Updates the sizes of stray directories. Reads nothing if there are none. A cancelled call keeps its progress.
    pub async fn measure_strays(&self) {
        loop {
            let names = self.strays.lock().due();
            if names.is_empty() {
                return;
            }
            let disk = self.disk();
            let Ok(listings) = disk.run_together(list(disk.clone(), names)).await else { return };
            if !self.strays.lock().update(listings) {
                return;
            }
        }
    }
}

async fn list(disk: Disk, names: Vec<String>) -> Vec<(String, Listing)> {
    let mut listings = Vec::with_capacity(names.len());
    for name in names {
        let listing = match disk.list(&name).await {
            Ok(files) => Listing::Bytes(files.iter().map(|file| file.len).sum()),
            Err(error) if error.kind() == ErrorKind::NotFound => Listing::Removed,
            Err(_) => Listing::Failed,
        };
        listings.push((name, listing));
    }
    listings
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIRECTORIES: usize = 10 * LISTED_AT_ONCE;

    /// Measures a disk with these directories. Returns the number of listings.
    fn measure(strays: &mut Strays, disk: &BTreeMap<String, Listing>) -> usize {
        let mut count = 0;
        loop {
            let listing = |name: String| {
                let listing = disk.get(&name).copied().unwrap_or(Listing::Removed);
                (name, listing)
            };
            let listings: Vec<_> = strays.due().into_iter().map(listing).collect();
            count += listings.len();
            if !strays.update(listings) {
                assert_eq!(strays.bytes, strays.sizes.values().sum::<u64>());
                return count;
            }
        }
    }

    #[test]
    fn a_measurement_lists_few_unchanged_directories_and_finds_each_change() {
        let mut disk = BTreeMap::new();
        let mut strays = Strays::default();
        for number in 0..DIRECTORIES {
            disk.insert(format!("s{number}"), Listing::Bytes(10));
            strays.insert(format!("s{number}"));
        }
        assert_eq!(measure(&mut strays, &disk), DIRECTORIES + LISTED_AT_ONCE);
        assert_eq!(strays.bytes, 10 * DIRECTORIES as u64);
        assert_eq!(measure(&mut strays, &disk), LISTED_AT_ONCE);

        disk.remove("s0");
        disk.insert("s7".into(), Listing::Bytes(15));
        disk.insert("s8".into(), Listing::Failed);
        for _ in 0..DIRECTORIES / LISTED_AT_ONCE {
            assert!(measure(&mut strays, &disk) <= 3 * LISTED_AT_ONCE);
        }
        assert_eq!(strays.bytes, 10 * DIRECTORIES as u64 - 5);

        assert_eq!(measure(&mut strays, &BTreeMap::new()), DIRECTORIES - 1);
        assert_eq!(strays.bytes, 0);
    }
}
