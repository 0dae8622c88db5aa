//! Decides whether a node accepts more of the state that it keeps for its clients, such as groups and transactional ids.
//!
//! The owners of the state estimate its memory, and how much a request would add. The estimates include the unused halves of
//! B-tree nodes and the allocator's rounding. A request that adds nothing is always accepted, and stored state always loads.
//!
//! New state is refused at the limit. A reserve above the limit keeps running applications working, since a rebalance or a
//! restart needs a little more memory for a while.

/// The reserve is this fraction of the limit.
pub const RESERVE_DIVISOR: usize = 8;

/// The purpose of more memory. A later variant may use more of the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// A new group, transactional id or producer, or anything large. It gets none of the reserve.
    New,
    /// An addition to a group in use, such as a member that has restarted. It gets half of the reserve.
    Addition,
    /// A change of an existing member, offset or transaction. It gets the whole reserve.
    Change,
}

/// The memory that a request would add.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Growth {
    pub bytes: usize,
    pub priority: Priority,
}

impl Growth {
    pub const NONE: Growth = Growth { bytes: 0, priority: Priority::Change };

    pub fn new(bytes: usize, priority: Priority) -> Growth {
        if bytes == 0 {
            return Growth::NONE;
        }
        Growth { bytes, priority }
    }

    /// The growth of an existing item whose size changes.
    pub fn of_change(before: usize, after: usize) -> Growth {
        Growth::new(after.saturating_sub(before), Priority::Change)
    }

    /// The growth of a request with both parts, which has the lower priority.
    pub fn plus(self, other: Growth) -> Growth {
        Growth { bytes: self.bytes + other.bytes, priority: self.priority.min(other.priority) }
    }
}

/// The memory of one kind of state on a node, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub limit: usize,
    pub used: usize,
    /// The memory in use after the latest load. If that exceeded the limit, as after a failover, the reserve begins there.
    pub loaded: usize,
}

impl Usage {
    pub fn admits(&self, growth: Growth) -> bool {
        growth.bytes <= self.capacity(growth.priority)
    }

    /// Returns the most memory that may be added with this priority.
    pub fn capacity(&self, priority: Priority) -> usize {
        let reserve = self.limit / RESERVE_DIVISOR;
        let base = self.limit.max(self.loaded);
        let ceiling = match priority {
            Priority::New => self.limit,
            Priority::Addition => base.saturating_add(reserve / 2),
            Priority::Change => base.saturating_add(reserve),
        };
        ceiling.saturating_sub(self.used)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_priority_has_its_part_of_the_reserve() {
        // The memory in use and after the load, and the most that each priority may add.
        let cases = [
            (0, 0, [1600, 1700, 1800]),
            (1600, 0, [0, 100, 200]),
            (1750, 1000, [0, 0, 50]),
            (5000, 5000, [0, 100, 200]),
            (5300, 5000, [0, 0, 0]),
        ];
        for (used, loaded, most) in cases {
            let usage = Usage { limit: 1600, used, loaded };
            for (priority, bytes) in
                [Priority::New, Priority::Addition, Priority::Change].into_iter().zip(most)
            {
                assert!(usage.admits(Growth::new(bytes, priority)), "{usage:?} {priority:?}");
                assert!(!usage.admits(Growth::new(bytes + 1, priority)), "{usage:?} {priority:?}");
            }
        }
    }

    #[test]
    fn a_part_that_adds_nothing_does_not_lower_the_priority() {
        let change = Growth::of_change(1, 3);
        assert_eq!(change.plus(Growth::new(0, Priority::New)), change);
        assert_eq!(change.plus(Growth::new(1, Priority::New)), Growth::new(3, Priority::New));
    }
}
