//! Logs that cannot be opened or fail later: their metrics, and the clean-shutdown marker.

use crate::support::{Node, TIMEOUT, batch, run};
use norn_env::{
    clock,
    disk::{Disk, Open},
};

const KAFKA_STORAGE_ERROR: i16 = 56;

/// Waits until the metrics contain these numbers of partitions, leaders and offline replicas.
async fn wait_for_counts(node: &Node, expected: [i64; 3]) {
    let metric = |name: &str| node.metric(&format!("kafka_server_replicamanager_{name}"));
    let counts = || ["partitioncount", "leadercount", "offlinereplicacount"].map(metric);
    let deadline = clock::now() + TIMEOUT;
    while counts() != expected.map(Some) && clock::now() < deadline {
        clock::sleep(clock::Duration::from_millis(10)).await;
    }
    assert_eq!(counts(), expected.map(Some));
}

#[test]
fn an_open_log_that_fails_is_offline_and_has_no_leader() {
    run(|root| async move {
        let node = Node::start(&root, &[]).await;
        let mut client = node.connect().await;
        client.create_topic("t", 3, &[("segment.bytes", "1048576")]).await;
        wait_for_counts(&node, [3, 3, 0]).await;

        // A directory with the name of the log's next segment makes its creation fail.
        let disk = Disk::open(&root).unwrap();
        disk.create_dir_all("t-1/00000000000000000001.log").await.unwrap();
        let large = "x".repeat(300_000);
        for error in [0, KAFKA_STORAGE_ERROR] {
            let response = client.produce("t", 1, batch(&[large.as_str()])).await;
            assert_eq!(response.responses[0].partition_responses[0].error_code, error);
        }
        wait_for_counts(&node, [3, 2, 1]).await;
        node.stop().await;
    });
}

#[test]
fn a_log_that_cannot_be_opened_is_counted_once_and_does_not_prevent_a_clean_shutdown() {
    run(|root| async move {
        let node = Node::start(&root, &[]).await;
        node.connect().await.create_topic("t", 3, &[]).await;
        node.stop().await;
        let disk = Disk::open(&root).unwrap();
        let segment = "t-1/00000000000000000000.log";
        disk.remove(segment).await.unwrap();
        disk.create_dir_all(segment).await.unwrap();

        let node = Node::start(&root, &[]).await;
        wait_for_counts(&node, [3, 2, 1]).await;
        node.stop().await;
        assert!(disk.open_file(".norn-clean-shutdown", Open::Read).await.is_ok());
    });
}
