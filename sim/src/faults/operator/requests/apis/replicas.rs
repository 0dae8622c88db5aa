//! The requests that move replicas, elect leaders, and show where replicas are.

use kafka_protocol::messages::alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsTopics;
use kafka_protocol::messages::*;
use norn_clients::client::topic_name;
use norn_clients::workload::requests::{self, PREFERRED, UNCLEAN};
use norn_core::metadata::{Image, Partition};
use norn_protocol::ErrorCode::*;
use norn_protocol::types::NodeId;

use super::{
    Api, Case, DESCRIPTION, Draw, EFFECT, Expected, Needs, TIMEOUT_MS, are_legal_replicas, distinct,
    node_ids, partition_of, sorted, text,
};

impl Api for AlterPartitionReassignmentsRequest {
    // A late reassignment would interfere with the effect of the next one.
    const NEEDS: Needs = Needs::Change;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let keeps_factor = draw.version >= 1 && draw.flag();
        let mut target = draw.replicas();
        if keeps_factor && target.len() == draw.setup.factor as usize && draw.rng.chance(0.3) {
            target.pop();
        }
        let mut moves = vec![(draw.own_topic(), draw.mostly(&[Some(target)], &[None]))];
        if draw.flag() {
            moves.insert(draw.one(&[0, 1]), (draw.any_topic(), Some(draw.illegal_replicas())));
        }

        let mut request =
            Self::default().with_allow_replication_factor_change(!keeps_factor).with_timeout_ms(TIMEOUT_MS);
        for (name, target) in moves {
            let target = target.map(|brokers| brokers.iter().map(|broker| broker.0).collect());
            request.topics.extend(requests::reassign(&name, &[(draw.partition(&name), target)]).topics);
        }
        Some(request)
    }

    fn check(&self, response: &AlterPartitionReassignmentsResponse, case: &mut Case) {
        if !case.expect_success("the request", response.error_code) {
            return;
        }
        let results = || response.responses.iter().flat_map(|topic| &topic.partitions);
        let moves = distinct(self.topics.iter());
        case.responds_to_each(
            results().map(|result| result.partition_index),
            moves.iter().map(|topic| topic.partitions[0].partition_index),
        );
        for (topic, result) in moves.into_iter().zip(results()) {
            let name = topic.name.as_str();
            let index = result.partition_index;
            let target = topic.partitions[0].replicas.as_deref().map(node_ids);
            let rule = |image: &Image| match (partition_of(image, name, index), &target) {
                (None, _) => Expected::valid().must(true, UnknownTopicOrPartition),
                (Some(partition), None) => {
                    Expected::valid().must(partition.reassignment.is_none(), NoReassignmentInProgress)
                }
                (Some(partition), Some(target)) => {
                    expect_move(image, partition, target, self.allow_replication_factor_change)
                }
            };
            if case.expect(format!("the reassignment of {name}-{index}"), result.error_code, rule) {
                require_effect(case, name, index, |partition| {
                    partition.target() == target.as_deref().unwrap_or(partition.original())
                });
            }
        }
    }
}

fn expect_move(image: &Image, partition: &Partition, target: &[NodeId], may_change_factor: bool) -> Expected {
    let adds_leaving =
        target.iter().any(|node| image.is_leaving(*node) && !partition.replicas.contains(node));
    Expected::valid()
        .must(!are_legal_replicas(image, target) || adds_leaving, InvalidReplicaAssignment)
        .must(!may_change_factor && target.len() != partition.target().len(), InvalidReplicationFactor)
}

/// Requires that the partition has shown the effect at some time. The cluster may have changed it again since.
fn require_effect(case: &mut Case, topic: &str, index: i32, shows: impl Fn(&Partition) -> bool) {
    let states: Vec<_> =
        case.seen.newest.iter().filter_map(|image| partition_of(image, topic, index)).collect();
    if !states.iter().copied().any(shows) {
        let detail =
            format!("the request was accepted but had no effect: {topic}-{index} is {:?}", states.last());
        // A node that lags publishes several changes at once.
        case.is_tolerable = true;
        case.report(EFFECT, detail);
    }
}

impl Api for ListPartitionReassignmentsRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let moving: Vec<_> = draw.image.reassignments().map(|(topic, ..)| topic.name.to_string()).collect();
        let topics = draw.some(|| {
            let name = draw.mostly(&moving, &[draw.any_topic()]);
            ListPartitionReassignmentsTopics::default()
                .with_name(topic_name(&name))
                .with_partition_indexes(draw.some(|| draw.partition(&name)))
        });
        Some(Self::default().with_topics(draw.flag().then_some(topics)).with_timeout_ms(TIMEOUT_MS))
    }

    fn check(&self, response: &ListPartitionReassignmentsResponse, case: &mut Case) {
        if !case.expect_success("the listing", response.error_code) {
            return;
        }
        let mut found = vec![];
        for topic in &response.topics {
            for moving in &topic.partitions {
                let lists = [&moving.replicas, &moving.adding_replicas, &moving.removing_replicas]
                    .map(|list| node_ids(list));
                found.push((topic.name.to_string(), moving.partition_index, lists));
            }
        }
        found.sort();
        let is_requested = |name: &str, index: i32| {
            let mut named = self.topics.iter().flatten();
            self.topics.is_none()
                || named.any(|topic| topic.name.as_str() == name && topic.partition_indexes.contains(&index))
        };
        let without = |all: &[NodeId], others: &[NodeId]| -> Vec<NodeId> {
            all.iter().copied().filter(|node| !others.contains(node)).collect()
        };
        case.agree(
            "the reassignments, with their replicas, adding replicas and removing replicas",
            found,
            |image| {
                let mut moves = vec![];
                for topic in image.topics_by_name() {
                    for (index, partition) in
                        topic.partitions().filter(|(index, _)| is_requested(&topic.name, index.0))
                    {
                        let Some(moving) = &partition.reassignment else { continue };
                        let added = without(&moving.target, &moving.original);
                        let removed = without(&partition.replicas, &moving.target);
                        moves.push((
                            topic.name.to_string(),
                            index.0,
                            [partition.replicas.clone(), added, removed],
                        ));
                    }
                }
                moves
            },
        );
    }
}

impl Api for ElectLeadersRequest {
    const NEEDS: Needs = Needs::Partitions;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let kind = if draw.version == 0 { PREFERRED } else { draw.mostly(&[PREFERRED], &[UNCLEAN, 2, -1]) };
        let name = draw.own_topic();
        // Any partition may have lost its leader by the time an unclean election arrives.
        let mut partitions = if kind == UNCLEAN { vec![-1] } else { draw.some(|| draw.partition(&name)) };
        partitions.sort_unstable();
        partitions.dedup();
        Some(requests::elect(kind, &name, partitions).with_timeout_ms(TIMEOUT_MS))
    }

    fn check(&self, response: &ElectLeadersResponse, case: &mut Case) {
        let is_known = [PREFERRED, UNCLEAN].contains(&self.election_type);
        if !case.expect("the election type", response.error_code, |_| {
            Expected::valid().must(!is_known, InvalidRequest)
        }) {
            return;
        }
        let Some(requested) = self.topic_partitions.iter().flatten().next() else { return };
        let name = requested.topic.as_str();
        let is_preferred = |partition: &Partition| partition.leader == partition.replicas.first().copied();
        let results = || response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
        case.responds_to_each(results().map(|result| &result.partition_id), requested.partitions.iter());
        for result in results() {
            let index = result.partition_id;
            let rule = |image: &Image| {
                let Some(partition) = partition_of(image, name, index) else {
                    return Expected::valid().must(true, UnknownTopicOrPartition);
                };
                let first = partition.replicas[0];
                Expected::valid().must(is_preferred(partition), ElectionNotNeeded).may(
                    !partition.isr.contains(&first)
                        || !image.is_eligible(partition, first)
                        || image.is_drained(first),
                    PreferredLeaderNotAvailable,
                )
            };
            if case.expect(format!("the election in {name}-{index}"), result.error_code, rule) {
                require_effect(case, name, index, is_preferred);
            }
        }
    }
}

