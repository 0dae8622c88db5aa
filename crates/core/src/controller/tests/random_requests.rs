//! Random requests on a few brokers and topics.

use proptest::prelude::*;

use super::*;

/// A name of which two collide, and one is none.
pub fn name() -> impl Strategy<Value = String> {
    prop_oneof![4 => Just("a.b"), 4 => Just("a_b"), 4 => Just("c"), 1 => Just("no name")]
        .prop_map(str::to_owned)
}

fn node() -> impl Strategy<Value = i32> {
    1..4_i32
}

/// The id is drawn anew for each topic, from [`fresh_ids`].
fn topic() -> impl Strategy<Value = CreatableTopic> {
    let configs = prop::collection::vec(config(), 0..2);
    let by_hand = prop_oneof![3 => Just(vec![]), 1 => prop::collection::vec(replicas(), 1..3)];
    (name(), -1..4_i32, -1..4_i16, by_hand, configs).prop_map(
        |(name, partitions, replication_factor, by_hand, configs)| {
            let assignments: Vec<_> = (0..).map(PartitionIndex).zip(by_hand).collect();
            let topic = CreatableTopic { assignments, configs, ..plain(&name) };
            if topic.assignments.is_empty() {
                CreatableTopic { partitions, replication_factor, ..topic }
            } else {
                topic
            }
        },
    )
}

fn replicas() -> impl Strategy<Value = Vec<NodeId>> {
    prop_oneof![
        9 => Just(vec![1, 2, 3]).prop_shuffle().prop_map(|ids| nodes(&ids[..2])),
        1 => prop::collection::vec(node().prop_map(NodeId), 0..3),
    ]
}

fn config() -> impl Strategy<Value = (String, Option<String>)> {
    let name = prop_oneof![4 => Just("retention.ms"), 4 => Just("segment.ms"), 1 => Just("nope")];
    let value = prop_oneof![Just("5"), Just("7"), Just("soon")];
    (name, value).prop_map(|(name, value)| (name.to_owned(), Some(value.to_owned())))
}

fn resource() -> impl Strategy<Value = ResourceEdits> {
    let edit = (config(), any::<bool>()).prop_map(|((name, value), set)| {
        if set {
            ConfigEdit { name, op: ConfigOp::Set, value }
        } else {
            ConfigEdit { name, op: ConfigOp::Delete, value: None }
        }
    });
    let wanted = prop_oneof![
        prop::collection::vec(edit, 0..3).prop_map(Wanted::Edited),
        prop::collection::btree_map(Just("retention.ms".to_owned()), Just(Some("9".to_owned())), 0..2)
            .prop_map(|wanted| Wanted::Exactly(wanted.into_iter().collect())),
    ];
    (name(), wanted).prop_map(|(name, wanted)| ResourceEdits { target: ConfigTarget::Topic(name), wanted })
}

fn for_brokers() -> impl Strategy<Value = Request> {
    let broker = prop_oneof![Just(None), node().prop_map(Some)];
    let setting =
        (broker, prop_oneof![Just("each"), Just("fixed")], 0..3_i32).prop_map(|(node, name, value)| {
            let target = node.map_or(ConfigTarget::ClusterDefault, |node| ConfigTarget::Broker(NodeId(node)));
            alter(target, Wanted::Edited(vec![edit(name, ConfigOp::Set, Some(&value.to_string()))]))
        });
    prop_oneof![
        1 => (8..10_u16).prop_map(|n| Request::FormCluster { cluster_id: n.to_string(), feature_level: n }),
        4 => (node(), 0..2_u128)
            .prop_map(|(node, disk)| Request::RegisterBroker(registration(node, 0, &[disk]))),
        5 => (node(), 0..12_i64).prop_map(|(node, epoch)| unfence(node, epoch)),
        1 => (node(), 0..12_i64, any::<bool>())
            .prop_map(|(node, epoch, ends)| if ends { end_shutdown(node, epoch) } else { shut_down(node, epoch) }),
        1 => (node(), 0..12_i64, prop::collection::vec(0..2_u128, 0..2))
            .prop_map(|(node, epoch, directories)| set_directories(node, epoch, &directories)),
        1 => (node(), 0..12_i64, 0..4_u128, 0..2_u128)
            .prop_map(|(node, epoch, topic, directory)| assign_directories(node, epoch, &[(topic, directory)])),
        2 => (node(), 0..12_i64, -1..3_i32).prop_map(|(node, epoch, count)| allocate(node, epoch, count)),
        2 => setting,
        1 => Just(Request::Barrier),
    ]
}

fn for_topics() -> impl Strategy<Value = Request> {
    let topics = prop::collection::vec(topic(), 0..3);
    let growing = prop::collection::vec((name(), 0..6_i32), 0..3);
    prop_oneof![
        6 => (topics, prop::bool::weighted(0.1)).prop_map(|(topics, validate_only)| {
            Request::CreateTopics { topics, validate_only, protect_internal: true }
        }),
        2 => (growing, prop::bool::weighted(0.1)).prop_map(|(topics, validate_only)| {
            let grown = |(name, total)| PartitionsToCreate { name, total, assignments: None };
            Request::CreatePartitions { topics: topics.into_iter().map(grown).collect(), validate_only }
        }),
        // The ids are aimed at topics that exist.
        2 => prop::collection::vec(0..4_u128, 0..3)
            .prop_map(|ids| Request::DeleteTopics { ids: ids.into_iter().map(id).collect() }),
        3 => (prop::collection::vec(resource(), 0..3), prop::bool::weighted(0.1))
            .prop_map(|(resources, validate_only)| Request::AlterConfigs { resources, validate_only }),
    ]
}

