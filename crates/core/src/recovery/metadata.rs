//! The metadata with which a recovered cluster begins.
//!
//! Entries may have been committed that no survivor has. So the stored ISRs may be outdated, and clients and lost nodes may know
//! later epochs and producer ids than the log does.
//!
//! The recovery keeps the metadata log with the highest last term and index, including its uncommitted
//! entries. In each partition, the survivor with the highest last leader epoch and log end becomes the
//! leader. Epochs and producer ids jump ahead, so that clients need no restart and no id is used twice. The
//! feature level rises to at least 2, which the operator needs to add and remove nodes.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::topic::TopicName;
use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, PartitionId, PartitionIndex, ProducerId};

use super::report::{LogEnd, MetadataCopy, Report};
use crate::controller::superseding_records;
use crate::metadata::{
    ApplyError, Batch, Broker, Departure, FeatureLevel, Image, Partition, PartitionChange, PartitionEpoch,
    Record, State,
};

/// How far epochs advance in one recovery, so that they exceed any epoch in lost entries. The range of leader epochs allows about
/// 2,000 recoveries.
const EPOCH_JUMP: i64 = 1_000_000;
/// The number of producer ids that a recovery skips. Each broker startup takes a block of ids.
const PRODUCER_ID_JUMP: i64 = 1_000_000_000_000;

/// The recovery plan for one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionPlan {
    pub topic: TopicName,
    pub index: PartitionIndex,
    /// The survivors with the best log, which are equal. The first of them to start leads.
    pub in_sync: BTreeSet<NodeId>,
    /// The end of that log; `None` if no survivor has one.
    pub end: Option<LogEnd>,
    pub outlook: Outlook,
}

/// The expected completeness of a partition's records after the recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outlook {
    /// A survivor had every committed record as of the last entry of the metadata log.
    InSync,
    /// No survivor is known to have every committed record, so acknowledged records may be lost.
    Behind,
    /// No survivor has a log. The partition stays offline until a replica returns, or until an unclean election.
    Offline,
}

/// The copy's state after one additional entry, which advances epochs and producer ids for this number of `recoveries`.
pub(super) fn recovered(
    copy: &MetadataCopy,
    recoveries: u32,
    survivors: &BTreeMap<NodeId, &Report>,
) -> Result<(State, Vec<PartitionPlan>), ApplyError> {
    let image = copy.state.image();
    let recoveries = i64::from(recoveries);
    let mut ends: BTreeMap<PartitionId, Vec<(NodeId, LogEnd)>> = BTreeMap::new();
    for report in survivors.values() {
        for log in &report.logs {
            if let Some(end) = log.end {
                let id = PartitionId::new(log.topic_id, log.partition);
                ends.entry(id).or_default().push((report.node, end));
            }
        }
    }

    let mut records = cluster_records(image, recoveries);
    let mut plans = vec![];
    // Cancel the removals of survivors: the cluster needs them all, and a node that is about to leave could not start.
    let mut changes = image.node_changes().clone();
    changes.departures.retain(|node, stage| *stage == Departure::Removed || !survivors.contains_key(node));
    records.push(Record::NodeChanges(changes));
    records.extend(superseding_records(image));
    for topic in image.topics_by_name() {
        for (index, partition) in topic.partitions() {
            let mut ends = ends.remove(&PartitionId::new(topic.id, index)).unwrap_or_default();
            ends.retain(|(node, _)| partition.replicas.contains(node));
            let (end, in_sync) = best(&ends);
            debug_assert_eq!(in_sync.is_empty(), ends.is_empty(), "a partition with a log gets a leader");
            debug_assert!(
                end.is_none_or(
                    |end| end.epoch == LeaderEpoch::NONE || ends.iter().all(|(_, other)| *other <= end)
                ),
                "no survivor has a better log than {end:?}: {ends:?}"
            );
            let outlook = match end {
                None => Outlook::Offline,
                Some(_) if in_sync.iter().any(|node| partition.is_electable(*node)) => Outlook::InSync,
                Some(_) => Outlook::Behind,
            };
            let change = without_leader(partition, &in_sync, &ends, recoveries);
            records.push(Record::PartitionChange { topic: topic.id, index, change });
            plans.push(PartitionPlan { topic: topic.name.clone(), index, in_sync, end, outlook });
        }
    }

    let mut state = copy.state.clone();
    state.apply(copy.last_index + 1, &Batch { records })?;
    if cfg!(debug_assertions) {
        super::invariants::check_recovered(image, state.image(), survivors, &plans);
    }
    Ok((state, plans))
}

