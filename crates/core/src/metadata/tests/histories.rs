//! Random records: every node that applies them comes to the same state, whose counts are right and whose snapshots hold it.

use proptest::prelude::*;

use super::*;

fn node() -> impl Strategy<Value = NodeId> {
    (1..4_i32).prop_map(NodeId)
}

fn topic_id() -> impl Strategy<Value = TopicId> {
    (1..4_u128).prop_map(id)
}

fn text() -> impl Strategy<Value = String> {
    prop_oneof![Just("x"), Just("y"), Just("ümlaut"), Just("")].prop_map(str::to_owned)
}

fn epoch() -> impl Strategy<Value = BrokerEpoch> {
    (1..5_i64).prop_map(BrokerEpoch)
}

fn directory_ids() -> impl Strategy<Value = Vec<Uuid>> {
    prop::collection::vec((0..3_u128).prop_map(Uuid::from_u128), 0..3)
}

/// A change of a registration, or of where its replicas are.
fn any_change_of_broker() -> impl Strategy<Value = Record> {
    let replica = (topic_id(), (0..4_i32).prop_map(PartitionIndex), node(), 0..3_u128);
    prop_oneof![
        3 => (node(), epoch(), any::<bool>())
            .prop_map(|(node, epoch, fenced)| Record::BrokerRegistrationChange { node, epoch, fenced }),
        1 => (node(), epoch()).prop_map(|(node, epoch)| Record::BrokerShutdown { node, epoch }),
        1 => (node(), epoch(), directory_ids())
            .prop_map(|(node, epoch, directories)| Record::BrokerDirectories { node, epoch, directories }),
        1 => (node(), epoch(), any::<bool>()).prop_map(|(node, epoch, is_secured)| {
            let settings = crate::acl::Authorization { is_secured, ..Default::default() };
            let authorization = crate::acl::RegisteredAuthorization::of_unknown_age(settings);
            let retention = crate::metadata::RetentionDefaults::of_file(&Default::default(), Default::default());
            Record::BrokerSettings { node, epoch, authorization, retention }
        }),
        3 => replica.prop_map(|(topic, index, node, directory)| {
            Record::ReplicaDirectory { topic, index, node, directory: Uuid::from_u128(directory) }
        }),
    ]
}

fn any_broker() -> impl Strategy<Value = Record> {
    let endpoint = || (text(), any::<u16>()).prop_map(|(host, port)| Endpoint { host, port });
    let addresses = (
        prop::collection::btree_map(text(), endpoint(), 0..3),
        prop::option::of(endpoint()),
        prop::option::of(endpoint()),
    );
    let features = any::<(u16, u16)>().prop_map(|(min, max)| FeatureRange { min, max });
    let rest =
        (prop::option::of(text()), features, prop::option::of(any::<u32>()), any::<(u32, bool, bool)>());
    let retention = any::<(Option<i64>, Option<i64>, bool, bool, i64, i64, i64)>().prop_map(
        |(ms, bytes, delete, compact, tombstone_ms, compaction_lag_ms, offsets_ms)| RetentionDefaults {
            ms,
            bytes,
            delete,
            compact,
            tombstone_ms,
            compaction_lag_ms,
            offsets_ms,
        },
    );
    (node(), epoch(), any::<u128>(), directory_ids(), addresses, rest, prop::option::of(retention)).prop_map(
        |(node, epoch, incarnation, directories, (endpoints, replication, rpc), rest, retention)| {
            let incarnation = Uuid::from_u128(incarnation);
            let (rack, features, logs_max, (min_insync_replicas, fenced, shutting_down)) = rest;
            Record::RegisterBroker(Broker {
                node,
                epoch,
                incarnation,
                directories,
                endpoints,
                replication,
                rpc,
                rack,
                features,
                logs_max,
                min_insync_replicas,
                authorization: None,
                retention,
                fenced,
                shutting_down,
            })
        },
    )
}

fn any_change() -> impl Strategy<Value = PartitionChange> {
    let nodes = || prop::collection::btree_set(node(), 0..4);
    (nodes(), nodes(), prop::option::of(node()), (0..5_i32, 1..9_i32, -1..5_i32)).prop_map(
        |(isr, elr, leader, (leader_epoch, partition_epoch, last_unclean_epoch))| PartitionChange {
            isr,
            leader,
            leader_epoch: LeaderEpoch(leader_epoch),
            partition_epoch: PartitionEpoch(partition_epoch),
            elr,
            last_unclean_epoch: LeaderEpoch(last_unclean_epoch),
        },
    )
}

