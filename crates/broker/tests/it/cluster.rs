//! Three brokers in this process form a cluster.

use std::{fmt::Debug, net::SocketAddr, path::Path};

use kafka_protocol::messages::{
    CreateTopicsRequest, DescribeQuorumRequest, ElectLeadersRequest, FetchRequest, InitProducerIdRequest,
    MetadataResponse,
    create_topics_request::CreatableTopic,
    describe_quorum_request::{PartitionData, TopicData},
    describe_quorum_response::{self, ReplicaState},
    elect_leaders_response::PartitionResult,
    fetch_request::{FetchPartition, FetchTopic},
};
use norn_env::{
    clock,
    disk::{Disk, Open},
    net::Port,
};
use norn_protocol::{
    batch::BatchOptions,
    client::topic_name,
    types::{ProducerEpoch, ProducerId, Sequence},
};

use crate::support::{Node, TIMEOUT, batch, batch_with, fetch_request, run};

const KAFKA_STORAGE_ERROR: i16 = 56;
const NOT_LEADER_OR_FOLLOWER: i16 = 6;

/// Addresses for the voters of a cluster. They have a loopback address of their own: on 127.0.0.1, another test's connection may
/// take the port of a node that is down.
pub fn voters() -> String {
    let [a, b, ..] = norn_env::rand::uuid_bytes();
    let ports: Vec<Port> =
        (0..3).map(|_| Port::bind(SocketAddr::from(([127, a, b, 2], 0))).unwrap()).collect();
    let voters = ports.iter().enumerate().map(|(at, port)| format!("{}@{}", at + 1, port.local_addr()));
    voters.collect::<Vec<_>>().join(",")
}

async fn start(root: &Path, voters: &str, id: usize) -> Node {
    // The end of a process closes its ports. Within this one, the tasks of a stopped node are dropped a little later.
    let (_, address) = voters.split(',').nth(id - 1).unwrap().split_once('@').unwrap();
    eventually(async || Port::bind(address.parse().unwrap()).map(drop), Result::is_ok).await;
    let id = id.to_string();
    let settings = [("node.id", id.as_str()), ("controller.quorum.voters", voters)];
    Node::start(&root.join(&id), &settings).await
}

/// Starts three brokers. Any of them can be asked for anything.
async fn start_three(root: &Path, voters: &str) -> Vec<Node> {
    let (one, two, three) =
        futures::join!(start(root, voters, 1), start(root, voters, 2), start(root, voters, 3));
    let nodes = vec![one, two, three];
    for node in &nodes {
        wait_for_metadata(node, "t", |metadata| metadata.brokers.len() == 3).await;
    }
    nodes
}

async fn create_replicated(node: &Node, name: &str, partitions: i32) {
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(partitions)
        .with_replication_factor(-1);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
    let response = node.connect().await.ask(7, &request).await;
    assert_eq!(response.topics[0].error_code, 0, "{:?}", response.topics[0].error_message);
    assert_eq!(response.topics[0].replication_factor, 3);
}

/// Produces one record with `acks=all` to the partition's leader, whichever it is by then. Returns its offset.
///
/// A leader that is deposed may reject a record that its successor has. So each record comes from an idempotent producer of its own.
async fn produce(nodes: &[Node], topic: &str, partition: i32, value: &str) -> i64 {
    let [a, b, c, d, ..] = norn_env::rand::uuid_bytes();
    let options = BatchOptions {
        producer_id: ProducerId(u32::from_be_bytes([a, b, c, d]).into()),
        producer_epoch: ProducerEpoch(0),
        base_sequence: Sequence(0),
        ..BatchOptions::default()
    };
    let records = batch_with(&[value], options);
    let deadline = clock::now() + TIMEOUT;
    loop {
        for node in nodes {
            let response = node.connect().await.produce(topic, partition, records.clone()).await;
            let response = &response.responses[0].partition_responses[0];
            if response.error_code == 0 {
                return response.base_offset;
            }
        }
        assert!(clock::now() < deadline, "no leader accepts a record");
        clock::sleep(clock::Duration::from_millis(20)).await;
    }
}

