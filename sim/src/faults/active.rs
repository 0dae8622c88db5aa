//! Tracks overlapping faults: on each target the strongest one takes effect, until its own end.

use std::collections::BTreeMap;

/// The resource that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    /// The speed of a broker's disk.
    Disk(u64),
    /// The latency from one node to another.
    Slow(u64, u64),
    /// The packet loss from one node to another.
    Loss(u64, u64),
    /// The bandwidth from one node to another.
    Throttle(u64, u64),
    /// The interruption from one node to another.
    Cut(u64, u64),
    /// A suspended process, by its node and its incarnation.
    Paused(u64, u64),
}

/// The strengths of the active faults, by target.
#[derive(Debug, Default)]
pub(super) struct ActiveFaults(BTreeMap<Target, Vec<u32>>);

impl ActiveFaults {
    /// Adds a fault. Returns the target's effective strength.
    pub(super) fn begin(&mut self, target: Target, strength: u32) -> Option<u32> {
        self.0.entry(target).or_default().push(strength);
        self.at(target)
    }

    /// Removes a fault of this strength. Returns the target's remaining strength, if any.
    pub(super) fn end(&mut self, target: Target, strength: u32) -> Option<u32> {
        let all = self.0.entry(target).or_default();
        if let Some(one) = all.iter().position(|other| *other == strength) {
            all.swap_remove(one);
        }
        self.at(target)
    }

    fn at(&self, target: Target) -> Option<u32> {
        self.0.get(&target)?.iter().max().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_strongest_of_overlapping_faults_is_effective() {
        let mut active = ActiveFaults::default();
        let target = Target::Slow(1, 2);
        assert_eq!(active.begin(target, 100), Some(100));
        assert_eq!(active.begin(target, 2), Some(100));
        assert_eq!(active.begin(Target::Slow(2, 1), 7), Some(7));
        assert_eq!(active.begin(target, 100), Some(100));
        assert_eq!(active.end(target, 2), Some(100));
        assert_eq!(active.end(target, 100), Some(100));
        assert_eq!(active.end(target, 100), None);
        assert_eq!(active.begin(target, 3), Some(3));
    }
}