/// Raises the feature level to the one at which lost nodes can be removed, skips producer ids, and fences all brokers under new
/// epochs, so that no process from before the recovery is mistaken for a current one.
fn cluster_records(image: &Image, recoveries: i64) -> Vec<Record> {
    let level = image.feature_level().max(FeatureLevel::NODE_CHANGES);
    let first_epoch = ahead(image.last_broker_epoch().0, EPOCH_JUMP, recoveries, i64::MAX);
    let next = ProducerId(ahead(image.next_producer_id().0, PRODUCER_ID_JUMP, recoveries, i64::MAX));
    let mut records = vec![
        Record::FeatureLevel { level: level.0 },
        Record::ProducerIds { node: NodeId::NONE, broker_epoch: BrokerEpoch(first_epoch), next },
    ];
    for (number, broker) in (0..).zip(image.registrations()) {
        let epoch = BrokerEpoch(first_epoch.saturating_add(number));
        records.push(Record::RegisterBroker(Broker { epoch, fenced: true, ..broker.clone() }));
    }
    records
}

/// The best of the replicas' logs, and the nodes that have it.
fn best(ends: &[(NodeId, LogEnd)]) -> (Option<LogEnd>, BTreeSet<NodeId>) {
    let logs = ends.iter().map(|(_, end)| *end);
    let best_filled = logs.clone().filter(|end| end.epoch != LeaderEpoch::NONE).max();
    let best_empty = logs.filter(|end| end.epoch == LeaderEpoch::NONE).max();
    let best = match (best_filled, best_empty) {
        // An empty log has no epoch to compare, but all records before its end were committed, and then deleted.
        (Some(filled), Some(empty)) if empty.offset > filled.offset => Some(empty),
        (filled, empty) => filled.or(empty),
    };
    (best, ends.iter().filter(|(_, end)| Some(*end) == best).map(|(node, _)| *node).collect())
}

/// The partition in an unclean epoch, in which any replica may have to truncate committed records. The controller elects a leader
/// when a member of the ISR starts. If no survivor is `in_sync`, ISR and ELR stay, since a lost node may return.
fn without_leader(
    partition: &Partition,
    in_sync: &BTreeSet<NodeId>,
    ends: &[(NodeId, LogEnd)],
    recoveries: i64,
) -> PartitionChange {
    let jump = |epoch: i32| {
        i32::try_from(ahead(epoch.into(), EPOCH_JUMP, recoveries, i32::MAX.into())).unwrap_or(i32::MAX)
    };
    let known = ends.iter().map(|(_, end)| end.epoch).fold(partition.leader_epoch, LeaderEpoch::max);
    let leader_epoch = LeaderEpoch(jump(known.0));
    let (isr, elr) = if in_sync.is_empty() {
        (partition.isr.clone(), partition.elr.clone())
    } else {
        (in_sync.clone(), BTreeSet::new())
    };
    let partition_epoch = PartitionEpoch(jump(partition.partition_epoch.0));
    PartitionChange {
        isr,
        leader: None,
        leader_epoch,
        partition_epoch,
        elr,
        last_unclean_epoch: leader_epoch,
    }
}

/// Returns `value` advanced by `jumps` times `jump`, but by at most half of the distance to `max`.
fn ahead(value: i64, jump: i64, jumps: i64, max: i64) -> i64 {
    value + jump.saturating_mul(jumps).min(max.saturating_sub(value) / 2)
}
