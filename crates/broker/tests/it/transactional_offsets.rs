//! Offsets within transactions, in each version of TxnOffsetCommit, and from producers that may not commit them.

use std::path::Path;
use std::time::Duration;

use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, FindCoordinatorRequest, GroupId, OffsetFetchRequest, TxnOffsetCommitRequest,
    offset_fetch_request::OffsetFetchRequestTopic,
    txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
};
use norn_env::clock;
use norn_protocol::{ErrorCode, client::topic_name};

use crate::support::{Node, TIMEOUT, run, str_bytes};
use crate::txn_coordinator::Session;

const SETTINGS: &[(&str, &str)] = &[("transaction.state.log.num.partitions", "1")];

/// The producer with the transactional id "p", which commits offsets of the group "g" for the topic "t".
struct Producer {
    session: Session,
}

fn group() -> GroupId {
    GroupId(str_bytes("g"))
}

async fn start(dir: &Path) -> (Node, Producer) {
    let node = Node::start(dir, SETTINGS).await;
    let mut client = node.connect().await;
    client.create_topic("t", 1, &[]).await;
    let find = FindCoordinatorRequest::default().with_key(str_bytes("g"));
    assert_eq!(client.ask_patiently(3, &find, |response| response.error_code).await.0, None);
    let producer = Producer { session: Session::start(&node, "p").await };
    (node, producer)
}

impl Producer {
    async fn add_offsets(&mut self) {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.session.id.clone())
            .with_producer_id(self.session.producer_id)
            .with_producer_epoch(self.session.epoch)
            .with_group_id(group());
        let (error, _) = self.session.client.ask_patiently(3, &request, |response| response.error_code).await;
        assert_eq!(error, None);
    }

    fn offsets(&self, offset: i64) -> TxnOffsetCommitRequest {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let partitions = vec![partition.clone(), partition.with_partition_index(99)];
        let topic =
            TxnOffsetCommitRequestTopic::default().with_name(topic_name("t")).with_partitions(partitions);
        TxnOffsetCommitRequest::default()
            .with_transactional_id(self.session.id.clone())
            .with_group_id(group())
            .with_producer_id(self.session.producer_id)
            .with_producer_epoch(self.session.epoch)
            .with_topics(vec![topic])
    }

    async fn send(&mut self, version: i16, request: TxnOffsetCommitRequest) -> Option<ErrorCode> {
        let (error, response) = self
            .session
            .client
            .ask_patiently(version, &request, |response| response.topics[0].partitions[0].error_code)
            .await;
        assert_eq!(response.topics[0].partitions[1].error_code, ErrorCode::UnknownTopicOrPartition.code());
        error
    }

    async fn end(&mut self, version: i16, is_commit: bool) {
        assert_eq!(self.session.end(version, is_commit).await, None);
    }

    /// The committed offset; `None` if it is unstable.
    async fn fetch(&mut self, require_stable: bool) -> Option<i64> {
        let topic =
            OffsetFetchRequestTopic::default().with_name(topic_name("t")).with_partition_indexes(vec![0]);
        let request = OffsetFetchRequest::default()
            .with_group_id(group())
            .with_topics(Some(vec![topic]))
            .with_require_stable(require_stable);
        let (_, response) =
            self.session.client.ask_patiently(7, &request, |response| response.error_code).await;
        let partition = &response.topics[0].partitions[0];
        (partition.error_code != ErrorCode::UnstableOffsetCommit.code()).then_some(partition.committed_offset)
    }

    async fn stable_offset(&mut self) -> i64 {
        let deadline = clock::now() + TIMEOUT;
        loop {
            if let Some(offset) = self.fetch(true).await {
                return offset;
            }
            assert!(clock::now() < deadline, "the offset stays unstable");
            clock::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[test]
fn offsets_of_each_version_are_unstable_until_their_transaction_ends() {
    run(|path| async move {
        let (node, mut producer) = start(&path).await;
        let mut committed = -1;
        for (version, is_commit) in (0..=5).flat_map(|version| [(version, true), (version, false)]) {
            if version < 5 {
                producer.add_offsets().await;
            }
            assert_eq!(
                producer.send(version, producer.offsets(committed + 1)).await,
                None,
                "version {version}"
            );
            assert_eq!((producer.fetch(true).await, producer.fetch(false).await), (None, Some(committed)));
            producer.end(version, is_commit).await;
            committed += i64::from(is_commit);
            assert_eq!(producer.stable_offset().await, committed, "version {version}");
        }
        assert_eq!(producer.send(5, producer.offsets(100)).await, None);
        node.stop().await;

        let node = Node::start(&path, SETTINGS).await;
        producer.session.client = node.connect().await;
        assert_eq!((producer.fetch(true).await, producer.fetch(false).await), (None, Some(committed)));
        producer.end(5, true).await;
        assert_eq!(producer.stable_offset().await, 100);
        node.stop().await;
    });
}

#[test]
fn offsets_outside_of_a_transaction_and_those_of_zombies_are_rejected() {
    run(|path| async move {
        let (node, mut producer) = start(&path).await;
        assert_eq!(producer.send(3, producer.offsets(1)).await, Some(ErrorCode::InvalidTxnState));
        assert_eq!(producer.send(4, producer.offsets(1)).await, Some(ErrorCode::TransactionAbortable));
        producer.add_offsets().await;
        let of_no_group = producer.offsets(2).with_group_id(GroupId::default());
        assert_eq!(producer.send(3, of_no_group).await, Some(ErrorCode::InvalidGroupId));

        let of_no_member =
            producer.offsets(2).with_generation_id_or_member_epoch(3).with_member_id(str_bytes("gone"));
        assert_eq!(producer.send(3, of_no_member).await, Some(ErrorCode::IllegalGeneration));
        assert_eq!(producer.fetch(true).await, Some(-1));
        let of_zombie = producer.offsets(3);
        assert_eq!(producer.send(3, of_zombie.clone()).await, None);
        producer.session.init(600_000).await;
        assert_eq!(producer.send(3, of_zombie).await, Some(ErrorCode::InvalidProducerEpoch));
        assert_eq!(producer.stable_offset().await, -1);
        node.stop().await;
    });
}
