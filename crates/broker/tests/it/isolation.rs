//! Transactions as a partition has them: verification, `read_committed`, aborts without the coordinator, and corrupt markers.

use std::{path::Path, time::Duration};

use kafka_protocol::messages::{
    DescribeProducersRequest, FetchRequest, ListOffsetsRequest, ProduceRequest, WriteTxnMarkersRequest,
    describe_producers_request::TopicRequest,
    fetch_response::PartitionData,
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic},
};
use norn_env::clock;
use norn_protocol::{
    ErrorCode,
    batch::{BatchIter, BatchOptions},
    client::topic_name,
    types::{ProducerEpoch, ProducerId, Sequence},
};

use crate::support::{
    Client, Node, TIMEOUT, batch, batch_with, fetch_request, produce_request, run, run_on_real_disk,
};
use crate::txn_coordinator::Session;

const SETTINGS: &[(&str, &str)] =
    &[("transaction.state.log.num.partitions", "1"), ("transaction.max.timeout.ms", "600000")];
/// The Produce versions of the first and the second protocol.
const VERIFIES: i16 = 11;
const ADDS: i16 = 12;

/// The producer with the transactional id "p", which writes to the only partition of "t".
struct Producer {
    session: Session,
    sequence: i32,
}

async fn start(dir: &Path) -> (Node, Producer) {
    let node = Node::start(dir, SETTINGS).await;
    node.connect().await.create_topic("t", 1, &[]).await;
    let producer = Producer { session: Session::start(&node, "p").await, sequence: 0 };
    (node, producer)
}

impl Producer {
    fn options(&self, transactional: bool) -> BatchOptions {
        BatchOptions {
            producer_id: ProducerId(self.session.producer_id.0),
            producer_epoch: ProducerEpoch(self.session.epoch),
            base_sequence: Sequence(self.sequence),
            transactional,
            ..BatchOptions::default()
        }
    }

    /// A request with the next batch, of one record.
    fn next(&self, transactional: bool) -> ProduceRequest {
        let records = batch_with(&["value"], self.options(transactional));
        produce_request("t", 0, -1, records).with_transactional_id(Some(self.session.id.clone()))
    }

    async fn send(&mut self, version: i16, request: ProduceRequest) -> Option<ErrorCode> {
        let (error, _) = self
            .session
            .client
            .ask_patiently(version, &request, |response| {
                response.responses[0].partition_responses[0].error_code
            })
            .await;
        self.sequence += i32::from(error.is_none());
        error
    }

    /// Begins a transaction with one record.
    async fn begin(&mut self, version: i16) {
        if version < ADDS {
            assert_eq!(self.session.add("t", &[0]).await, None);
        }
        let request = self.next(true);
        assert_eq!(self.send(version, request).await, None);
    }

    /// Ends the transaction, and waits for its marker.
    async fn end(&mut self, version: i16, is_commit: bool) {
        let before = latest(&mut self.session.client, 0).await;
        let end_version = if version < ADDS { 4 } else { 5 };
        assert_eq!(self.session.end(end_version, is_commit).await, None);
        if version >= ADDS {
            self.sequence = 0;
        }
        let marker = self.session.client.ask(12, &fetch_request("t", before, 100_000)).await;
        assert_eq!(offsets(&marker.responses[0].partitions[0]), [before]);
    }
}

fn committed(offset: i64, wait_ms: i32) -> FetchRequest {
    fetch_request("t", offset, wait_ms).with_isolation_level(1)
}

async fn fetch(client: &mut Client, request: FetchRequest) -> PartitionData {
    client.ask(12, &request).await.responses.remove(0).partitions.remove(0)
}

/// The base offsets of the fetched batches.
fn offsets(read: &PartitionData) -> Vec<i64> {
    BatchIter::new(read.records.as_deref().unwrap_or_default())
        .map(|batch| batch.unwrap().0.base_offset.0)
        .collect()
}

fn aborted(read: &PartitionData) -> Vec<i64> {
    read.aborted_transactions.iter().flatten().map(|aborted| aborted.first_offset).collect()
}

async fn list_offset(client: &mut Client, isolation_level: i8, timestamp: i64) -> i64 {
    let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default().with_name(topic_name("t")).with_partitions(vec![partition]);
    let request =
        ListOffsetsRequest::default().with_isolation_level(isolation_level).with_topics(vec![topic]);
    let found = client.ask(7, &request).await.topics.remove(0).partitions.remove(0);
    assert_eq!(found.error_code, 0);
    found.offset
}

async fn latest(client: &mut Client, isolation_level: i8) -> i64 {
    list_offset(client, isolation_level, -1).await
}

