//! Records the faults of a run and the damage that they did, and tells the checks which losses and failures that explains.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use norn_clients::check::DeclaredLoss;
use norn_env::sync::Mutex;

use crate::faults::bit_flip::Corrupted;
use crate::faults::{Fault, FaultKind, Unclean};
use crate::world::Newest;

/// A record of the applied faults.
#[derive(Clone, Debug, Default)]
pub struct FaultLog {
    /// The faults in order, without those that had no effect.
    applied: Vec<Fault>,
    /// The periods in which unsynced bytes may have been lost, each with the broker's index.
    pub losses: Vec<(usize, RangeInclusive<Duration>)>,
    pub unclean: Unclean,
    /// Whether the tape has an unclean election, which may be still to come.
    pub plans_unclean_election: bool,
    pub declared_losses: Vec<DeclaredLoss>,
    /// The node keys in `norn_env::sim` of the hosts, and of the nodes on which clones have run.
    pub host_keys: Vec<u64>,
    pub copies: Vec<u64>,
    /// The highest offset up to which any replica of each partition has compacted. Other replicas may have copied the result.
    pub cleaned: BTreeMap<(String, i32), i64>,
    /// The topics in which losing unsynced bytes may lose a transaction marker.
    pub async_txn_topics: Vec<String>,
    /// Whether topics without a setting of their own have `flush.mode=async`.
    pub is_async_by_default: bool,
    /// When each fault was active; for a current fault, its planned end.
    pub periods: Vec<FaultPeriod>,
    /// Batches with flipped bits, and lost segments.
    pub corrupted: Vec<Corrupted>,
    /// The replicas that `log-damage` has corrupted.
    corrupt_logs: Vec<CorruptLog>,
    /// When each replica first truncated its log: the index of its broker, its node in `norn_env::sim`, and its partition.
    pub truncations: BTreeMap<(usize, u64, String, i32), Duration>,
    /// The node keys in `norn_env::sim` whose metadata log was corrupted, with the time.
    pub corrupt_metadata: Vec<(u64, Duration)>,
    /// The snapshots in which a bit was flipped after their broker stopped leading: the broker's index and the file name.
    pub flipped_in_followers: Vec<(usize, String)>,
    /// When a fault filled a disk that had a metadata log but no reserve file: the broker's index and the time.
    pub filled_without_reserve: Vec<(usize, Duration)>,
    /// The periods in which a broker's metadata lagged behind another broker's by more than a few message delays.
    pub metadata_lags: Vec<(usize, RangeInclusive<Duration>)>,
    /// When the cluster had recovered from the faults.
    pub aftermath: crate::world::Aftermath,
    /// The disruptions that the checks tolerate. Clones of this log share the value.
    pub disruptions: crate::world::DisruptionLog,
    /// The records that the replicas have offloaded to the object store.
    pub tiers: crate::world::tier::TierLog,
    /// The periods in which partitions legitimately waited for the object store.
    pub store_waits: crate::world::tier::waits::WaitLog,
    /// The current metadata of the cluster. Clones of this log share the value.
    pub newest: Newest,
    /// Whether the operator has changed a quorum from or to fewer than three voters. If so, no voter may lose its metadata log
    /// any more.
    pub needs_all_voters: bool,
    /// The fault log of the source cluster of a mirror.
    pub source: Option<Arc<Mutex<FaultLog>>>,
    /// The log start of each mirrored partition at its last read.
    pub mirrored_starts: BTreeMap<(String, i32), i64>,
    /// When all faults ended.
    pub healed: Duration,
    /// Findings of the rules, and of the faults themselves, such as a broker that does not stop.
    pub findings: Vec<crate::report::Finding>,
}

impl FaultLog {
    pub fn note_applied(&mut self, fault: &Fault) {
        self.applied.push(fault.clone());
    }

    pub fn note_corrupt_log(&mut self, broker: usize, at: Duration, topic: &str, partition: i32) {
        self.corrupt_logs.push(CorruptLog { broker, at, topic: topic.to_owned(), partition });
    }

    /// Returns this log, in which only the faults of an `earlier` state count as applied.
    pub fn with_applied_of(self, earlier: Self) -> Self {
        Self { applied: earlier.applied, ..self }
    }

    /// The faults that had an effect, in order.
    pub fn applied(&self) -> impl Iterator<Item = &Fault> {
        self.applied.iter()
    }

