//! Chooses by cost between an fsync of the segment file (in place) and a copy into the journal. Pure, except for choices that
//! only a simulation makes.

/// The dirty bytes of a segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DirtyBytes {
    /// Bytes that were written and are not durable.
    pub bytes: u64,
    /// Whether the log has kept all of them in memory, so that they can be copied.
    pub copyable: bool,
}

impl DirtyBytes {
    /// Returns whether the range may be copied, but would take less of the disk's bandwidth if it were synced in place.
    pub fn is_optional(&self) -> bool {
        let bytes_min =
            norn_env::limit!("smallest range that is synced to save bandwidth", IN_PLACE_BYTES_MIN, 1..400);
        self.copyable && (bytes_min as u64..=JOURNAL_FILE_BYTES_MAX).contains(&self.bytes)
    }
}

/// An fsync in place rewrites a partial page and commits the file's new length. For a shorter range that saves no bandwidth.
const IN_PLACE_BYTES_MIN: usize = 12 << 10;
/// From this many small files on, one fdatasync of a copy is cheaper than one of each file. Measured (see the bench
/// notes): 16 files with 4 KiB each take 0.08 ms through the journal and 0.5 to 1 ms in place.
pub(super) const JOURNAL_FILES_MIN: usize = 3;
/// With more dirty bytes than this, writing them twice costs as much as a second fdatasync: 64 KiB took 0.07 ms
/// either way.
pub(super) const JOURNAL_FILE_BYTES_MAX: u64 = crate::durability::COPIED_RANGE_BYTES_MAX;
/// With fewer than [`JOURNAL_FILES_MIN`] dirty files, a file is copied only if it has at most this many dirty bytes. Copying
/// still pays off, because an fdatasync after an append also commits the file system's own journal, including unrelated
/// changes. An fdatasync of preallocated space does not.
pub(super) const FEW_FILES_BYTES_MAX: u64 = 16 << 10;

/// Selects the files whose ranges are copied into the journal, at most `bytes_max` in all. The others are synced in
/// place. `waiting` is the number of other files that wait to be copied.
pub(super) fn copies(dirty: &[DirtyBytes], waiting: usize, bytes_max: u64) -> Vec<bool> {
    let mut total = 0;
    let mut copies: Vec<bool> = dirty
        .iter()
        .map(|file| {
            let copy =
                file.copyable && file.bytes <= JOURNAL_FILE_BYTES_MAX && total + file.bytes <= bytes_max;
            total += if copy { file.bytes } else { 0 };
            copy
        })
        .collect();
    // Simulations use the journal more often, since it is hardly tested otherwise.
    let copies_few = norn_env::buggify!("few files through the journal", 0.5);
    if !copies_few && waiting + copies.iter().filter(|copy| **copy).count() < JOURNAL_FILES_MIN {
        for (copy, file) in copies.iter_mut().zip(dirty) {
            *copy &= file.bytes <= FEW_FILES_BYTES_MAX;
        }
    }
    copies
}

/// Reduces `copies` to about `percent` of all dirty bytes. The largest ranges are synced in place instead, since they save the most
/// bytes per operation.
pub(super) fn limit_copies(dirty: &[DirtyBytes], copies: &mut [bool], percent: u64) {
    let allowed = dirty.iter().map(|file| file.bytes).sum::<u64>() * percent / 100;
    let mut copied: Vec<usize> = (0..dirty.len()).filter(|at| copies[*at]).collect();
    copied.sort_by_key(|at| dirty[*at].bytes);
    let mut total = 0;
    for at in copied {
        let file = dirty[at];
        copies[at] = !file.is_optional() || total + file.bytes / 2 < allowed;
        total += file.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dirty(count: usize, bytes: u64) -> Vec<DirtyBytes> {
        vec![DirtyBytes { bytes, copyable: true }; count]
    }

    #[test]
    fn small_writes_are_copied_and_few_larger_ones_are_synced_in_place() {
        assert_eq!(copies(&dirty(1, FEW_FILES_BYTES_MAX), 0, u64::MAX), [true]);
        assert_eq!(copies(&dirty(2, FEW_FILES_BYTES_MAX + 1), 0, u64::MAX), [false; 2]);
        assert_eq!(copies(&dirty(3, 4096), 0, u64::MAX), [true; 3]);
        assert_eq!(copies(&dirty(128, JOURNAL_FILE_BYTES_MAX), 0, u64::MAX), [true; 128]);
        assert_eq!(copies(&dirty(128, JOURNAL_FILE_BYTES_MAX + 1), 0, u64::MAX), [false; 128]);
    }

    #[test]
    fn a_file_that_cannot_be_copied_does_not_keep_the_others_from_the_journal() {
        let mut mixed = dirty(5, 100);
        mixed[1].bytes = 1 << 20;
        mixed[3].copyable = false;
        assert_eq!(copies(&mixed, 0, u64::MAX), [true, false, true, false, true]);
    }

    #[test]
    fn a_limit_syncs_the_largest_ranges_in_place_but_never_short_ones() {
        let files = [48, 16, 1, 32].map(|kib| DirtyBytes { bytes: kib << 10, copyable: true });
        let limited = |percent| {
            let mut copies = [true; 4];
            limit_copies(&files, &mut copies, percent);
            copies
        };
        assert_eq!(limited(100), [true; 4]);
        assert_eq!(limited(50), [false, true, true, true]);
        assert_eq!(limited(25), [false, true, true, false]);
        assert_eq!(limited(0), [false, false, true, false]);
    }

    #[test]
    fn what_does_not_fit_the_journal_is_synced_in_place() {
        assert_eq!(copies(&dirty(5, 100), 0, 400), [true, true, true, true, false]);
        assert_eq!(copies(&dirty(5, 20_000), 0, 50_000), [false; 5]);
    }
}