fn any_partition() -> impl Strategy<Value = Record> {
    let replicas = prop::collection::vec(node(), 0..4);
    let kind = (prop::bool::weighted(0.7), 0..4_usize);
    (topic_id(), 0..4_i32, replicas, any_change(), kind).prop_map(|(topic, index, replicas, change, kind)| {
        let index = PartitionIndex(index);
        let (is_new, added) = kind;
        let reassignment = (1..replicas.len()).contains(&added).then(|| {
            let (target, original) = replicas.split_at(added);
            Box::new(crate::metadata::Reassignment { original: original.to_vec(), target: target.to_vec() })
        });
        let PartitionChange { isr, leader, leader_epoch, partition_epoch, elr, last_unclean_epoch } = change;
        let directories = replicas.iter().map(|node| Uuid::from_u128(node.0 as u128 % 3)).collect();
        let partition = Partition {
            replicas,
            directories,
            isr,
            leader,
            leader_epoch,
            partition_epoch,
            elr,
            last_unclean_epoch,
            reassignment,
        };
        if is_new {
            Record::Partition { topic, index, partition }
        } else {
            Record::PartitionReplicas { topic, index, partition }
        }
    })
}

fn any_config() -> impl Strategy<Value = Record> {
    let resource = prop_oneof![
        topic_id().prop_map(ConfigResource::Topic),
        node().prop_map(ConfigResource::Broker),
        Just(ConfigResource::ClusterDefault),
    ];
    (resource, text(), prop::option::of(text())).prop_map(|(resource, name, value)| Record::Config {
        resource,
        name,
        value,
    })
}

fn any_outcome() -> impl Strategy<Value = Record> {
    let response = prop::collection::vec(any::<u8>(), 0..20);
    (node(), epoch(), 0..9_u64, 0..9_u64, response).prop_map(
        |(node, broker_epoch, counter, lowest, response)| {
            let request = RequestId { node, broker_epoch, counter };
            let response = Bytes::from(response);
            Record::RequestOutcome { request, lowest_unanswered: lowest, response }
        },
    )
}

/// A record of the log or of a snapshot; few of them contradict each other.
pub(super) fn any_record() -> impl Strategy<Value = Record> {
    let name = prop_oneof![Just("a.b"), Just("a_b"), Just("c")];
    let header = (any::<u64>(), epoch())
        .prop_map(|(applied, last_broker_epoch)| Record::SnapshotHeader { applied, last_broker_epoch });
    let index = (0..4_i32).prop_map(PartitionIndex);
    let change = (topic_id(), index, any_change())
        .prop_map(|(topic, index, change)| Record::PartitionChange { topic, index, change });
    let ids = (node(), epoch(), 0..1_000_i64).prop_map(|(node, broker_epoch, next)| Record::ProducerIds {
        node,
        broker_epoch,
        next: ProducerId(next),
    });
    prop_oneof![
        1 => text().prop_map(|cluster_id| Record::Cluster { cluster_id }),
        1 => any::<u16>().prop_map(|level| Record::FeatureLevel { level }),
        4 => any_broker(),
        4 => any_change_of_broker(),
        6 => (topic_id(), name).prop_map(|(id, name)| Record::Topic { id, name: TopicName::from(name) }),
        9 => any_partition(),
        6 => change,
        2 => topic_id().prop_map(|id| Record::RemoveTopic { id }),
        2 => any_placement(),
        5 => any_config(),
        1 => ids,
        4 => any_outcome(),
        3 => any_quota(),
        3 => any_group_config(),
        4 => any_acl(),
        1 => Just(Record::NoOp),
        1 => header,
        1 => any::<u64>().prop_map(|records| Record::SnapshotFooter { records }),
    ]
}

fn any_placement() -> impl Strategy<Value = Record> {
    let manual = prop::collection::btree_set((0..4_i32).prop_map(PartitionIndex), 0..3);
    (topic_id(), 1..4_usize, manual).prop_map(|(id, factor_min, manual)| Record::TopicPlacement {
        id,
        placement: WantedPlacement { factor: 3, factor_min, manual },
    })
}

