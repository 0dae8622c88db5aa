//! Invariants that relate the metadata images before and after any decision.

use norn_protocol::types::{NodeId, PartitionId, TopicId};

use super::ITEMS_CHECKED_MAX;
use crate::metadata::{Broker, Image, ImageDelta, Partition, PartitionTotals, ReplicaCount};

/// The maximum number of partitions of an image that a check reads.
const PARTITIONS_CHECKED_MAX: usize = 256;

/// The images before and after one decision.
#[derive(Clone, Copy)]
pub struct Images<'a> {
    pub before: &'a Image,
    pub after: &'a Image,
}

impl<'a> Images<'a> {
    fn is_small(self) -> bool {
        [self.before, self.after].into_iter().all(|image| {
            image.topic_count() <= ITEMS_CHECKED_MAX && image.partition_totals().all <= PARTITIONS_CHECKED_MAX
        })
    }

    /// The former and the next state of a partition.
    pub(super) fn partition(self, id: PartitionId) -> Option<(&'a Partition, &'a Partition)> {
        let former = self.before.partition(id)?;
        let next = self.after.partition(id)?;
        Some((&**former, &**next))
    }

    /// The former and the next state of each partition that both images have. Large images give none.
    pub(super) fn partitions(self) -> Vec<(PartitionId, &'a Partition, &'a Partition)> {
        let mut all = vec![];
        if !self.is_small() {
            return all;
        }
        for topic in self.after.topics() {
            let Some(former) = self.before.topic(topic.id) else { continue };
            for ((index, former), (_, next)) in former.partitions().zip(topic.partitions()) {
                all.push((PartitionId::new(topic.id, index), &**former, &**next));
            }
        }
        all
    }

    pub fn check_invariants(self) {
        let Images { before, after } = self;
        if !self.is_small() {
            return;
        }
        let delta = ImageDelta::between(before, after);
        self.check_delta(&delta);

        for node in &delta.brokers {
            let (Some(former), Some(next)) = (before.broker(*node), after.broker(*node)) else { continue };
            if withdraws(former, next) {
                self.check_failover(*node, former.epoch == next.epoch);
            }
        }
        if !delta.brokers.is_empty() || before.topic_count() != after.topic_count() {
            check_counts(after);
        }
    }

    /// Checks the delta against a direct comparison of each broker and topic.
    fn check_delta(self, delta: &ImageDelta) {
        let Images { before, after } = self;
        for Broker { node, .. } in after.registrations() {
            let has_other_configs = before.broker_configs(*node) != after.broker_configs(*node);
            assert_eq!(
                delta.concerns_configs_of(*node),
                has_other_configs || delta.cluster_configs,
                "a delta names the brokers whose settings have changed"
            );
        }
        let is_shared = std::ptr::eq(before.cluster_configs(), after.cluster_configs());
        let has_other_defaults = !is_shared && before.cluster_configs() != after.cluster_configs();
        assert_eq!(
            delta.cluster_configs, has_other_defaults,
            "a delta shows whether the defaults have changed"
        );

        let deleted = before.topics().filter(|topic| after.topic(topic.id).is_none());
        assert!(deleted.eq(&delta.deleted), "a delta names the deleted topics");
        let changed = after.topics().filter(|topic| before.topic(topic.id) != Some(*topic));
        assert!(
            changed.eq(delta.changed.iter().map(|change| &change.topic)),
            "a delta names the changed topics"
        );

        for change in &delta.changed {
            let next = &change.topic;
            let Some(former) = before.topic(next.id) else { continue };
            let [was_copied, is_copied] =
                [former, next].map(|topic| topic.mirrored().map(|origin| origin.is_copying()));
            let has_other_configs = former.configs != next.configs || was_copied != is_copied;
            assert_eq!(
                change.configs, has_other_configs,
                "a delta shows whether a topic's settings have changed"
            );
            for (index, partition) in next.partitions() {
                let is_same = former.partition(index) == Some(partition);
                assert!(
                    is_same || change.partitions.contains(&index),
                    "a delta names the changed partitions"
                );
            }
        }
    }

