//! What records do to the state, and their binary form.

mod deltas;
mod encoding;
mod golden;
mod golden_level_6;
mod golden_level_7;
mod golden_level_8;
mod golden_level_9;
mod histories;
mod stories;

use std::collections::BTreeSet;

use bytes::Bytes;
use norn_protocol::topic::TopicName;
use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, PartitionIndex, ProducerId, TopicId};
use uuid::Uuid;

use super::*;

fn id(n: u128) -> TopicId {
    TopicId(Uuid::from_u128(n))
}

fn endpoint(port: u16) -> Endpoint {
    Endpoint { host: "localhost".to_owned(), port }
}

/// A broker with all of its fields set.
fn broker_with_all_fields(node: i32, epoch: i64) -> Record {
    let Record::RegisterBroker(plain) = broker(node, epoch) else { unreachable!() };
    Record::RegisterBroker(Broker {
        endpoints: [("INTERNAL".to_owned(), endpoint(19_092)), ("PLAINTEXT".to_owned(), endpoint(9092))]
            .into(),
        replication: Some(endpoint(9291)),
        rpc: Some(endpoint(5001)),
        rack: Some("left".to_owned()),
        logs_max: Some(1_000),
        min_insync_replicas: 2,
        fenced: true,
        shutting_down: true,
        ..plain
    })
}

fn broker(node: i32, epoch: i64) -> Record {
    Record::RegisterBroker(Broker {
        node: NodeId(node),
        epoch: BrokerEpoch(epoch),
        incarnation: Uuid::from_u128(epoch as u128),
        directories: vec![Uuid::from_u128(100 + node as u128)],
        endpoints: [("PLAINTEXT".to_owned(), endpoint(9092))].into(),
        replication: None,
        rpc: None,
        rack: None,
        features: FeatureRange { min: 1, max: 3 },
        logs_max: None,
        min_insync_replicas: 0,
        authorization: None,
        retention: None,
        fenced: false,
        shutting_down: false,
    })
}

fn shutdown(node: i32, epoch: i64) -> Record {
    Record::BrokerShutdown { node: NodeId(node), epoch: BrokerEpoch(epoch) }
}

fn directories(node: i32, epoch: i64, directories: &[u128]) -> Record {
    let directories = directories.iter().copied().map(Uuid::from_u128).collect();
    Record::BrokerDirectories { node: NodeId(node), epoch: BrokerEpoch(epoch), directories }
}

fn in_directory(n: u128, index: i32, node: i32, directory: u128) -> Record {
    let directory = Uuid::from_u128(directory);
    Record::ReplicaDirectory { topic: id(n), index: PartitionIndex(index), node: NodeId(node), directory }
}

fn topic(n: u128, name: &str) -> Record {
    Record::Topic { id: id(n), name: TopicName::from(name) }
}

/// A partition that its first replica leads, with all in sync.
fn partition(n: u128, index: i32, replicas: &[i32]) -> Record {
    let replicas: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
    let directories = replicas.iter().map(|node| Uuid::from_u128(100 + node.0 as u128)).collect();
    let partition = Partition::create(replicas, |_| true).in_directories(directories);
    Record::Partition { topic: id(n), index: PartitionIndex(index), partition }
}

fn change(n: u128, index: i32, leader: Option<i32>, epochs: (i32, i32), isr: &[i32]) -> Record {
    let change = PartitionChange {
        isr: isr.iter().copied().map(NodeId).collect::<BTreeSet<_>>(),
        leader: leader.map(NodeId),
        leader_epoch: LeaderEpoch(epochs.0),
        partition_epoch: PartitionEpoch(epochs.1),
        elr: BTreeSet::new(),
        last_unclean_epoch: LeaderEpoch::NONE,
    };
    Record::PartitionChange { topic: id(n), index: PartitionIndex(index), change }
}

fn config(resource: ConfigResource, name: &str, value: Option<&str>) -> Record {
    Record::Config { resource, name: name.to_owned(), value: value.map(str::to_owned) }
}

fn outcome(node: i32, epoch: i64, counter: u64, lowest_unanswered: u64) -> Record {
    Record::RequestOutcome {
        request: RequestId { node: NodeId(node), broker_epoch: BrokerEpoch(epoch), counter },
        lowest_unanswered,
        response: Bytes::from(format!("outcome {counter}")),
    }
}

fn producer_ids(next: i64) -> Record {
    Record::ProducerIds { node: NodeId(1), broker_epoch: BrokerEpoch(1), next: ProducerId(next) }
}

/// One record of each kind, with all of its fields set. Those of the log apply in this order.
fn one_of_each_kind() -> Vec<Record> {
    vec![
        Record::SnapshotHeader { applied: 7, last_broker_epoch: BrokerEpoch(2) },
        Record::Cluster { cluster_id: "norns".to_owned() },
        Record::FeatureLevel { level: 3 },
        broker_with_all_fields(1, 1),
        Record::BrokerRegistrationChange { node: NodeId(1), epoch: BrokerEpoch(1), fenced: true },
        shutdown(1, 1),
        directories(1, 1, &[101, 102]),
        topic(1, "urd"),
        partition(1, 0, &[1, 2]),
        in_directory(1, 0, 1, 102),
        change(1, 0, Some(2), (1, 1), &[2]),
        config(ConfigResource::Topic(id(1)), "retention.ms", Some("5")),
        topic(2, "gone"),
        Record::RemoveTopic { id: id(2) },
        producer_ids(1_000),
        outcome(1, 1, 4, 3),
        Record::NoOp,
        Record::SnapshotFooter { records: 17 },
    ]
}

/// A state that counts its indexes.
#[derive(Default)]
struct Log {
    state: State,
    index: u64,
}

impl Log {
    /// Brokers 1 to `brokers`, in the epochs of the same numbers.
    fn with_brokers(brokers: i32) -> Log {
        let mut log = Log::default();
        for node in 1..=brokers {
            log.apply([broker(node, node.into())]).unwrap();
        }
        log
    }

    /// Applies a batch as other nodes read it.
    fn apply(&mut self, records: impl Into<Vec<Record>>) -> Result<(), ApplyError> {
        self.index += 1;
        let batch = Batch { records: records.into() };
        let sent = Batch::decode(&batch.encode()).unwrap();
        assert_eq!(sent, batch);
        self.state.apply(self.index, &sent)
    }

    fn image(&self) -> &Image {
        self.state.image()
    }

    fn partition(&self, topic: u128, index: i32) -> &Partition {
        self.image().topic(id(topic)).unwrap().partition(PartitionIndex(index)).unwrap()
    }
}