#[test]
fn each_of_three_nodes_creates_topics_and_all_know_them() {
    run(|root| async move {
        let nodes = start_three(&root, &voters()).await;
        for (at, node) in nodes.iter().enumerate() {
            node.connect().await.create_topic(&format!("t{at}"), 3, &[]).await;
        }
        for node in &nodes {
            wait_for_metadata(node, "t1", |all| {
                (all.brokers.len(), all.topics[0].partitions.len()) == (3, 3)
            })
            .await;
        }
        for node in nodes {
            node.stop().await;
        }
    });
}

#[test]
fn producer_ids_are_unique_and_need_no_controller_for_a_while() {
    run(|root| async move {
        let mut nodes = start_three(&root, &voters()).await;
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        let mut ids = std::collections::BTreeSet::new();
        let mut take_ids = async |node: &Node, count| {
            let mut client = node.connect().await;
            for _ in 0..count {
                let response = client.ask(4, &request).await;
                assert!(response.error_code == 0 && ids.insert(response.producer_id.0), "{response:?}");
            }
        };
        take_ids(&nodes[1], 1).await;
        take_ids(&nodes[0], 950).await;

        // The request for the next block came before this one.
        create_replicated(&nodes[0], "t", 1).await;
        nodes.truncate(1);
        take_ids(&nodes[0], 1_000).await;
    });
}

#[test]
fn records_are_replicated_and_survive_the_end_of_any_node() {
    run(|root| async move {
        let mut nodes = start_three(&root, &voters()).await;
        create_replicated(&nodes[0], "t", 3).await;
        for value in 0..5 {
            for partition in 0..3 {
                assert_eq!(produce(&nodes, "t", partition, &format!("{value}")).await, value);
            }
        }
        drop(nodes.remove(0));
        for partition in 0..3 {
            assert_eq!(produce(&nodes, "t", partition, "after").await, 5);
        }
        drop(nodes);
    });
}

/// Asks until the response `is_expected`. A node answers from its own image, which may be behind, and on a busy machine the quorum may
/// have an election at any time.
pub async fn eventually<T: Debug>(mut ask: impl AsyncFnMut() -> T, is_expected: impl Fn(&T) -> bool) {
    let deadline = clock::now() + TIMEOUT;
    loop {
        let response = ask().await;
        if is_expected(&response) {
            return;
        }
        assert!(clock::now() < deadline, "{response:?}");
        clock::sleep(clock::Duration::from_millis(20)).await;
    }
}

/// Waits until the node's metadata of the topic `is_expected`.
async fn wait_for_metadata(node: &Node, topic: &str, is_expected: impl Fn(&MetadataResponse) -> bool) {
    eventually(async || node.connect().await.metadata(topic).await, is_expected).await;
}

/// Waits until the given number of replicas of the topic's first partition are in sync.
async fn wait_for_isr(node: &Node, topic: &str, replicas: usize) {
    wait_for_metadata(node, topic, |metadata| {
        metadata.topics[0].partitions.first().is_some_and(|first| first.isr_nodes.len() == replicas)
    })
    .await;
}

/// The leader of the first partition of `t`.
async fn leader(node: &Node) -> i32 {
    node.connect().await.metadata("t").await.topics[0].partitions[0].leader_id.0
}

/// Requests preferred leaders for all partitions. Returns the error codes by topic, of partitions that needed an election.
async fn elect_preferred(node: &Node) -> Vec<Vec<i16>> {
    let request = ElectLeadersRequest::default().with_topic_partitions(None).with_timeout_ms(30_000);
    let topics = node.connect().await.ask(2, &request).await.replica_election_results;
    let codes =
        |partitions: Vec<PartitionResult>| partitions.iter().map(|result| result.error_code).collect();
    topics.into_iter().map(|topic| codes(topic.partition_result)).collect()
}