    /// Whether a fault of one of these kinds had an effect.
    pub fn any(&self, kinds: &[FaultKind]) -> bool {
        self.applied().any(|fault| kinds.contains(&fault.kind()))
    }

    /// The faults that were active at any time in this range.
    pub fn active(&self, from: Duration, to: Duration) -> impl Iterator<Item = &Fault> {
        self.periods.iter().filter(move |period| period.meets(from, to)).map(|period| &period.fault)
    }

    /// Whether a fault of one of these kinds was active at any time in this range.
    pub fn was_active(&self, kinds: &[FaultKind], from: Duration, to: Duration) -> bool {
        self.active(from, to).any(|fault| kinds.contains(&fault.kind()))
    }

    /// The faults of these kinds from which the cluster is still recovering.
    pub fn unrecovered(&self, kinds: &[FaultKind]) -> impl Iterator<Item = &Fault> {
        let periods = self.periods.iter().filter(|period| kinds.contains(&period.fault.kind()));
        let pending =
            periods.filter(|period| self.aftermath.recovered_from(*period.span.end()) == Duration::MAX);
        pending.map(|period| &period.fault)
    }

    /// Whether a replica of the partition got a flipped bit, or lost a segment.
    pub fn has_flipped(&self, topic: &str, partition: i32) -> bool {
        self.corrupted.iter().any(|flip| flip.topic == topic && flip.partition == partition)
    }

    /// The replicas of the partition whose files `log-damage` has corrupted.
    pub fn corrupt_logs(&self, topic: &str, partition: Option<i32>) -> impl Iterator<Item = &CorruptLog> {
        self.corrupt_logs.iter().filter(move |log| log.topic == topic && selects(partition, log.partition))
    }

    /// The partitions of which any fault has corrupted a replica.
    pub fn corrupt_partitions(&self) -> impl Iterator<Item = (&str, i32)> {
        let flipped = self.corrupted.iter().map(|flip| (flip.topic.as_str(), flip.partition));
        flipped.chain(self.corrupt_logs.iter().map(|log| (log.topic.as_str(), log.partition)))
    }

    /// Whether any fault has corrupted a replica of the partition, or with `None` of the topic.
    pub fn is_corrupt(&self, topic: &str, partition: Option<i32>) -> bool {
        self.corrupt_partitions().any(|(name, index)| name == topic && selects(partition, index))
    }

    /// Whether the partition, or with `None` the topic, may have lost committed records. `is_sync` says whether its records
    /// survive a power loss.
    pub fn may_have_lost(&self, topic: &str, partition: Option<i32>, is_sync: bool) -> bool {
        let mut declared = self
            .declared_losses
            .iter()
            .filter(|loss| loss.topic == topic && selects(partition, loss.partition));
        (!is_sync && !self.losses.is_empty()) || declared.any(|loss| loss.first < i64::MAX)
    }

    /// Whether a replica of any partition may have dropped records that it had once, even uncommitted ones.
    pub fn may_have_dropped(&self) -> bool {
        self.unclean > Unclean::Never || !self.losses.is_empty()
    }

    /// The replicas of the partition in which this offset was corrupted.
    pub fn corrupted_at<'a>(
        &'a self,
        topic: &'a str,
        partition: i32,
        offset: i64,
    ) -> impl Iterator<Item = &'a Corrupted> {
        let of_partition =
            self.corrupted.iter().filter(move |flip| flip.topic == topic && flip.partition == partition);
        of_partition.filter(move |flip| (flip.first_offset..=flip.last_offset).contains(&offset))
    }

    /// The number of applied faults of each kind.
    pub fn counts(&self) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::new();
        for fault in &self.applied {
            *counts.entry(fault.kind().to_string()).or_default() += 1;
        }
        counts
    }
}

/// Whether `partition` is this index, or stands for all.
fn selects(partition: Option<i32>, index: i32) -> bool {
    partition.is_none_or(|partition| partition == index)
}

/// A replica whose files `log-damage` has corrupted.
#[derive(Clone, Debug)]
pub struct CorruptLog {
    pub broker: usize,
    pub at: Duration,
    pub topic: String,
    pub partition: i32,
}

/// A fault and when it was active.
#[derive(Clone, Debug)]
pub struct FaultPeriod {
    pub fault: Fault,
    pub span: RangeInclusive<Duration>,
}

impl FaultPeriod {
    /// Returns whether the fault was active at any time in this range.
    pub fn meets(&self, from: Duration, to: Duration) -> bool {
        *self.span.start() <= to && *self.span.end() >= from
    }
}