fn for_partitions() -> impl Strategy<Value = Request> {
    let isr = prop::collection::vec((node(), 0..12_i64), 0..4);
    prop_oneof![
        2 => (0..4_u128, 0..4, 0..4, isr)
            .prop_map(|(topic, leader, partition, isr)| alter_isr(topic, leader, partition, &isr)),
        1 => (0..4_u128, node(), 0..12_i64, 0..4)
            .prop_map(|(topic, node, epoch, leader_epoch)| resign(topic, node, epoch, leader_epoch)),
        1 => (0..4_u128, node(), 0..12_i64).prop_map(|(topic, node, epoch)| online(topic, node, epoch)),
        1 => (0..4_u128, node(), 0..12_i64).prop_map(|(topic, node, epoch)| lost(topic, node, epoch)),
        2 => (0..4_u128, prop::option::weighted(0.8, Just(vec![1, 2, 3]).prop_shuffle()))
            .prop_map(|(topic, target)| super::reassignment::reassign(topic, target.as_deref(), false)),
        1 => (0..4_u128, any::<bool>()).prop_map(|(topic, is_clean)| {
            let election = if is_clean { Election::Preferred } else { Election::Unclean };
            let partitions = vec![PartitionId::new(id(topic), PartitionIndex(0))];
            Request::ElectLeaders { election, partitions, drained: None }
        }),
    ]
}

pub fn any_request() -> impl Strategy<Value = Request> {
    prop_oneof![for_brokers(), for_topics(), for_partitions()]
}

/// Gives each new topic an id that no other has, and each new process an incarnation.
pub fn fresh_ids(next: &mut u128, request: &mut Request) {
    if let Request::RegisterBroker(registration) = request {
        *next += 1;
        registration.incarnation = Uuid::from_u128(*next);
    }
    if let Request::CreateTopics { topics, .. } = request {
        for topic in topics {
            *next += 1;
            topic.id = id(*next);
        }
    }
}

/// Aims ids and epochs that a client cannot guess at what is there, so that requests meet more than rejections.
pub fn aim(image: &Image, request: &mut Request) {
    let epoch_of = |node: &NodeId| image.broker(*node).map_or(BrokerEpoch(0), |broker| broker.epoch);
    let topics: Vec<_> = image.topics_by_name().cloned().collect();
    let aimed = |wanted: &TopicId| topics.get(wanted.0.as_u128() as usize % (topics.len() + 1)).cloned();
    match request {
        Request::AssignDirectories { node, broker_epoch, replicas } => {
            *broker_epoch = epoch_of(node);
            for (id, ..) in replicas.iter_mut() {
                *id = aimed(id).map_or(*id, |topic| topic.id);
            }
        }
        Request::UnfenceBroker { node, broker_epoch }
        | Request::BeginShutdown { node, broker_epoch, .. }
        | Request::SetDirectories { node, broker_epoch, .. }
        | Request::AllocateProducerIds { node, broker_epoch, .. } => *broker_epoch = epoch_of(node),
        Request::Reassign { moves, .. } => {
            for requested in moves {
                let Some(found) = aimed(&requested.topic) else { continue };
                requested.topic = found.id;
                if let Some(target) = &mut requested.target {
                    target.truncate(found.replication_factor());
                }
            }
        }
        Request::DeleteTopics { ids } => {
            for id in ids.iter_mut() {
                *id = aimed(id).map_or(*id, |topic| topic.id);
            }
        }
        Request::ResignLeadership { topic, node, broker_epoch, leader_epoch, .. } => {
            if let Some(found) = aimed(topic) {
                let partition = found.partition(PartitionIndex(0)).unwrap();
                *topic = found.id;
                *leader_epoch = partition.leader_epoch;
                *node = partition.leader.unwrap_or(*node);
            }
            *broker_epoch = epoch_of(node);
        }
        Request::ReplicaOnline { topic, node, broker_epoch, .. }
        | Request::ReplicaLost { topic, node, broker_epoch, .. } => {
            *topic = aimed(topic).map_or(*topic, |found| found.id);
            *broker_epoch = epoch_of(node);
        }
        Request::AlterPartition { topic, leader_epoch, partition_epoch, isr, .. } => {
            if let Some(found) = aimed(topic) {
                let partition = found.partition(PartitionIndex(0)).unwrap();
                *topic = found.id;
                *leader_epoch = partition.leader_epoch;
                *partition_epoch = partition.partition_epoch;
                isr.extend(partition.leader.map(|leader| (leader, BrokerEpoch(0))));
            }
            for (node, epoch) in isr.iter_mut() {
                *epoch = epoch_of(node);
            }
        }
        _ => {}
    }
}