#[test]
fn a_leader_gets_a_corrupt_record_from_another_replica() {
    run(|root| async move {
        let voters = voters();
        let mut nodes = start_three(&root, &voters).await;
        create_replicated(&nodes[0], "t", 1).await;
        for value in 0..5 {
            produce(&nodes, "t", 0, &format!("{value}")).await;
        }
        let corrupted = leader(&nodes[0]).await as usize;
        nodes.remove(corrupted - 1).stop().await;
        let disk = Disk::open(&root.join(corrupted.to_string())).unwrap();
        let file = disk.open_file("t-0/00000000000000000000.log", Open::Write).await.unwrap();
        let whole = file.read_at(0, file.len().await.unwrap() as usize).await.unwrap();
        // The last byte of the second of five equal batches.
        let at = whole.len() as u64 / 5 * 2 - 1;
        file.write_at(at, vec![b"!".as_slice().into()]).await.unwrap();
        file.sync_data().await.unwrap();
        nodes.insert(corrupted - 1, start(&root, &voters, corrupted).await);
        wait_for_isr(&nodes[0], "t", 3).await;
        assert_eq!(elect_preferred(&nodes[0]).await, [[0]]);

        let node = &nodes[corrupted - 1];
        eventually(async || leader(node).await, |leader| *leader == corrupted as i32).await;
        let deadline = clock::now() + TIMEOUT;
        for offset in 0..5 {
            loop {
                let fetched = node.connect().await.ask(12, &fetch_request("t", offset, 0)).await;
                match fetched.responses[0].partitions[0].error_code {
                    0 => break,
                    // Consumers try again. The leader may just have learned that it is one.
                    KAFKA_STORAGE_ERROR | NOT_LEADER_OR_FOLLOWER => {
                        assert!(clock::now() < deadline, "offset {offset}")
                    }
                    code => panic!("offset {offset}: {code}"),
                }
            }
        }
        assert_eq!(leader(node).await, corrupted as i32);
        assert_eq!(file.read_at(0, whole.len()).await.unwrap(), whole);
        for node in nodes {
            node.stop().await;
        }
    });
}

#[test]
fn a_preferred_leader_is_elected_on_request() {
    run(|root| async move {
        let voters = voters();
        let mut nodes = start_three(&root, &voters).await;
        create_replicated(&nodes[0], "t", 1).await;
        let preferred = leader(&nodes[0]).await;
        nodes.remove(preferred as usize - 1).stop().await;
        produce(&nodes, "t", 0, "meanwhile").await;
        eventually(async || leader(&nodes[0]).await, |leader| *leader != preferred).await;

        let successor = leader(&nodes[0]).await;
        nodes.push(start(&root, &voters, preferred as usize).await);
        wait_for_isr(&nodes[0], "t", 3).await;
        assert_eq!(leader(&nodes[0]).await, successor);
        assert_eq!(elect_preferred(&nodes[0]).await, [[0]]);
        assert_eq!(produce(&nodes, "t", 0, "after").await, 1);
        assert_eq!(leader(&nodes[0]).await, preferred);
        assert!(elect_preferred(&nodes[0]).await.is_empty());
        for node in nodes {
            node.stop().await;
        }
    });
}

#[test]
fn a_broker_without_a_replica_says_at_once_that_it_does_not_lead() {
    run(|root| async move {
        let voters = voters();
        let nodes = start_three(&root, &voters).await;
        nodes[0].connect().await.create_topic("t", 1, &[]).await;
        let leader = leader(&nodes[0]).await;
        for (_, node) in (1..).zip(&nodes).filter(|(id, _)| *id != leader) {
            wait_for_isr(node, "t", 1).await;
            let mut client = node.connect().await;
            let began = clock::now();
            let fetched = client.ask(12, &fetch_request("t", 0, 30_000)).await;
            assert_eq!(fetched.responses[0].partitions[0].error_code, NOT_LEADER_OR_FOLLOWER);
            assert_eq!(fetched.responses[0].partitions[0].current_leader.leader_id.0, leader);
            assert!(clock::now() - began < clock::Duration::from_secs(10));
        }
        for node in nodes {
            node.stop().await;
        }
    });
}

