//! Client quotas. The rates are so small that no pause ends within a test, however slow the machine is.

use std::time::Duration;

use kafka_protocol::messages::{
    alter_client_quotas_request::{EntityData, EntryData, OpData},
    create_topics_request::CreatableTopic,
    metadata_request::MetadataRequestTopic,
    *,
};
use norn_env::clock;
use norn_protocol::{ErrorCode, client::topic_name};

use crate::support::{Client, Node, batch, fetch_request, produce_request, run, str_bytes};

const MINUTE_MS: i32 = 60_000;

/// Sets a quota of the default entity of a type, or removes it.
fn entry(kind: &str, key: &str, value: Option<f64>) -> EntryData {
    let entity = EntityData::default().with_entity_type(str_bytes(kind)).with_entity_name(None);
    let op = OpData::default().with_key(str_bytes(key)).with_value(value.unwrap_or(0.0));
    EntryData::default().with_entity(vec![entity]).with_ops(vec![op.with_remove(value.is_none())])
}

async fn alter(client: &mut Client, entries: Vec<EntryData>) -> Vec<Option<ErrorCode>> {
    let response = client.ask(1, &AlterClientQuotasRequest::default().with_entries(entries)).await;
    response.entries.iter().map(|entry| ErrorCode::try_from_code(entry.error_code)).collect()
}

async fn set(node: &Node, key: &str, value: Option<f64>) {
    assert_eq!(alter(&mut node.connect().await, vec![entry("user", key, value)]).await, [None]);
}

async fn assert_silent(client: &mut Client) {
    assert!(
        clock::timeout_at(clock::now() + Duration::from_millis(200), client.receive_frame()).await.is_err()
    );
}

#[test]
fn valid_entries_are_kept_across_a_restart_and_invalid_ones_are_not() {
    run(|dir| async move {
        let node = Node::start(&dir, &[]).await;
        let bytes = "consumer_byte_rate";
        let invalid = Some(ErrorCode::InvalidRequest);
        let twice = entry("client-id", bytes, Some(1.0));
        let entries =
            vec![twice.clone(), entry("ip", bytes, Some(1.0)), entry("user", bytes, Some(5.0)), twice];
        assert_eq!(alter(&mut node.connect().await, entries).await, [invalid, invalid, None, invalid]);
        node.stop().await;

        let node = Node::start(&dir, &[]).await;
        let described = node.connect().await.ask(1, &DescribeClientQuotasRequest::default()).await;
        let [only] = &described.entries.unwrap()[..] else { panic!("one entity has a quota") };
        assert_eq!((only.entity[0].entity_type.as_str(), &only.entity[0].entity_name), ("user", &None));
        assert_eq!((only.values[0].key.as_str(), only.values[0].value), (bytes, 5.0));
        node.stop().await;
    });
}

#[test]
fn a_producer_is_answered_at_once_and_then_paused_until_its_quota_changes() {
    run(|dir| async move {
        let node = Node::start(&dir, &[]).await;
        node.connect().await.create_topic("t", 1, &[]).await;
        for (acks, rate) in [(-1, 1.0), (0, 2.0)] {
            set(&node, "producer_byte_rate", Some(rate)).await;
            let mut client = node.connect().await;
            let value = "x".repeat(100_000);
            client.send(12, &produce_request("t", 0, acks, batch(&[&value]))).await;
            client.send(3, &ApiVersionsRequest::default()).await;
            if acks != 0 {
                let produced = client.receive::<ProduceRequest>(12).await.unwrap();
                assert_eq!(produced.responses[0].partition_responses[0].error_code, 0);
                assert!(produced.throttle_time_ms > 30 * MINUTE_MS, "{}", produced.throttle_time_ms);
            }
            assert_silent(&mut client).await;
            set(&node, "producer_byte_rate", None).await;
            assert_eq!(client.receive::<ApiVersionsRequest>(3).await.unwrap().throttle_time_ms, 0);
        }
        node.stop().await;
    });
}