/// Changes the segment of a stopped broker, and removes the snapshots that describe it.
#[allow(clippy::disallowed_methods, reason = "corrupts a real file")]
fn change_segment(dir: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let segment = dir.join("t-0/00000000000000000000.log");
    let mut bytes = std::fs::read(&segment).unwrap();
    change(&mut bytes);
    std::fs::write(&segment, bytes).unwrap();
    let files = std::fs::read_dir(dir.join("t-0")).unwrap().map(|entry| entry.unwrap().path());
    for snapshot in files.filter(|path| path.extension().is_some_and(|extension| extension == "snapshot")) {
        std::fs::remove_file(snapshot).unwrap();
    }
}

#[test]
fn read_committed_ends_at_an_open_transaction_and_names_aborted_ones_also_after_a_restart() {
    for version in [VERIFIES, ADDS] {
        run_on_real_disk(move |dir| async move {
            let (mut node, mut producer) = start(&dir).await;
            for is_commit in [false, true, false] {
                producer.begin(version).await;
                producer.end(version, is_commit).await;
            }
            producer.begin(version).await;
            producer.session.client.produce("t", 0, batch(&["outside"])).await;

            // From memory, from a snapshot, and from the log.
            for round in 0..3 {
                let client = &mut node.connect().await;
                let read = fetch(client, committed(0, 0)).await;
                assert_eq!((offsets(&read), aborted(&read)), (vec![0, 1, 2, 3, 4, 5], vec![0, 4]));
                assert_eq!((read.last_stable_offset, read.high_watermark), (6, 8));
                assert_eq!(aborted(&fetch(client, committed(2, 0)).await), [4]);
                assert!(offsets(&fetch(client, committed(6, 0)).await).is_empty());

                let read = fetch(client, fetch_request("t", 4, 0)).await;
                assert_eq!((offsets(&read), read.aborted_transactions), (vec![4, 5, 6, 7], None));
                assert_eq!((latest(client, 1).await, latest(client, 0).await), (6, 8));
                node.stop().await;
                if round == 1 {
                    change_segment(&dir, |_| {});
                }
                node = Node::start(&dir, SETTINGS).await;
            }
            node.stop().await;
        });
    }
}

#[test]
fn a_marker_ends_the_long_poll_of_a_session_and_shows_its_records_to_searches() {
    run(|dir| async move {
        let (node, mut producer) = start(&dir).await;
        producer.begin(ADDS).await;
        let client = &mut node.connect().await;
        for timestamp in [0, -3] {
            assert_eq!(
                (list_offset(client, 1, timestamp).await, list_offset(client, 0, timestamp).await),
                (-1, 0)
            );
        }

        let session_id = client.ask(12, &committed(0, 0).with_session_epoch(0)).await.session_id;
        let unchanged =
            committed(0, 100_000).with_topics(vec![]).with_session_id(session_id).with_session_epoch(1);
        client.send(12, &unchanged).await;
        producer.end(ADDS, true).await;
        let response = client.receive::<FetchRequest>(12).await.unwrap();
        assert_eq!(offsets(&response.responses[0].partitions[0]), [0, 1]);
        assert_eq!(list_offset(client, 1, 0).await, 0);
        node.stop().await;
    });
}

#[test]
fn batches_that_no_marker_would_end_are_rejected() {
    run(|dir| async move {
        let (node, mut producer) = start(&dir).await;
        let first = producer.next(true);
        assert_eq!(producer.send(10, first.clone()).await, Some(ErrorCode::InvalidTxnState));
        assert_eq!(producer.send(11, first.clone()).await, Some(ErrorCode::TransactionAbortable));
        let error = producer.send(ADDS, first.with_transactional_id(None)).await;
        assert_eq!(error, Some(ErrorCode::TransactionalIdAuthorizationFailed));

        for (version, error) in
            [(VERIFIES, ErrorCode::TransactionAbortable), (ADDS, ErrorCode::InvalidProducerEpoch)]
        {
            producer.begin(version).await;
            let outside = producer.next(false);
            let late = producer.next(true);
            assert_eq!(producer.send(version, outside).await, Some(ErrorCode::InvalidTxnState));
            producer.end(version, false).await;
            assert_eq!(producer.send(version, late).await, Some(error));
        }
        let client = &mut producer.session.client;
        assert_eq!((latest(client, 1).await, latest(client, 0).await), (4, 4));
        node.stop().await;
    });
}

#[test]
fn the_second_batch_of_a_new_producer_does_not_overtake_its_first() {
    run(|dir| async move {
        let (node, mut producer) = start(&dir).await;
        let first = producer.next(true);
        producer.sequence = 1;
        let second = producer.next(true);
        assert_eq!(producer.send(ADDS, second.clone()).await, Some(ErrorCode::OutOfOrderSequenceNumber));
        for request in [first, second] {
            assert_eq!(producer.send(ADDS, request).await, None);
        }
        producer.end(ADDS, true).await;
        assert_eq!(offsets(&fetch(&mut producer.session.client, committed(0, 0)).await), [0, 1, 2]);
        node.stop().await;
    });
}

