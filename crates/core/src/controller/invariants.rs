//! Invariants of the controller's records, decisions and steps. Production builds do not check them.

mod images;
mod leaders;
mod mirrors;
mod moves;
mod records;
mod requests;
mod steps;
mod tiers;

use norn_protocol::types::PartitionId;

use crate::metadata::{Batch, Image, Partition, Record, put_record};
pub(super) use images::Images;
pub(super) use records::check_effect;
pub(super) use requests::check_response;
pub(super) use steps::StepBefore;

/// The maximum number of items of a request, or topics of an image, that a check reads.
const ITEMS_CHECKED_MAX: usize = 64;

/// Asserts the invariants of a record that `image` has not applied yet.
pub(super) fn assert_sound(image: &Image, record: &Record) {
    let mut encoded = Batch::begin();
    put_record(record, &mut encoded);
    let decoded = Batch::decode(&encoded).map(|batch| batch.records);
    assert_eq!(
        decoded.as_deref(),
        Ok(std::slice::from_ref(record)),
        "a metadata record must be unchanged by encoding and decoding"
    );

    records::check_cause(image, record);

    match record {
        Record::Partition { partition, .. } => assert_partition(partition),
        Record::PartitionChange { topic, index, change } => {
            let Some(former) = image.partition(PartitionId::new(*topic, *index)) else { return };
            let next = former.changed(change);
            assert_change(former, &next);
            records::check_replicas(image, *topic, former, &next);
        }
        Record::PartitionReplicas { topic, index, partition } => {
            let Some(former) = image.partition(PartitionId::new(*topic, *index)) else { return };
            assert_change(former, partition);
            records::check_replicas(image, *topic, former, partition);
        }
        _ => {}
    }
}

/// The partitions whose leader one decision changes. They are checked at its end, since a broker is unfenced after its elections.
#[derive(Default)]
pub(super) struct Elections(Vec<PartitionId>);

impl Elections {
    /// Records a record that `image` has not applied yet.
    pub fn note(&mut self, image: &Image, record: &Record) {
        let (id, leader) = match record {
            Record::PartitionChange { topic, index, change } => {
                let id = PartitionId::new(*topic, *index);
                (id, image.partition(id).and_then(|former| former.changed(change).leader))
            }
            Record::PartitionReplicas { topic, index, partition } => {
                (PartitionId::new(*topic, *index), partition.leader)
            }
            _ => return,
        };
        if image.partition(id).is_some_and(|former| former.leader != leader) {
            self.0.push(id);
        }
    }

    pub fn assert_sound(&self, image: &Image) {
        for partition in self.0.iter().filter_map(|id| image.partition(*id)) {
            assert!(
                partition.leader.is_none_or(|leader| image.serves(partition, leader)),
                "a new leader must be unfenced and have a working data directory: {partition:?}"
            );
        }
    }
}

fn assert_partition(partition: &Partition) {
    let Partition { replicas, directories, isr, leader, elr, leader_epoch, last_unclean_epoch, .. } =
        partition;
    let is_repeated = |(at, node)| replicas[..at].contains(node);
    assert!(
        !replicas.iter().enumerate().any(is_repeated),
        "a node must not have two replicas of a partition: {partition:?}"
    );
    assert_eq!(replicas.len(), directories.len(), "each replica has a directory: {partition:?}");
    assert!(
        isr.union(elr).all(|node| replicas.contains(node)),
        "the ISR and the ELR must contain only replicas: {partition:?}"
    );
    assert!(
        !isr.is_empty() && isr.is_disjoint(elr),
        "the ISR must be non-empty and disjoint from the ELR: {partition:?}"
    );
    assert!(
        leader.is_none_or(|leader| isr.contains(&leader)),
        "the leader must be in the ISR: {partition:?}"
    );
    assert!(
        last_unclean_epoch <= leader_epoch,
        "the last unclean epoch must not exceed the leader epoch: {partition:?}"
    );
}

fn assert_change(former: &Partition, next: &Partition) {
    assert_partition(next);
    let is_new_epoch = next.leader_epoch > former.leader_epoch;
    let is_same_lead = (next.leader, next.leader_epoch) == (former.leader, former.leader_epoch);
    assert!(
        is_new_epoch || is_same_lead,
        "a leader change must raise the leader epoch: {former:?} to {next:?}"
    );
    let is_unclean = next.last_unclean_epoch > former.leader_epoch;
    assert!(
        is_unclean || next.leader.is_none_or(|leader| former.is_electable(leader)),
        "a clean election chooses a replica with all committed records: {former:?} to {next:?}"
    );
    assert!(
        is_unclean || next.last_unclean_epoch == former.last_unclean_epoch,
        "the last unclean epoch may change only in an unclean election: {former:?} to {next:?}"
    );
    assert!(
        next.elr.iter().all(|node| former.is_electable(*node)),
        "a new ELR member must come from the ISR: {former:?} to {next:?}"
    );
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::NodeId;

    use super::*;

    #[test]
    #[should_panic = "a clean election chooses"]
    fn an_unclean_election_that_is_not_recorded_is_noticed() {
        let former = Partition::create(vec![NodeId(1), NodeId(2)], |node| node == NodeId(1));
        let next = former.elect_uncleanly(NodeId(2));
        assert_change(&former, &next);
        assert_change(&former, &Partition { last_unclean_epoch: former.last_unclean_epoch, ..next });
    }
}