    /// Checks that exactly the replicas that cannot serve have lost their leaderships and ISR memberships.
    fn check_failover(self, node: NodeId, keeps_logs: bool) {
        for (id, former, next) in self.partitions() {
            let Some(former_leader) = former.leader else { continue };
            let is_eligible = |replica: &NodeId| self.after.is_eligible(next, *replica);
            match next.leader {
                Some(leader) => {
                    // Followers may have joined a leader that began to shut down as the only member. It hands over when it ends.
                    let was_joined = leader != node
                        && former == next
                        && next.isr.iter().all(|member| *member == leader || is_eligible(member));
                    let may_stay = (next.isr.len() == 1 || was_joined) && self.after.serves(next, leader);
                    assert!(
                        next.isr.iter().all(is_eligible) || may_stay,
                        "an ineligible replica may stay in the ISR only as a leader without a successor: \
                         {next:?}"
                    );
                }
                None => assert!(
                    !former.isr.iter().any(is_eligible),
                    "a partition with an eligible member of its ISR gets a leader: {former:?} to {next:?}"
                ),
            }
            if std::ptr::eq(former, next) {
                continue;
            }

            assert!(
                !former.isr.difference(&next.isr).any(is_eligible),
                "an eligible replica must not be removed from the ISR: {former:?} to {next:?}"
            );
            let keeps_epoch = next.leader_epoch == former.leader_epoch || next.replicas != former.replicas;
            assert!(
                keeps_epoch || (next.leader != former.leader && !is_eligible(&former_leader)),
                "a failover may raise the leader epoch only to replace an ineligible leader: {former:?} \
                 to {next:?}"
            );
            if keeps_logs {
                assert!(
                    next.isr != former.isr || next.leader != former.leader,
                    "a failover must not change a partition whose leader and ISR are unaffected: \
                     {former:?} to {next:?}"
                );
                self.check_stays_electable(id.topic, former, next, node);
            }
        }
    }

    /// Checks that a member of the former ISR can still be elected, unless records may be committed without it (KIP-966).
    pub(super) fn check_stays_electable(
        self,
        topic: TopicId,
        former: &Partition,
        next: &Partition,
        node: NodeId,
    ) {
        if former.isr.contains(&node) && next.replicas.contains(&node) && !next.is_electable(node) {
            let factor = former.replication_factor().min(next.replication_factor());
            assert!(
                next.isr.len() >= self.before.min_insync_replicas_of(topic).min(factor),
                "a replica with all committed records must stay in the ISR or the ELR: {former:?} to \
                 {next:?}"
            );
        }
    }
}

/// Whether some replicas of the broker may have ceased to be eligible.
fn withdraws(former: &Broker, next: &Broker) -> bool {
    next.epoch != former.epoch
        || (next.fenced && !former.fenced)
        || next.shutting_down != former.shutting_down
        || next.directories != former.directories
}

/// Compares the image's counts and indexes with its topics.
fn check_counts(image: &Image) {
    let all = image.topics().flat_map(|topic| topic.partitions());
    let all: Vec<&Partition> = all.map(|(_, partition)| &**partition).collect();
    let count = |is_counted: &dyn Fn(&Partition) -> bool| {
        all.iter().filter(|partition| is_counted(partition)).count()
    };

    let leaderless = count(&|partition| partition.leader.is_none());
    let balanced =
        count(&|partition| partition.leader.is_some_and(|leader| partition.replicas.starts_with(&[leader])));
    let totals =
        PartitionTotals { all: all.len(), leaderless, imbalanced: all.len() - leaderless - balanced };
    assert_eq!(image.partition_totals(), totals, "the image's partition totals must match its partitions");
    let moving = count(&|partition| partition.reassignment.is_some());
    assert_eq!(
        image.reassignments().count(),
        moving,
        "the reassignment index must contain each ongoing reassignment"
    );

    for broker in image.brokers() {
        let replicas = ReplicaCount {
            all: count(&|partition| partition.replicas.contains(&broker.node)),
            preferred: count(&|partition| partition.replicas.starts_with(&[broker.node])),
        };
        assert_eq!(
            image.replicas_on(broker.node),
            replicas,
            "the image's replica count for a broker must match its partitions"
        );
        for directory in &broker.directories {
            let held = all.iter().flat_map(|partition| &partition.directories).filter(|id| *id == directory);
            assert_eq!(
                image.replicas_in(*directory),
                held.count(),
                "the image's replica count for a directory must match its partitions"
            );
            assert_eq!(
                image.load_of_directory(*directory).preferred,
                count(&|partition| partition.directories.first() == Some(directory)),
                "the image's count of preferred leaders for a directory must match its partitions"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::{BrokerEpoch, PartitionIndex};

    use super::*;
    use crate::metadata::{Batch, Record, State};

    #[test]
    #[should_panic = "only as a leader without a successor"]
    fn a_fenced_broker_that_keeps_its_leadership_is_noticed() {
        let node = NodeId(1);
        let epoch = BrokerEpoch(1);
        let topic = TopicId(uuid::Uuid::from_u128(1));
        let records = vec![
            Record::RegisterBroker(Broker { node, epoch, ..Broker::default() }),
            Record::Topic { id: topic, name: "t".into() },
            Record::Partition {
                topic,
                index: PartitionIndex(0),
                partition: Partition::create(vec![node], |_| true),
            },
        ];
        let mut state = State::new();
        state.apply(1, &Batch { records }).unwrap();
        let before = state.image().clone();

        state.apply_record(&Record::BrokerRegistrationChange { node, epoch, fenced: true }).unwrap();
        Images { before: &before, after: state.image() }.check_invariants();
    }
}
