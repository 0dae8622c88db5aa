//! Clients before Kafka 0.11: the limits of their fetches, the memory for conversions, and records that they cannot get.

use std::{collections::BTreeSet, path::PathBuf};

use bytes::Bytes;
use norn_env::{
    clock::{self, Duration},
    disk::{Disk, Open},
};
use norn_protocol::{
    batch::{BatchOptions, message_set::Format},
    compression::Compression,
    types::Offset,
};

use crate::support::{
    Client, Node, TIMEOUT, batch, batch_with,
    old_client::{OldFetch, OldFetched, messages},
    produce_request, run,
};

const CORRUPT_MESSAGE: i16 = 2;
const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const MESSAGE_TOO_LARGE: i16 = 10;
const INVALID_RECORD: i16 = 87;

/// Runs a test with a broker that has the topic `t` with three partitions, and its data directory.
fn with_node<F: Future<Output = ()>>(
    settings: &'static [(&'static str, &'static str)],
    test: impl FnOnce(Node, Client, PathBuf) -> F + Send + 'static,
) {
    run(move |path| async move {
        let node = Node::start(&path, settings).await;
        let mut client = node.connect().await;
        client.create_topic("t", 3, &[]).await;
        test(node, client, path).await;
    });
}

/// Overwrites the beginning of the log of `t-0`.
async fn overwrite(path: &std::path::Path, bytes: Bytes) {
    let disk = Disk::open(path).unwrap();
    let file = disk.open_file("t-0/00000000000000000000.log", Open::Write).await.unwrap();
    file.write_at(0, vec![bytes]).await.unwrap();
}

#[test]
fn a_first_message_beyond_the_limit_is_truncated_before_version_3() {
    with_node(&[], |node, mut client, _| async move {
        let large = "x".repeat(500);
        let zstd = BatchOptions { compression: Compression::Zstd, ..Default::default() };
        for partition in 0..2 {
            client.produce("t", partition, batch_with(&["a", &large, "b"], zstd)).await;
        }

        let fetch =
            |version, offsets| OldFetch { partition_max_bytes: 50, ..OldFetch::new(version, "t", offsets) };
        // The limit is for messages, so a larger batch keeps no partition from the client.
        for fetched in client.old_fetch(fetch(2, &[0, 0])).await {
            assert_eq!((fetched.offsets(), fetched.is_truncated), (vec![0], false));
        }

        let truncated = OldFetched { is_truncated: true, ..Default::default() };
        assert_eq!(client.old_fetch(fetch(2, &[0, 1])).await[1], truncated);
        let fetched = client.old_fetch(fetch(3, &[1, 1])).await;
        assert_eq!((&fetched[0].messages, &fetched[1]), (&vec![(1, large.into())], &OldFetched::default()));
        let fetched = client.old_fetch(OldFetch { max_bytes: 1, ..OldFetch::new(3, "t", &[0, 0]) }).await;
        assert_eq!((fetched[0].offsets(), fetched[1].offsets()), (vec![0], vec![]));
        assert_eq!(node.metric("kafka_server_brokertopicmetrics_fetchmessageconversions_total"), Some(5));
        node.stop().await;
    });
}

#[test]
fn each_partition_gets_its_turn_in_full_responses() {
    with_node(&[("fetch.max.bytes", "1024")], |node, mut client, _| async move {
        for partition in 0..3 {
            client.produce("t", partition, batch(&["x".repeat(400).as_str(); 4])).await;
        }
        let mut served = BTreeSet::new();
        let deadline = clock::now() + TIMEOUT;
        while served.len() < 3 {
            assert!(clock::now() < deadline, "only {served:?} are served");
            let fetched = client.old_fetch(OldFetch::new(2, "t", &[0, 0, 0])).await;
            assert_eq!(fetched.iter().map(|partition| partition.messages.len()).sum::<usize>(), 1);
            assert!(
                fetched.iter().all(|partition| !partition.is_truncated),
                "the client's limit is not exceeded"
            );
            served.extend(fetched.iter().position(|partition| !partition.messages.is_empty()));
        }
        node.stop().await;
    });
}

#[test]
fn consumers_that_never_read_use_bounded_memory_and_delay_no_other() {
    with_node(&[("queued.max.request.bytes", "8388608")], |node, mut client, _| async move {
        let value = "x".repeat(20_000);
        for _ in 0..3 {
            client.produce("t", 0, batch(&[value.as_str(); 20])).await;
        }

        let fetch = OldFetch { partition_max_bytes: 50 << 20, ..OldFetch::new(2, "t", &[0]) };
        let used = || node.metric("norn_budget_used_bytes{class=\"responses\",log_directory=\"\"}").unwrap();
        // A response has a quarter of the 4 MiB for responses, or one message while those are in use.
        let mut silent = vec![];
        let mut short_responses = 0;
        while short_responses < 12 {
            assert!(silent.len() < 60, "{} bytes are in use", used());
            let mut consumer = node.connect().await;
            for _ in 0..50 {
                consumer.send_old_fetch(fetch).await;
            }
            silent.push(consumer);
            let count = client.old_fetch(fetch).await[0].messages.len();
            assert!((1..=26).contains(&count), "{count} messages");
            short_responses += usize::from(count == 1);
        }
        assert!(used() < 10 << 20, "{} bytes are in use", used());
        drop(silent);
        node.stop().await;
    });
}

