//! The behaviour with a hanging disk, with little free space, and with a full disk.

use norn_env::{
    clock::{self, Duration},
    testing::{run, run_on_hanging_disk},
};

use kafka_protocol::messages::{
    DeleteTopicsRequest, FetchRequest, ProduceRequest, delete_topics_request::DeleteTopicState,
};
use norn_protocol::client::topic_name;

use crate::support::{Client, Node, TIMEOUT, batch, fetch_request, produce_request};

const REQUEST_TIMED_OUT: i16 = 7;
const KAFKA_STORAGE_ERROR: i16 = 56;

/// Produces one large record. Returns the error code and the offset.
async fn produce(client: &mut Client, timeout_ms: i32) -> (i16, i64) {
    let records = batch(&["v".repeat(100_000).as_str()]);
    let request = produce_request("t", 0, -1, records).with_timeout_ms(timeout_ms);
    let response = client.ask(9, &request).await;
    let partition = &response.responses[0].partition_responses[0];
    (partition.error_code, partition.base_offset)
}

async fn delete_topic(client: &mut Client) {
    let topic = DeleteTopicState::default().with_name(Some(topic_name("t")));
    let delete = DeleteTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
    assert_eq!(client.ask(6, &delete).await.responses[0].error_code, 0);
}

async fn leader_epoch(client: &mut Client) -> i32 {
    client.metadata("t").await.topics[0].partitions[0].leader_epoch
}

#[test]
fn a_hanging_disk_is_reported_and_its_producers_get_a_timeout() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().to_owned();
    run_on_hanging_disk(move |disk| async move {
        let node = Node::start(&path, &[("log.dir.stall.timeout.ms", "2000")]).await;
        let mut client = node.connect().await;
        client.create_topic("t", 1, &[]).await;
        assert_eq!(produce(&mut client, 1000).await, (0, 0));
        let epoch = leader_epoch(&mut client).await;
        disk.hang(&path.join("t-0"));
        for _ in 0..3 {
            let before = clock::now();
            assert_eq!(produce(&mut client, 1000).await.0, REQUEST_TIMED_OUT);
            let after = clock::now() - before;
            assert!(after < Duration::from_millis(1500), "answered after {after:?}");
        }
        assert_eq!(node.metric("norn_stalled_partitions"), Some(1));
        assert!(node.monitor.health().unwrap_err().contains("1 partitions wait for a disk"));
        disk.go_on();

        // The records of the requests that timed out are in the log.
        assert_eq!(produce(&mut client, 1000).await, (0, 4));
        assert_eq!(node.monitor.health(), Ok(()));
        assert_eq!(leader_epoch(&mut client).await, epoch, "there is no other replica to lead");
        node.stop().await;
    });
}

#[test]
fn a_topic_on_a_hanging_disk_can_be_deleted() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().to_owned();
    run_on_hanging_disk(move |disk| async move {
        let node = Node::start(&path, &[]).await;
        let mut client = node.connect().await;
        client.create_topic("t", 1, &[]).await;
        disk.hang(&path.join("t-0"));
        let mut producer = node.connect().await;
        producer.send(9, &produce_request("t", 0, -1, batch(&["v"]))).await;
        clock::sleep(Duration::from_millis(100)).await;

        let before = clock::now();
        delete_topic(&mut client).await;
        let response = producer.receive::<ProduceRequest>(9).await.unwrap();
        assert_eq!(response.responses[0].partition_responses[0].error_code, 6, "NOT_LEADER_OR_FOLLOWER");
        assert!(clock::now() - before < Duration::from_secs(1));
        disk.go_on();
        node.stop().await;
    });
}

#[test]
fn a_fetch_whose_second_verification_hangs_ends_with_the_leadership() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().to_owned();
    run_on_hanging_disk(move |disk| async move {
        let node = Node::start(&path, &[]).await;
        let mut client = node.connect().await;
        client.create_topic("t", 1, &[]).await;
        assert_eq!(produce(&mut client, 1000).await, (0, 0));

        // The Fetch finds the record, waits for more, and then verifies the record again.
        let mut consumer = node.connect().await;
        consumer.send(12, &fetch_request("t", 0, 1000).with_min_bytes(500_000)).await;
        clock::sleep(Duration::from_millis(500)).await;
        disk.hang(&path.join("t-0"));
        clock::sleep(Duration::from_secs(2)).await;

        let before = clock::now();
        delete_topic(&mut client).await;
        let response = consumer.receive::<FetchRequest>(12).await.unwrap();
        assert_ne!(response.responses[0].partitions[0].error_code, 0);
        assert!(clock::now() - before < Duration::from_secs(1));
        disk.go_on();
        node.stop().await;
    });
}

#[test]
fn after_a_full_disk_has_space_again_its_partitions_lead_in_a_new_epoch() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().to_owned();
    run_on_hanging_disk(move |disk| async move {
        // Without a minimum of free space, producers are only rejected when the disk is full.
        let node = Node::start(&path, &[("log.dir.min.free.bytes", "0")]).await;
        let mut client = node.connect().await;
        client.create_topic("t", 1, &[]).await;
        assert_eq!(produce(&mut client, 1000).await, (0, 0));
        let epoch = leader_epoch(&mut client).await;
        // Wait until the broker has allocated its reserve file.
        clock::sleep(Duration::from_secs(2)).await;
        disk.fill(&path);
        assert_eq!(produce(&mut client, 1000).await.0, KAFKA_STORAGE_ERROR);
        assert!(node.monitor.health().is_err());

        // The metadata log still works, since it uses the reserve.
        client.create_topic("u", 1, &[]).await;
        disk.free_space();
        let deadline = clock::now() + TIMEOUT;
        let offset = loop {
            match produce(&mut client, 1000).await {
                (0, offset) => break offset,
                _ => assert!(clock::now() < deadline, "the partition is still offline"),
            }
            clock::sleep(Duration::from_millis(100)).await;
        };
        assert_eq!(offset, 1);
        assert!(leader_epoch(&mut client).await > epoch);
        while let Err(reason) = node.monitor.health() {
            assert!(clock::now() < deadline, "{reason}");
            clock::sleep(Duration::from_millis(100)).await;
        }
        node.stop().await;
    });
}

#[test]
fn producers_are_rejected_if_the_free_space_is_below_the_minimum() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().to_owned();
    run(move || async move {
        let node = Node::start(&path, &[("log.dir.min.free.bytes", &i64::MAX.to_string())]).await;
        let mut client = node.connect().await;
        client.create_topic("t", 1, &[]).await;
        let deadline = clock::now() + TIMEOUT;
        while node.monitor.health().is_ok() {
            assert!(clock::now() < deadline, "the space is not measured");
            clock::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(produce(&mut client, 1000).await.0, KAFKA_STORAGE_ERROR);
        assert!(node.monitor.health().unwrap_err().contains("1 data directories have too little free space"));
        node.stop().await;
    });
}
