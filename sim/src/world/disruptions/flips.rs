//! A flipped bit disrupts its partition from the moment the disk returns it, for as long as a repair may take.
//!
//! In a cluster, the partition counts as unavailable for 6 s plus twice the latency limit, at most three
//! times between two faults. A read during the repair restarts that time. Otherwise the bit explains only
//! storage errors and lost connections of offset searches, and of fetches at or before its batch.

use std::collections::BTreeSet;
use std::time::Duration;

use norn_core::metadata::Image;
use norn_env::sim::DiskCtl;
use norn_protocol::types::{PartitionId, PartitionIndex};

use crate::world::FaultLog;

/// A repair whose first attempt fails is tried again after 5 s.
const REPAIRED_WITHIN: Duration = Duration::from_secs(6);
/// How many repairs are tolerated for one flip between two faults. A process serves its own writes without verifying them, so not
/// every read starts a repair.
const REPAIRS_MAX: u32 = 3;

/// Computes the period in which the effects of one flip are tolerated. Performs no I/O.
#[derive(Default)]
struct Repair {
    until: Duration,
    count: u32,
}

impl Repair {
    /// Returns whether the flip disrupts its partition now. `is_held_up` says whether another fault may make the valid copies
    /// unavailable.
    fn is_disruptive(
        &mut self,
        served_at: Option<Duration>,
        is_held_up: bool,
        takes: Duration,
        now: Duration,
    ) -> bool {
        let is_under_way = now <= self.until;
        if is_held_up {
            self.count = 0;
        }
        if is_under_way && is_held_up {
            self.until = now + takes;
        } else if !is_under_way && self.count < REPAIRS_MAX {
            let Some(served_at) = served_at else { return false };
            let began = if is_held_up { now } else { served_at };
            self.count += 1;
            self.until = began + takes;
        }
        now <= self.until
    }
}

struct Flip {
    partition: Option<PartitionId>,
    /// How often the disk has served the flipped bit; `None` if the file is gone.
    reads: Option<u64>,
    /// When the disk last served the bit, if it has since the last repair began.
    served_at: Option<Duration>,
    repair: Repair,
}

/// Follows [`FaultLog::corrupted`].
#[derive(Default)]
pub(super) struct Flips(Vec<Flip>);

impl Flips {
    /// The partitions that are being repaired.
    pub fn look(
        &mut self,
        log: &FaultLog,
        image: &Image,
        is_held_up: bool,
        latency: Duration,
        now: Duration,
    ) -> BTreeSet<PartitionId> {
        for corrupted in &log.corrupted[self.0.len()..] {
            let topic = image.topic_by_name(&corrupted.topic);
            let partition =
                topic.map(|topic| PartitionId::new(topic.id, PartitionIndex(corrupted.partition)));
            self.0.push(Flip { partition, reads: Some(0), served_at: None, repair: Repair::default() });
        }

        let mut repaired = BTreeSet::new();
        // Nothing can repair the records of a single broker. The checkers tolerate failed reads of these offsets.
        if log.host_keys.len() == 1 {
            return repaired;
        }
        for (flip, corrupted) in self.0.iter_mut().zip(&log.corrupted) {
            let reads = DiskCtl::current().flipped_reads(log.host_keys[corrupted.broker], &corrupted.path);
            if std::mem::replace(&mut flip.reads, reads) != reads {
                flip.served_at = Some(now);
            }
            let until = flip.repair.until;
            if flip.repair.is_disruptive(flip.served_at, is_held_up, REPAIRED_WITHIN + 2 * latency, now) {
                repaired.extend(flip.partition);
            }
            if until != flip.repair.until {
                flip.served_at = None;
            }
        }
        repaired
    }

    /// Whether a replica of the partition has had corrupt records.
    pub fn is_injected(&self, partition: PartitionId) -> bool {
        self.0.iter().any(|flip| flip.partition == Some(partition))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last of a hundred seconds in which a flip is felt, whose repair may take five.
    fn disrupts_until(is_served: fn(u64) -> bool, is_held_up: fn(u64) -> bool) -> Option<u64> {
        let secs = Duration::from_secs;
        let mut repair = Repair::default();
        (1..100)
            .filter(|at| {
                repair.is_disruptive(is_served(*at).then_some(secs(*at)), is_held_up(*at), secs(5), secs(*at))
            })
            .max()
    }

    #[test]
    fn a_flip_explains_nothing_until_it_is_read() {
        assert_eq!(disrupts_until(|_| false, |_| true), None);
        assert_eq!(disrupts_until(|at| at == 10, |_| false), Some(15));
    }

    #[test]
    fn a_read_during_a_repair_counts_from_its_own_time() {
        let secs = Duration::from_secs;
        let mut repair = Repair { until: secs(15), count: 1 };
        assert!(repair.is_disruptive(Some(secs(12)), false, secs(5), secs(16)));
        assert!(!repair.is_disruptive(None, false, secs(5), secs(18)));
    }

    #[test]
    fn another_fault_prolongs_a_repair_but_endless_reads_do_not() {
        assert_eq!(disrupts_until(|at| at == 10, |at| at <= 40), Some(45));
        assert_eq!(disrupts_until(|_| true, |_| false), Some(18));
    }
}
