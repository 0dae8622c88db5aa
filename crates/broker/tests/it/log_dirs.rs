//! DescribeLogDirs agrees with the contents of the disks.

use std::collections::BTreeMap;

use crate::support::{Client, Node, batch, run_on_real_disk};
use kafka_protocol::messages::{
    ApiKey, DeleteTopicsRequest, DescribeLogDirsRequest, ProduceResponse,
    describe_log_dirs_response::DescribeLogDirsResult,
};
use norn_protocol::{client::topic_name, versions};

const KAFKA_STORAGE_ERROR: i16 = 56;

async fn describe(client: &mut Client) -> Vec<DescribeLogDirsResult> {
    let version = versions::range(ApiKey::DescribeLogDirs).unwrap().max;
    let response = client.ask(version, &DescribeLogDirsRequest::default().with_topics(None)).await;
    assert_eq!(response.error_code, 0);
    response.results
}

fn log_sizes(dir: &DescribeLogDirsResult) -> BTreeMap<String, i64> {
    let mut sizes = BTreeMap::new();
    for topic in &dir.topics {
        for partition in &topic.partitions {
            assert_eq!((partition.offset_lag, partition.is_future_key), (0, false));
            let name = format!("{}-{}", topic.name.as_str(), partition.partition_index);
            assert!(sizes.insert(name, partition.partition_size).is_none(), "a duplicate");
        }
    }
    sizes
}

#[test]
fn each_directory_contains_its_logs_with_their_sizes() {
    let root = tempfile::tempdir().unwrap();
    let dirs = [root.path().join("a"), root.path().join("b")];
    let log_dirs = format!("{},{}", dirs[0].display(), dirs[1].display());
    let path = dirs[0].clone();
    norn_env::testing::run(move || async move {
        let node = Node::start(&path, &[("log.dirs", &log_dirs)]).await;
        let mut client = node.connect().await;
        client.create_topic("t", 4, &[]).await;
        let records = batch(&["some value", "another"]);
        for (partition, count) in [(0, 1), (1, 3)] {
            for _ in 0..count {
                client.produce("t", partition, records.clone()).await;
            }
        }

        let described = describe(&mut client).await;
        let paths: Vec<&str> = described.iter().map(|dir| dir.log_dir.as_str()).collect();
        assert_eq!(paths, dirs.each_ref().map(|dir| dir.to_str().unwrap()));
        for dir in &described {
            assert_eq!((dir.error_code, log_sizes(dir).len()), (0, 2), "{dir:?}");
            assert!(dir.usable_bytes > 0 && dir.total_bytes >= dir.usable_bytes, "{dir:?}");
        }

        let sizes: BTreeMap<String, i64> = described.iter().flat_map(log_sizes).collect();
        let len = records.len() as i64;
        let expected = [("t-0", len), ("t-1", 3 * len), ("t-2", 0), ("t-3", 0)];
        assert_eq!(sizes, expected.map(|(name, size)| (name.to_owned(), size)).into());
        node.stop().await;
    });
}

#[test]
#[allow(clippy::disallowed_methods, reason = "breaks the real disk")]
fn a_missing_directory_has_a_storage_error_and_the_other_still_works() {
    run_on_real_disk(|path| async move {
        let kept = path.join("kept");
        let lost = path.join("lost");
        let dirs = format!("{},{}", kept.display(), lost.display());
        let settings = [("log.dirs", dirs.as_str())];
        let node = Node::start(&path, &settings).await;
        node.connect().await.create_topic("t", 4, &[]).await;
        node.stop().await;
        std::fs::rename(&lost, path.join("elsewhere")).unwrap();
        std::fs::write(&lost, b"").unwrap();

        let node = Node::start(&path, &settings).await;
        let described = describe(&mut node.connect().await).await;
        let [kept_now, lost_now] = described.as_slice() else { panic!("{described:?}") };
        assert_eq!((kept_now.error_code, log_sizes(kept_now).len()), (0, 2));
        assert_eq!(
            (lost_now.error_code, lost_now.log_dir.as_str()),
            (KAFKA_STORAGE_ERROR, lost.to_str().unwrap())
        );
        assert_eq!((lost_now.topics.len(), lost_now.total_bytes, lost_now.usable_bytes), (0, -1, -1));
        node.stop().await;
    });
}

#[test]
#[allow(clippy::disallowed_methods, reason = "an operator moves a log")]
fn a_moved_log_keeps_what_follows_a_corrupt_record_and_leaves_nothing_behind() {
    run_on_real_disk(|path| async move {
        let dirs = [path.join("a"), path.join("b")];
        let log_dirs = format!("{},{}", dirs[0].display(), dirs[1].display());
        let settings = [("log.dirs", log_dirs.as_str())];
        let node = Node::start(&path, &settings).await;
        let mut client = node.connect().await;
        client.create_topic("t", 1, &[]).await;
        for value in ["first", "second", "third"] {
            client.produce("t", 0, batch(&[value])).await;
        }
        node.stop().await;
        let from = dirs.iter().position(|dir| dir.join("t-0").exists()).unwrap();
        let former = dirs[from].join("t-0");
        let now = dirs[1 - from].join("t-0");
        std::fs::rename(&former, &now).unwrap();
        let segment = now.join("00000000000000000000.log");
        let mut bytes = std::fs::read(&segment).unwrap();
        bytes[70] ^= 1;
        std::fs::write(&segment, bytes).unwrap();
        // Without it, the log is scanned.
        std::fs::remove_file(now.join("00000000000000000000.index")).unwrap();

        let node = Node::start(&path, &settings).await;
        let mut client = node.connect().await;
        let base_offset =
            |response: ProduceResponse| response.responses[0].partition_responses[0].base_offset;
        assert_eq!(base_offset(client.produce("t", 0, batch(&["fourth"])).await), 3);
        let delete = DeleteTopicsRequest::default().with_timeout_ms(30_000);
        let deleted = client.ask(1, &delete.with_topic_names(vec![topic_name("t")])).await;
        assert_eq!(deleted.responses[0].error_code, 0);
        // Its log goes where the first one was, if that directory has none.
        client.create_topic("t", 2, &[]).await;
        for partition in 0..2 {
            assert_eq!(base_offset(client.produce("t", partition, batch(&["new"])).await), 0);
        }
        node.stop().await;
    });
}