#[test]
fn the_read_continues_behind_batches_without_messages_and_waits_at_their_end() {
    with_node(&[], |node, mut client, path| async move {
        // No client may write control batches, so they replace others of the same length.
        let mut markers = vec![];
        for offset in 0..3 {
            client.produce("t", 0, batch(&["a"])).await;
            let leader_epoch = client.metadata("t").await.topics[0].partitions[0].leader_epoch;
            let leader_epoch = norn_protocol::LeaderEpoch(leader_epoch);
            let options = BatchOptions {
                base_offset: Offset(offset),
                leader_epoch,
                control: true,
                ..Default::default()
            };
            markers.extend_from_slice(&batch_with(&["a"], options));
        }
        overwrite(&path, markers.into()).await;

        let fetch = OldFetch { partition_max_bytes: 80, wait_ms: 200, ..OldFetch::new(2, "t", &[0]) };
        let before = clock::now();
        assert_eq!(client.old_fetch(fetch).await, [OldFetched::default()]);
        assert!(clock::now() - before >= Duration::from_millis(200));
        let fetch = OldFetch { wait_ms: 100_000, ..fetch };
        client.send_old_fetch(fetch).await;
        node.connect().await.produce("t", 0, batch(&["b"])).await;
        assert_eq!(client.receive_old_fetch(fetch).await[0].messages, [(3, "b".into())]);
        assert_eq!(client.old_fetch(OldFetch { wait_ms: 0, ..fetch }).await[0].offsets(), [3]);
        node.stop().await;
    });
}

#[test]
fn a_corrupt_batch_gets_no_new_crc() {
    with_node(&[], |node, mut client, path| async move {
        let mut stored = batch(&["a"]).to_vec();
        client.produce("t", 0, stored.clone().into()).await;
        client.produce("t", 0, batch(&["b"])).await;
        let value_at = stored.len() - 2;
        stored[value_at] ^= 1;
        overwrite(&path, stored.into()).await;
        let fetched = client.old_fetch(OldFetch::new(1, "t", &[0])).await;
        assert_eq!(fetched, [OldFetched { error: CORRUPT_MESSAGE, ..Default::default() }]);
        assert_eq!(node.metric("norn_corrupt_batches_total"), Some(1));
        assert_eq!(client.old_fetch(OldFetch::new(1, "t", &[1])).await[0].offsets(), [1]);
        node.stop().await;
    });
}

#[test]
fn message_sets_obey_the_rules_of_their_topic() {
    with_node(&[("message.max.bytes", "300000")], |node, mut client, _| async move {
        let set = |len: usize| messages(&batch(&["x".repeat(len).as_str()]), Format::V0);
        assert_eq!(client.old_produce(1, "t", &set(100_000)).await, (0, 0));
        for len in [150_000, 1_000_000] {
            assert_eq!(client.old_produce(1, "t", &set(len)).await.0, MESSAGE_TOO_LARGE);
        }
        let mut flipped = set(1).to_vec();
        *flipped.last_mut().unwrap() ^= 1;
        assert_eq!(client.old_produce(1, "t", &flipped).await.0, CORRUPT_MESSAGE);
        assert_eq!(client.old_produce(2, "t", &batch(&["a batch"])).await, (0, 1));
        let response = client.ask(3, &produce_request("t", 0, -1, set(100))).await;
        assert_eq!(response.responses[0].partition_responses[0].error_code, INVALID_RECORD);
        assert_eq!(node.metric("kafka_server_brokertopicmetrics_producemessageconversions_total"), Some(1));
        node.stop().await;
    });
}

#[test]
fn a_failed_log_gives_an_error_upon_which_old_clients_retry() {
    with_node(&[("log.segment.bytes", "1048576")], |node, mut client, path| async move {
        // A directory with the name of the log's next segment makes its creation fail.
        Disk::open(&path).unwrap().create_dir_all("t-0/00000000000000000001.log").await.unwrap();
        let set = messages(&batch(&["x".repeat(300_000).as_str()]), Format::V1);
        for error in [0, NOT_LEADER_OR_FOLLOWER] {
            assert_eq!(client.old_produce(2, "t", &set).await.0, error);
        }
        assert_eq!(client.old_fetch(OldFetch::new(3, "t", &[0])).await[0].error, NOT_LEADER_OR_FOLLOWER);
        assert_eq!(client.old_list_offsets("t", -1).await.0, NOT_LEADER_OR_FOLLOWER);
        node.stop().await;
    });
}