#[test]
fn a_fetch_gets_one_batch_and_neither_pipelining_nor_a_new_connection_gets_more() {
    run(|dir| async move {
        let node = Node::start(&dir, &[]).await;
        let mut client = node.connect().await;
        let records = batch(&[&"x".repeat(1000)]);
        client.create_topic("t", 1, &[]).await;
        for _ in 0..3 {
            client.produce("t", 0, records.clone()).await;
        }
        set(&node, "consumer_byte_rate", Some(1.0)).await;
        for offset in 0..2 {
            client.send(12, &fetch_request("t", offset, 0)).await;
        }

        let fetched = client.receive::<FetchRequest>(12).await.unwrap();
        assert_eq!(fetched.responses[0].partitions[0].records.as_ref().unwrap().len(), records.len());
        assert!(fetched.throttle_time_ms > 30 * MINUTE_MS, "{}", fetched.throttle_time_ms);
        assert_silent(&mut client).await;
        let empty = node.connect().await.ask(12, &fetch_request("t", 1, 0)).await;
        assert!(empty.responses.is_empty() && empty.throttle_time_ms > 20 * MINUTE_MS, "{empty:?}");
        // A shutdown does not wait for the pause.
        node.stop().await;
    });
}

#[test]
fn request_time_pauses_a_client_for_at_most_a_window() {
    run(|dir| async move {
        let node = Node::start(&dir, &[("quota.window.size.seconds", "600")]).await;
        set(&node, "request_percentage", Some(1e-12)).await;
        let mut client = node.connect().await;
        // A simulated request may take no time.
        let mut throttle_time_ms = 0;
        for _ in 0..5 {
            if throttle_time_ms == 0 {
                throttle_time_ms = client.metadata("t").await.throttle_time_ms;
            }
        }
        assert!((5 * MINUTE_MS..=10 * MINUTE_MS).contains(&throttle_time_ms), "{throttle_time_ms}");
        node.stop().await;
    });
}

#[test]
fn mutations_beyond_the_quota_are_rejected_or_for_old_clients_delayed() {
    run(|dir| async move {
        let node = Node::start(&dir, &[]).await;
        set(&node, "controller_mutation_rate", Some(0.001)).await;
        let exceeded = ErrorCode::ThrottlingQuotaExceeded.code();
        for (name, version, validate_only, code, is_delayed) in [
            ("a", 7, false, 0, false),
            ("b", 7, true, 0, false),
            ("b", 7, false, exceeded, true),
            ("b", 5, false, 0, true),
        ] {
            let topic = CreatableTopic::default()
                .with_name(topic_name(name))
                .with_num_partitions(1)
                .with_replication_factor(1);
            let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
            let created = node.connect().await.ask(version, &request.with_validate_only(validate_only)).await;
            assert_eq!(
                (created.topics[0].error_code, created.throttle_time_ms > MINUTE_MS),
                (code, is_delayed)
            );
        }

        let delete =
            DeleteTopicsRequest::default().with_topic_names(vec![topic_name("a")]).with_timeout_ms(30_000);
        assert_eq!(node.connect().await.ask(5, &delete).await.responses[0].error_code, exceeded);
        let missing = MetadataRequestTopic::default().with_name(Some(topic_name("c")));
        let found =
            node.connect().await.ask(12, &MetadataRequest::default().with_topics(Some(vec![missing]))).await;
        assert_eq!(
            (found.topics[0].error_code, found.throttle_time_ms),
            (ErrorCode::LeaderNotAvailable.code(), 0)
        );
        node.stop().await;
    });
}

#[test]
fn an_address_gets_no_more_connections_than_its_rate() {
    run(|dir| async move {
        let node = Node::start(&dir, &[]).await;
        let entries = vec![entry("ip", "connection_creation_rate", Some(1.0))];
        assert_eq!(alter(&mut node.connect().await, entries).await, [None]);
        let began = clock::now();
        let mut responses = vec![];
        for _ in 0..20 {
            responses.push(node.connect().await.ask_or_be_closed(3, ApiVersionsRequest::default()));
        }
        let served = futures::future::join_all(responses).await.iter().flatten().count() as u64;
        assert!((1..=2 + (clock::now() - began).as_secs()).contains(&served), "{served}");
        node.stop().await;
    });
}