#[test]
fn batches_that_wait_for_a_verification_keep_their_order() {
    run(|dir| async move {
        let (node, mut producer) = start(&dir).await;
        for sequence in 0..5 {
            producer.sequence = sequence;
            let request = producer.next(true);
            producer.session.client.send(ADDS, &request).await;
        }
        for offset in 0..5 {
            let response = producer.session.client.receive::<ProduceRequest>(ADDS).await.unwrap();
            let partition = &response.responses[0].partition_responses[0];
            // On a very slow disk the verification times out, and then no later batch may pass.
            if offset == 0 && partition.error_code == ErrorCode::NotEnoughReplicas.code() {
                assert_eq!(latest(&mut node.connect().await, 0).await, 0);
                break;
            }
            assert_eq!((partition.error_code, partition.base_offset), (0, offset));
        }
        node.stop().await;
    });
}

#[test]
fn an_operator_finds_and_aborts_a_transaction_but_cannot_commit_it() {
    run(|dir| async move {
        let (node, mut producer) = start(&dir).await;
        producer.begin(ADDS).await;
        let Session { client, producer_id, epoch, .. } = &mut producer.session;
        let topic = TopicRequest::default().with_name(topic_name("t")).with_partition_indexes(vec![0]);
        let describe = DescribeProducersRequest::default().with_topics(vec![topic]);
        let topic =
            WritableTxnMarkerTopic::default().with_name(topic_name("t")).with_partition_indexes(vec![0, 9]);
        let marker = WritableTxnMarker::default()
            .with_producer_id(*producer_id)
            .with_producer_epoch(*epoch)
            .with_topics(vec![topic]);
        let invalid = ErrorCode::InvalidRequest.code();
        let unknown = ErrorCode::UnknownTopicOrPartition.code();
        for (is_commit, errors, state) in
            [(true, [invalid, invalid], (0, -1)), (false, [0, unknown], (-1, 0))]
        {
            let markers = vec![marker.clone().with_transaction_result(is_commit)];
            let response = client.ask(1, &WriteTxnMarkersRequest::default().with_markers(markers)).await;
            assert_eq!(
                response.markers[0].topics[0]
                    .partitions
                    .iter()
                    .map(|partition| partition.error_code)
                    .collect::<Vec<_>>(),
                errors
            );
            let described = client.ask(0, &describe).await;
            let active = &described.topics[0].partitions[0].active_producers[0];
            assert_eq!((active.current_txn_start_offset, active.coordinator_epoch), state);
        }
        assert_eq!(aborted(&fetch(client, committed(0, 0)).await), [0]);
        node.stop().await;
    });
}

#[test]
fn the_leader_aborts_a_transaction_that_no_coordinator_knows() {
    run_on_real_disk(|dir| async move {
        let (node, mut producer) = start(&dir).await;
        let request = producer.next(false);
        assert_eq!(producer.send(ADDS, request).await, None);
        node.stop().await;
        // The CRC does not cover offset, length and leader epoch, which stay.
        producer.sequence = 0;
        let forged = batch_with(&["value"], producer.options(true));
        change_segment(&dir, |bytes| bytes[16..].copy_from_slice(&forged[16..]));

        let node = Node::start(&dir, &[SETTINGS[0], ("transaction.max.timeout.ms", "1000")]).await;
        let read = fetch(&mut node.connect().await, committed(0, 100_000)).await;
        assert_eq!((offsets(&read), aborted(&read)), (vec![0, 1], vec![0]));
        let deadline = clock::now() + TIMEOUT;
        while node.metric("norn_hanging_transactions_aborted_total") != Some(1) {
            assert!(clock::now() < deadline, "the abort is not counted");
            clock::sleep(Duration::from_millis(10)).await;
        }
        node.stop().await;
    });
}

#[test]
fn a_corrupt_marker_makes_only_its_own_transaction_unreadable() {
    run_on_real_disk(|dir| async move {
        let (mut node, mut producer) = start(&dir).await;
        for is_commit in [true, false, true] {
            producer.begin(VERIFIES).await;
            producer.end(VERIFIES, is_commit).await;
        }
        // From the log, and then from a snapshot.
        for round in 0..2 {
            node.stop().await;
            if round == 0 {
                change_segment(&dir, |bytes| {
                    let end: usize = BatchIter::new(bytes).take(4).map(|batch| batch.unwrap().1.len()).sum();
                    bytes[end - 2] ^= 1;
                });
            }
            node = Node::start(&dir, SETTINGS).await;

            let client = &mut node.connect().await;
            assert_eq!(offsets(&fetch(client, committed(0, 0)).await), [0, 1]);
            assert_eq!(fetch(client, committed(2, 0)).await.error_code, ErrorCode::CorruptMessage.code());
            assert_eq!(offsets(&fetch(client, fetch_request("t", 2, 0)).await), [2]);
            let read = fetch(client, committed(4, 0)).await;
            assert_eq!((offsets(&read), aborted(&read)), (vec![4, 5], vec![]));
        }
        node.stop().await;
    });
}
