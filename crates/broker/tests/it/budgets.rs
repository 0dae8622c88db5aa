//! The memory that clients can use: a client that never reads its responses, and producers for a hanging disk, delay no
//! others.

use std::path::Path;

use bytes::Bytes;
use kafka_protocol::{
    messages::{
        DescribeLogDirsRequest, FetchRequest, FindCoordinatorRequest, GroupId, HeartbeatRequest,
        MetadataRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest,
        metadata_request::MetadataRequestTopic,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
    },
    protocol::Request,
};
use norn_env::{
    clock::{self, Duration},
    task,
    testing::run_on_hanging_disk,
};
use norn_protocol::{
    batch::{BatchOptions, Record, build_batch},
    client::{encode_request, topic_name},
};

use crate::support::{
    Client, FEW_OPEN_FILES, Node, TIMEOUT, batch, fetch_request, produce_request, run, str_bytes,
};

const REQUEST_TIMED_OUT: i16 = 7;

fn used(node: &Node, class: &str, dir: &str) -> i64 {
    let name = format!("norn_budget_used_bytes{{class=\"{class}\",log_directory=\"{dir}\"}}");
    node.metric(&name).expect("each budget has a metric")
}

async fn wait_until(mut is_so: impl FnMut() -> bool, what: &str) {
    let deadline = clock::now() + TIMEOUT;
    while !is_so() {
        assert!(clock::now() < deadline, "{what}");
        clock::sleep(Duration::from_millis(10)).await;
    }
}

/// Sends many requests, and reads the responses only when the broker makes no more of them.
async fn ask_without_reading<R: Request>(node: &Node, version: i16, request: &R) {
    const REQUESTS: usize = 500;
    let mut other = node.connect().await;
    other.send(version, request).await;
    let len = other.receive_frame().await.unwrap().len() as i64;
    assert!(len > 10_000, "{len} bytes are too few to fill the budget");
    let mut silent = node.connect().await;
    for _ in 0..REQUESTS {
        silent.send(version, request).await;
    }
    wait_until(|| used(node, "responses", "") >= len, "its responses are charged").await;

    // The queued responses, those in the write buffer, and those that exceed the limits.
    let bound = (2 << 20) + 3 * len;
    for _ in 0..100 {
        let used = used(node, "responses", "");
        assert!(used <= bound, "{used} bytes, responses have {len}");
        clock::sleep(Duration::from_millis(5)).await;
    }

    // Other clients are not delayed, and no response is lost.
    other.ask(version, request).await;
    for _ in 0..REQUESTS {
        silent.receive::<R>(version).await.unwrap();
    }
    wait_until(|| used(node, "responses", "") == 0, "all memory is released").await;
}

#[test]
fn a_client_that_never_reads_uses_bounded_memory() {
    run(|path| async move {
        let node = Node::start(&path, &[FEW_OPEN_FILES]).await;
        let mut client = node.connect().await;
        client.create_topic("t", 1000, &[]).await;
        // One response is ready at once, the other waits for a coordinator.
        ask_without_reading(&node, 12, &MetadataRequest::default().with_topics(None)).await;
        commit_all(&mut client).await;
        let all = OffsetFetchRequest::default().with_group_id(GroupId(str_bytes("g"))).with_topics(None);
        ask_without_reading(&node, 5, &all).await;
        node.stop().await;
    });
}

/// Commits an offset for each partition of the topic `t`, as the group `g`.
async fn commit_all(client: &mut Client) {
    let partitions = (0..1000).map(|index| {
        let partition = OffsetCommitRequestPartition::default().with_partition_index(index);
        partition.with_committed_offset(7).with_committed_metadata(Some(str_bytes("some metadata")))
    });
    let topic =
        OffsetCommitRequestTopic::default().with_name(topic_name("t")).with_partitions(partitions.collect());
    let request =
        OffsetCommitRequest::default().with_group_id(GroupId(str_bytes("g"))).with_topics(vec![topic]);
    let find = FindCoordinatorRequest::default().with_key(str_bytes("g"));
    let deadline = clock::now() + TIMEOUT;
    loop {
        client.ask(3, &find).await;
        let response = client.ask(8, &request).await;
        if response.topics[0].partitions.iter().all(|partition| partition.error_code == 0) {
            return;
        }
        assert!(clock::now() < deadline, "{:?}", response.topics[0].partitions[0]);
        clock::sleep(Duration::from_millis(50)).await;
    }
}

/// A Produce request with one batch of about `len` bytes.
fn large(topic: &str, partition: i32, len: usize) -> ProduceRequest {
    let record = Record { value: Some(Bytes::from(vec![7; len])), ..Record::default() };
    produce_request(topic, partition, 1, build_batch(&[record], BatchOptions::default()).unwrap())
}

fn error_of(response: &kafka_protocol::messages::ProduceResponse) -> i16 {
    response.responses[0].partition_responses[0].error_code
}

/// Starts a broker with two data directories, each with one partition. Returns the path of the second directory.
async fn start_on_two(path: &Path) -> (Node, Client, std::path::PathBuf) {
    let dirs = [path.join("a"), path.join("b")];
    let log_dirs = format!("{},{}", dirs[0].display(), dirs[1].display());
    // This gives each directory 256 KiB for records.
    let settings = [("log.dirs", log_dirs.as_str()), ("queued.max.request.bytes", "1048576")];
    let node = Node::start(path, &settings).await;
    let mut client = node.connect().await;
    client.create_topic("t", 2, &[]).await;
    (node, client, dirs[1].clone())
}