impl Api for AlterReplicaLogDirsRequest {
    const NEEDS: Needs = Needs::Partitions;

    /// Asks for one replica in an unknown directory, and then in each real one.
    fn draw(draw: &mut Draw) -> Option<Self> {
        let name = draw.any_topic();
        let topic = AlterReplicaLogDirTopic::default()
            .with_name(topic_name(&name))
            .with_partitions(vec![draw.partition(&name)]);
        let dir =
            |path: &str| AlterReplicaLogDir::default().with_path(text(path)).with_topics(vec![topic.clone()]);
        let mut dirs = vec![dir("/unknown")];
        dirs.extend(draw.notes.dirs.iter().map(|path| dir(path)));
        Some(Self::default().with_dirs(dirs))
    }

    fn check(&self, response: &AlterReplicaLogDirsResponse, case: &mut Case) {
        case.is_tolerable = true;
        case.current_from = 0;
        let requested = &self.dirs[0].topics[0];
        let node = case.node;
        let codes =
            response.results.iter().flat_map(|topic| &topic.partitions).map(|result| result.error_code);
        // Replicas do not move between directories, so only the present one is accepted.
        case.agree("the sorted error codes", sorted(codes), |image| {
            let partition = partition_of(image, &requested.name, requested.partitions[0]);
            let is_here = partition.is_some_and(|partition| partition.replicas.contains(&node));
            sorted((0..self.dirs.len()).map(|position| match position {
                0 => LogDirNotFound.code(),
                _ if !is_here => ReplicaNotAvailable.code(),
                1 => 0,
                _ => PolicyViolation.code(),
            }))
        });
    }
}

impl Api for DescribeLogDirsRequest {
    const NEEDS: Needs = Needs::Partitions;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let topics = draw.some(|| {
            let name = draw.any_topic();
            DescribableLogDirTopic::default()
                .with_topic(topic_name(&name))
                .with_partitions(draw.some(|| draw.partition(&name)))
        });
        Some(Self::default().with_topics(draw.flag().then_some(topics)))
    }

    fn check(&self, response: &DescribeLogDirsResponse, case: &mut Case) {
        let mut found = vec![];
        for topic in response.results.iter().flat_map(|dir| &dir.topics) {
            found.extend(topic.partitions.iter().map(|log| (topic.name.to_string(), log.partition_index)));
        }
        found.sort();

        let is_requested = |name: &str, index: i32| {
            let mut named = self.topics.iter().flatten();
            self.topics.is_none()
                || named.any(|topic| topic.topic.as_str() == name && topic.partitions.contains(&index))
        };
        // A repeated log, or one that the request does not name, is not tolerated even during a disruption.
        if self.topics.is_some() {
            let mut requested = found.clone();
            requested.dedup();
            requested.retain(|(name, index)| is_requested(name, *index));
            case.equal("the requested logs", &found, &requested);
        }

        // Logs open and close after the broker's image has changed.
        case.is_tolerable = true;
        case.current_from = 0;
        let dirs = sorted(case.notes.dirs.iter().cloned());
        case.equal(
            "the directories",
            sorted(response.results.iter().map(|dir| dir.log_dir.to_string())),
            dirs,
        );
        for dir in &response.results {
            case.expect_success(&dir.log_dir, dir.error_code);
            if case.version >= 4 && !(0..=dir.total_bytes).contains(&dir.usable_bytes) {
                case.report(
                    DESCRIPTION,
                    format!("{} of {} bytes are usable", dir.usable_bytes, dir.total_bytes),
                );
            }
        }

        let node = case.node;
        case.agree("the logs", found, |image| {
            let mut logs = vec![];
            for topic in image.topics_by_name() {
                for (index, partition) in topic.partitions() {
                    if partition.replicas.contains(&node) && is_requested(&topic.name, index.0) {
                        logs.push((topic.name.to_string(), index.0));
                    }
                }
            }
            logs
        });
    }
}