async fn describe_quorum(node: &Node) -> describe_quorum_response::PartitionData {
    let request = DescribeQuorumRequest::default().with_topics(vec![
        TopicData::default()
            .with_topic_name(topic_name("__cluster_metadata"))
            .with_partitions(vec![PartitionData::default()]),
    ]);
    node.connect().await.ask(2, &request).await.topics.remove(0).partitions.remove(0)
}

#[test]
fn each_node_names_the_leaders_of_partitions_and_of_the_quorum() {
    run(|root| async move {
        let nodes = start_three(&root, &voters()).await;
        create_replicated(&nodes[0], "t", 1).await;
        produce(&nodes, "t", 0, "one").await;
        let leader = nodes[0].connect().await.metadata("t").await.topics[0].partitions[0].leader_id;
        // A follower would serve the Fetch itself.
        nodes[0].connect().await.create_topic("single", 1, &[]).await;
        produce(&nodes, "single", 0, "one").await;

        let metadata = nodes[0].connect().await.metadata("single").await;
        let only_replica = metadata.topics[0].partitions[0].leader_id;
        let part = FetchPartition::default().with_partition_max_bytes(1_000);
        let topic =
            FetchTopic::default().with_topic_id(metadata.topics[0].topic_id).with_partitions(vec![part]);
        let fetch = FetchRequest::default().with_max_bytes(1_000).with_topics(vec![topic]);
        for (node, id) in nodes.iter().zip(1..) {
            wait_for_isr(node, "single", 1).await;
            let fetched = node.connect().await.ask(16, &fetch).await;
            let partition = &fetched.responses[0].partitions[0];
            if only_replica.0 == id {
                assert_eq!((partition.error_code, fetched.node_endpoints.len()), (0, 0));
            } else {
                assert_eq!((partition.error_code, partition.current_leader.leader_id), (6, only_replica));
                assert_eq!(fetched.node_endpoints[0].node_id, only_replica);
            }

            let produced = node.connect().await.produce("t", 0, batch(&["two"])).await;
            let partition = &produced.responses[0].partition_responses[0];
            if leader.0 != id {
                assert_eq!((partition.error_code, partition.current_leader.leader_id), (6, leader));
                assert_eq!(produced.node_endpoints[0].node_id, leader);
            }
        }
        eventually(
            async || futures::future::join_all(nodes.iter().map(describe_quorum)).await,
            |all| {
                all.iter().all(|quorum| {
                    let following = quorum.current_voters.iter().filter(|voter| voter.log_end_offset > 1);
                    quorum.leader_id.0 > 0 && quorum.leader_id == all[0].leader_id && following.count() == 3
                })
            },
        )
        .await;
        for node in nodes {
            node.stop().await;
        }
    });
}

#[test]
fn a_node_with_an_empty_disk_follows_again_and_bootstraps_no_other_cluster() {
    run(|root| async move {
        let voters = voters();
        let mut nodes = start_three(&root, &voters).await;
        create_replicated(&nodes[0], "t", 1).await;
        produce(&nodes, "t", 0, "before").await;
        nodes.pop().unwrap().stop().await;
        assert_eq!(produce(&nodes, "t", 0, "meanwhile").await, 1);

        let empty = tempfile::tempdir().unwrap();
        nodes.push(start(empty.path(), &voters, 3).await);
        wait_for_isr(&nodes[2], "t", 3).await;

        // First the new directory has no vote. Then it gets that of the lost one.
        let ids = |replicas: &[ReplicaState]| {
            replicas.iter().map(|replica| replica.replica_id.0).collect::<Vec<_>>()
        };
        eventually(
            async || describe_quorum(&nodes[0]).await,
            |quorum| {
                let has_leader = quorum.error_code == 0;
                let voters = &quorum.current_voters;
                assert!(!has_leader || ids(voters) == [1, 2, 3], "{voters:?}");
                has_leader
                    && quorum.observers.is_empty()
                    && voters.iter().all(|voter| voter.log_end_offset >= 0)
            },
        )
        .await;

        // The other copies are gone with their brokers, but a majority of the voters is there.
        nodes.remove(0).stop().await;
        assert_eq!(produce(&nodes, "t", 0, "after").await, 2);
        drop(nodes);
    });
}