#[test]
fn a_hanging_disk_delays_only_its_own_producers() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().to_owned();
    run_on_hanging_disk(move |disk| async move {
        let (node, mut client, hung) = start_on_two(&path).await;
        let label = hung.display().to_string();
        let b = client.ask(1, &DescribeLogDirsRequest::default().with_topics(None)).await;
        let b = partition_in(&b, &label);
        let a = 1 - b;
        disk.hang(&hung);

        let mut producers = vec![];
        for at in 0..20 {
            let producer = node.connect().await;
            // Small requests, large ones, and some larger than the budget.
            let len = [1000, 100_000, 300_000][at % 3];
            producers.push(task::spawn("producer", producer.ask_or_be_closed(9, large("t", b, len))));
        }

        let bound = 256 << 10;
        wait_until(|| used(&node, "data", &label) == bound, "the disk's budget is exhausted").await;
        // Meanwhile, other requests are served, including large records for the other disk and large requests without
        // records.
        let before = clock::now();
        let topics = (0..1000)
            .map(|at| MetadataRequestTopic::default().with_name(Some(topic_name(&format!("none-{at}")))));
        let long = MetadataRequest::default()
            .with_topics(Some(topics.collect()))
            .with_allow_auto_topic_creation(false);
        for _ in 0..20 {
            assert_eq!(client.metadata("t").await.topics.len(), 1);
            assert_eq!(client.ask(12, &long).await.topics.len(), 1000);
            for len in [5000, 200_000] {
                assert_eq!(error_of(&client.ask(9, &large("t", a, len)).await), 0);
            }
        }
        assert!(clock::now() - before < Duration::from_secs(1), "{:?}", clock::now() - before);

        // The producers for the hanging disk with small requests get a timeout. Those whose large requests were not read are
        // disconnected. Then their memory is released.
        let mut timed_out = 0;
        for producer in producers {
            let response = producer.await.unwrap();
            timed_out += i32::from(response.is_ok_and(|response| error_of(&response) == REQUEST_TIMED_OUT));
        }
        assert!(timed_out >= 7, "{timed_out} got a timeout");
        disk.go_on();
        wait_until(|| used(&node, "data", &label) == 0, "all memory is released").await;

        let mut late = node.connect().await;
        assert_eq!(error_of(&late.produce("t", b, batch(&["v"])).await), 0);
        node.stop().await;
    });
}

fn partition_in(described: &kafka_protocol::messages::DescribeLogDirsResponse, dir: &str) -> i32 {
    let dir = described.results.iter().find(|one| one.log_dir.as_str() == dir).unwrap();
    dir.topics[0].partitions[0].partition_index
}

#[test]
fn a_produce_releases_its_memory_once_its_records_are_written() {
    run(|path| async move {
        let node = Node::start(&path, &[]).await;
        let label = path.display().to_string();
        let mut client = node.connect().await;
        client.create_topic("t", 1, &[]).await;
        client.create_topic("long", 1, &[("retention.ms", "-1")]).await;
        for _ in 0..8 {
            assert_eq!(error_of(&client.ask(9, &large("long", 0, 900_000)).await), 0);
        }
        wait_until(|| used(&node, "data", &label) == 0, "the memory of those requests is released").await;

        // The response to the Produce waits behind an unread one, which exceeds the buffers of the socket.
        let mut everything = fetch_request("long", 0, 0).with_max_bytes(1 << 24);
        everything.topics[0].partitions[0].partition_max_bytes = 1 << 24;
        let mut producer = node.connect().await;
        producer.send(12, &everything).await;
        let whole = encode_request(2, 9, Some("test"), &large("t", 0, 200_000)).unwrap();
        producer.send_bytes(whole.slice(..100_000)).await;
        wait_until(|| used(&node, "data", &label) >= 200_000, "the request is charged").await;
        producer.send_bytes(whole.slice(100_000..)).await;
        wait_until(|| used(&node, "data", &label) == 0, "the request's memory is released").await;

        let fetched = producer.receive::<FetchRequest>(12).await.unwrap();
        let records = fetched.responses[0].partitions[0].records.as_ref();
        assert!(records.is_some_and(|records| records.len() > 7_000_000));
        assert_eq!(error_of(&producer.receive::<ProduceRequest>(9).await.unwrap()), 0);
        node.stop().await;
    });
}

#[test]
fn a_heartbeat_does_not_wait_for_other_small_requests() {
    run(|path| async move {
        // This gives 4 KiB to small requests, and 16 KiB to records.
        let node = Node::start(&path, &[("queued.max.request.bytes", "32768")]).await;
        let label = path.display().to_string();
        let mut client = node.connect().await;
        client.create_topic("t", 1, &[]).await;

        // A large Produce without its end. It is not too slow, so it may keep the budget for records for a minute.
        let mut slow = node.connect().await;
        let whole = encode_request(1, 9, Some("test"), &large("t", 0, 20_000)).unwrap();
        slow.send_bytes(whole.slice(..whole.len() - 1000)).await;
        wait_until(|| used(&node, "data", &label) == 16 << 10, "the budget for records is exhausted").await;

        // A small Produce waits for that budget, and meanwhile uses the whole budget for small requests.
        let mut small = node.connect().await;
        small.send(9, &large("t", 0, 5000)).await;
        let is_exhausted = || used(&node, "requests", "") >= 4 << 10;
        wait_until(is_exhausted, "the budget for small requests is exhausted").await;
        client.ask(4, &HeartbeatRequest::default().with_group_id(GroupId(str_bytes("g")))).await;
        assert!(is_exhausted(), "the heartbeat waited for the end of the Produce");
        slow.send_bytes(whole.slice(whole.len() - 1000..)).await;
        for mut producer in [slow, small] {
            assert_eq!(error_of(&producer.receive::<ProduceRequest>(9).await.unwrap()), 0);
        }
        node.stop().await;
    });
}
