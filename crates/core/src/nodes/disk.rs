//! Tracks the disk space and the memory of one broker while a plan is made.
//!
//! The data directories of a broker count as one disk, and a volume counts twice if two directories share it. A broker that has
//! not reported its space is assumed to have enough.

use super::usage::Space;

/// A disk counts as nearly full above this percentage.
const FULL_PERCENT: i128 = 85;
/// A balance fills a disk up to this percentage. The gap to [`FULL_PERCENT`] keeps a growing replica from moving straight back.
const FILL_PERCENT: i128 = 80;
/// The percentage points by which balancing may fill a disk beyond the disk that it relieves, if all disks exceed
/// [`FILL_PERCENT`].
const FILL_MARGIN_PERCENT: i128 = 5;

#[derive(Debug)]
pub(super) struct Disk {
    /// One percent of the disk's size; `None` if it is unknown.
    percent_bytes: Option<i128>,
    /// The bytes in use once the steps so far are done.
    used: i128,
    /// The bytes and logs that the broker can still take. Replicas that exist free nothing here, since they may leave only after
    /// new ones arrive.
    spare_bytes: i128,
    spare_logs: i128,
}

impl Disk {
    pub fn new(space: Option<Space>, spare_logs: Option<usize>) -> Disk {
        Disk {
            percent_bytes: space.map(|space| (space.total / 100).max(1).into()),
            used: space.map_or(0, |space| space.used()).into(),
            spare_bytes: space.map_or(u64::MAX, |space| space.free).into(),
            spare_logs: spare_logs.unwrap_or(usize::MAX) as i128,
        }
    }

    /// Adds a replica. `is_copy` is false for one that the broker had before the plan.
    pub fn add(&mut self, bytes: u64, is_copy: bool) {
        self.used += i128::from(bytes);
        if is_copy {
            self.spare_bytes -= i128::from(bytes);
            self.spare_logs -= 1;
        }
    }

    /// Removes a replica. `is_copy` is false for one that the broker had before the plan.
    pub fn remove(&mut self, bytes: u64, is_copy: bool) {
        self.used -= i128::from(bytes);
        if is_copy {
            self.spare_bytes += i128::from(bytes);
            self.spare_logs += 1;
        }
    }

    /// Whether the broker has the space and the memory for another replica.
    pub fn can_copy(&self, bytes: u64) -> bool {
        self.spare_logs > 0 && self.spare_bytes > bytes.into()
    }

    /// Whether the disk keeps enough free space after an optional move from `source`.
    pub fn may_fill(&self, bytes: u64, source: &Disk) -> bool {
        let Some(percent_bytes) = self.percent_bytes else { return true };
        let used = self.used + i128::from(bytes);
        if used <= FILL_PERCENT * percent_bytes {
            return true;
        }
        let source_percent = source.percent_bytes.map_or(0, |percent_bytes| source.used / percent_bytes);
        used / percent_bytes <= source_percent + FILL_MARGIN_PERCENT
    }

    pub fn is_nearly_full(&self) -> bool {
        self.excess(self.used) > 0
    }

    /// How many of these additional bytes would be beyond [`FULL_PERCENT`].
    pub fn excess_added(&self, bytes: u64) -> u64 {
        (self.excess(self.used + i128::from(bytes)) - self.excess(self.used)) as u64
    }

    /// How many of these bytes are beyond [`FULL_PERCENT`].
    pub fn excess_freed(&self, bytes: u64) -> u64 {
        (self.excess(self.used) - self.excess(self.used - i128::from(bytes))) as u64
    }

    fn excess(&self, used: i128) -> i128 {
        self.percent_bytes.map_or(0, |percent_bytes| (used - FULL_PERCENT * percent_bytes).max(0))
    }
}
