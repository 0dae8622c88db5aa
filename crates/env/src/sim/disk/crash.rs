//! Decides which unsynced changes survive a power loss.
//!
//! Each sector ends up with the content after some prefix of its writes. The cache holds only the latest content, so older
//! content cannot overwrite newer. Sectors are independent of each other. The file length is metadata, which is journalled in
//! order: if a length change is lost, so is everything after it.

use std::collections::{BTreeMap, BTreeSet};

use super::content::Change;
use super::directory::{Dir, DirChange};
use super::image::{Image, SECTOR, sectors};
use super::tree::{Ino, Place};
use crate::sim::Stream;

/// The data that a power loss has destroyed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Loss {
    pub(super) bytes: u64,
    pub(super) torn_writes: u64,
}

impl Loss {
    pub(super) fn add(&mut self, other: Loss) {
        self.bytes += other.bytes;
        self.torn_writes += other.torn_writes;
    }
}

/// The policy for which unsynced changes of a file or directory survive.
#[derive(Clone, Copy)]
enum Luck {
    Nothing,
    Everything,
    /// The oldest ones, this many, and a part of the next write.
    Prefix(usize),
    /// Each change with this probability, as far as their order allows.
    Scattered(f64),
}

impl Luck {
    fn draw(changes: usize, rng: &Stream) -> Luck {
        match rng.below(8) {
            0 | 1 => Luck::Nothing,
            2 => Luck::Everything,
            3..=5 => Luck::Prefix(rng.below(changes as u64 + 1) as usize),
            _ => Luck::Scattered(*rng.pick(&[0.1, 0.5, 0.9])),
        }
    }
}

/// Applies the surviving changes of `dirty` to `disk`.
pub(super) fn persist_some(disk: &mut Image, dirty: Vec<Change>, rng: &Stream) -> Loss {
    let mut loss = Loss::default();
    if dirty.is_empty() {
        return loss;
    }

    let luck = Luck::draw(dirty.len(), rng);
    if let Luck::Scattered(survival) = luck {
        return scatter(disk, dirty, survival, rng);
    }
    for (i, change) in dirty.into_iter().enumerate() {
        let (kept, next) = match luck {
            Luck::Everything => (true, false),
            Luck::Prefix(count) => (i < count, i == count),
            _ => (false, false),
        };
        match change {
            Change::Len(len) if kept => disk.set_len(len),
            Change::Len(_) => {}
            Change::Write { pos, bytes } if kept => disk.write(pos, &bytes),
            Change::Write { pos, bytes } => {
                let mut left = 0;
                if next {
                    left = tear(pos, bytes.len(), rng);
                    disk.write(pos, &bytes[..left]);
                    loss.torn_writes += u64::from(left > 0);
                }
                loss.bytes += (bytes.len() - left) as u64;
            }
        }
    }
    loss
}

/// The surviving length of a torn write: up to a sector boundary, or up to any byte.
fn tear(pos: u64, len: usize, rng: &Stream) -> usize {
    let left = rng.below(len as u64);
    if rng.chance(0.5) {
        ((pos + left) / SECTOR * SECTOR).saturating_sub(pos) as usize
    } else {
        left as usize
    }
}

fn scatter(disk: &mut Image, dirty: Vec<Change>, survival: f64, rng: &Stream) -> Loss {
    let mut loss = Loss::default();
    let mut stopped = BTreeSet::new();
    let mut tears = u64::from(rng.chance(0.5));
    let mut reach = disk.len();
    let mut cut = false;
    for change in dirty {
        match change {
            Change::Len(_) if cut => {}
            Change::Len(len) => {
                if rng.chance(survival) {
                    disk.set_len(len);
                    reach = len;
                } else {
                    cut = true;
                }
            }
            Change::Write { bytes, .. } if cut => loss.bytes += bytes.len() as u64,
            Change::Write { pos, bytes } => {
                let end = pos + bytes.len() as u64;
                let lost_before = loss.bytes;
                for (sector, within, at) in sectors(pos..end) {
                    let piece = &bytes[at..at + (within.end - within.start) as usize];
                    if !stopped.contains(&sector) && rng.chance(survival) {
                        disk.write(pos + at as u64, piece);
                        continue;
                    }
                    let mut left = 0;
                    if stopped.insert(sector) && tears > 0 {
                        tears -= 1;
                        left = rng.below(piece.len() as u64) as usize;
                        disk.write(pos + at as u64, &piece[..left]);
                    }
                    loss.bytes += (piece.len() - left) as u64;
                }

                let lost = loss.bytes - lost_before;
                loss.torn_writes += u64::from(lost > 0 && lost < bytes.len() as u64);
                reach = reach.max(end);
            }
        }
    }

    // The new length may have survived without the data, which reads as zeros then.
    if reach > disk.len() && rng.chance(0.25) {
        disk.set_len(reach);
    }
    loss
}

/// Applies the surviving directory changes to the durable directories, which then replace the cached view. If a change is lost,
/// so are later changes of the same names and files.
pub(super) fn persist_some_names(dirs: &mut BTreeMap<Ino, Dir>, changes: Vec<DirChange>, rng: &Stream) {
    let luck = if changes.is_empty() { Luck::Nothing } else { Luck::draw(changes.len(), rng) };
    let mut lost_places: BTreeSet<Place> = BTreeSet::new();
    let mut lost_inodes: BTreeSet<Ino> = BTreeSet::new();
    for (i, change) in changes.into_iter().enumerate() {
        let lucky = match luck {
            Luck::Nothing => false,
            Luck::Everything => true,
            Luck::Prefix(count) => i < count,
            Luck::Scattered(survival) => rng.chance(survival),
        };
        let free =
            !lost_inodes.contains(&change.ino()) && change.places().all(|place| !lost_places.contains(place));
        if lucky && free {
            change.apply(dirs);
        } else {
            lost_inodes.insert(change.ino());
            lost_places.extend(change.places().cloned());
        }
    }
    for dir in dirs.values_mut() {
        dir.names = dir.durable.clone();
    }
}