fn any_acl() -> impl Strategy<Value = Record> {
    use crate::acl::{Acl, Operation, PatternType, Permission, ResourceType};
    let kinds = (prop::sample::select(PatternType::VALUES), prop::sample::select(Permission::VALUES));
    ("[ab]", kinds, prop::bool::weighted(0.3)).prop_map(|(name, (pattern, permission), is_removed)| {
        let principal = "User:a".to_owned();
        let host = "*".to_owned();
        let resource_type = ResourceType::Group;
        let operation = Operation::Read;
        Record::Acl {
            acl: Acl { principal, resource_type, pattern, name, host, operation, permission },
            is_removed,
        }
    })
}

fn any_group_config() -> impl Strategy<Value = Record> {
    ("[ab]", "[xy]", prop::option::of("[01]{0,2}")).prop_map(|(group, name, value)| Record::GroupConfig {
        group,
        name,
        value,
    })
}

fn any_quota() -> impl Strategy<Value = Record> {
    use crate::quota::{Entity, Name, QuotaKind, Rate, Rates};
    let name = || prop::option::of("[ab]?").prop_map(|name| Name::of(name.as_deref()));
    let entity = prop_oneof![
        name().prop_map(Entity::User),
        name().prop_map(Entity::Client),
        name().prop_map(Entity::Ip),
        (name(), name()).prop_map(|(user, client)| Entity::UserClient(user, client)),
    ];
    let rate = (prop::sample::select(QuotaKind::ALL.to_vec()), any::<f64>());
    (entity, prop::collection::vec(rate, 0..4)).prop_map(|(entity, values)| {
        let mut rates = Rates::default();
        for (kind, value) in values {
            rates.set(kind, Rate::new(value));
        }
        Record::ClientQuota { entity, rates }
    })
}

/// The states along a log of those of `records` that the image allows.
fn history(records: Vec<Record>) -> Log {
    let mut log = Log::with_brokers(2);
    for record in records {
        let before = (log.state.clone(), log.index);
        if log.apply([record]).is_err() {
            (log.state, log.index) = before;
        }
    }
    log
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn every_node_comes_to_the_same_state_and_its_counts_are_right(
        records in prop::collection::vec((any_record(), prop::bool::weighted(0.1)), 0..80),
    ) {
        let mut log = Log::with_brokers(2);
        let mut follower = State::restore(log.state.snapshot(64)).unwrap();
        for (record, restart) in records {
            let before = (log.state.clone(), log.index);
            let batch = Batch { records: vec![record.clone()] };
            if let Err(error) = log.apply([record]) {
                prop_assert_eq!(follower.clone().apply(log.index, &batch), Err(error));
                (log.state, log.index) = before;
                continue;
            }
            follower.apply(log.index, &batch).unwrap();
            if restart {
                follower = State::restore(follower.snapshot(200)).unwrap();
            }
            prop_assert_eq!(&follower, &log.state);
            prop_assert_eq!(follower.digest(), log.state.digest());
            prop_assert!(follower.snapshot(usize::MAX).eq(log.state.snapshot(usize::MAX)));

            let mut recounted = log.image().clone();
            recounted.recount();
            prop_assert_eq!(log.image(), &recounted);
        }
    }

    #[test]
    fn a_record_that_is_rejected_changes_nothing(records in prop::collection::vec(any_record(), 0..80)) {
        let mut state = State::new();
        for record in records {
            let before = state.clone();
            if state.apply_record(&record).is_err() {
                prop_assert_eq!(&state, &before, "{:?}", record);
            }
        }
    }

    #[test]
    fn a_corrupt_snapshot_is_rejected(
        records in prop::collection::vec(any_record(), 0..20),
        bit in any::<prop::sample::Index>(),
        truncate_at in any::<prop::sample::Index>(),
    ) {
        let mut bytes = history(records).state.snapshot(usize::MAX).next().unwrap().to_vec();
        prop_assert!(State::restore([&bytes]).is_ok());
        prop_assert!(State::restore([&bytes[..truncate_at.index(bytes.len())]]).is_err());
        let bit = bit.index(bytes.len() * 8);
        bytes[bit / 8] ^= 1 << (bit % 8);
        let restored = State::restore([&bytes]);
        prop_assert!(matches!(restored, Err(RestoreError::Checksum { .. })), "{:?}", restored);
    }
}
