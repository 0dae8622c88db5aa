//! The APIs of transaction coordinators.

use kafka_protocol::messages::{
    add_partitions_to_txn_request::{AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction},
    *,
};
use norn_protocol::{ErrorCode, client::topic_name};

use super::{MISSING, Run, TOPIC, str_bytes, versions_of};
use crate::txn_coordinator::{Session, id};

pub async fn all(run: &mut Run) {
    let mut session = Session::start(&run.node, "every version").await;
    add_partitions(run, &mut session).await;
    for version in versions_of(ApiKey::AddOffsetsToTxn) {
        run.ask(version, "empty", AddOffsetsToTxnRequest::default()).await;
        let stale = AddOffsetsToTxnRequest::default()
            .with_transactional_id(session.id.clone())
            .with_producer_id(session.producer_id)
            .with_producer_epoch(session.epoch + 1);
        assert_eq!(run.ask(version, "stale", stale).await.unwrap().error_code, fenced(version));
    }
    for version in versions_of(ApiKey::EndTxn) {
        run.ask(version, "empty", EndTxnRequest::default()).await;
        assert_eq!(session.add(TOPIC, &[0]).await, None);
        let stale = session.end_request(true).with_producer_epoch(session.epoch + 1);
        assert_eq!(run.ask(version, "stale", stale).await.unwrap().error_code, fenced(version));
        let epoch = session.epoch;
        assert_eq!(session.end(version, true).await, None);
        assert_eq!(session.epoch, epoch + i16::from(version >= 5));
    }
    for version in versions_of(ApiKey::DescribeTransactions) {
        let ids = vec![session.id.clone(), id(""), id(MISSING)];
        let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
        assert_eq!(
            run.ask(version, "some", request).await.unwrap().transaction_states[0].producer_id,
            session.producer_id
        );
    }
    for version in versions_of(ApiKey::ListTransactions) {
        run.ask(version, "all", ListTransactionsRequest::default()).await;
        let request = ListTransactionsRequest::default().with_state_filters(vec![str_bytes("Lost")]);
        assert_eq!(
            run.ask(version, "unknown", request).await.unwrap().unknown_state_filters,
            [str_bytes("Lost")]
        );
    }
}

fn fenced(version: i16) -> i16 {
    if version >= 2 { ErrorCode::ProducerFenced } else { ErrorCode::InvalidProducerEpoch }.code()
}

async fn add_partitions(run: &mut Run, session: &mut Session) {
    assert_eq!(session.add(TOPIC, &[0]).await, None);
    let topic = |name, partitions: &[i32]| {
        AddPartitionsToTxnTopic::default().with_name(topic_name(name)).with_partitions(partitions.to_vec())
    };
    let unknown = [ErrorCode::OperationNotAttempted.code(), ErrorCode::UnknownTopicOrPartition.code()];
    for version in versions_of(ApiKey::AddPartitionsToTxn) {
        run.ask(version, "empty", AddPartitionsToTxnRequest::default()).await;
        let (request, expected) = match version {
            ..=3 => (session.add_request(TOPIC, &[0, 9]), unknown),
            _ => {
                let verified = AddPartitionsToTxnTransaction::default()
                    .with_transactional_id(session.id.clone())
                    .with_producer_id(session.producer_id)
                    .with_producer_epoch(session.epoch)
                    .with_verify_only(true)
                    .with_topics(vec![topic(TOPIC, &[0, 1])]);
                (
                    AddPartitionsToTxnRequest::default().with_transactions(vec![verified]),
                    [0, ErrorCode::TransactionAbortable.code()],
                )
            }
        };
        let response = run.ask(version, "some", request).await.unwrap();
        let batched = response.results_by_transaction.iter().flat_map(|result| &result.topic_results);
        let results = batched
            .chain(&response.results_by_topic_v3_and_below)
            .flat_map(|topic| &topic.results_by_partition);
        assert_eq!(
            results.map(|result| result.partition_error_code).collect::<Vec<_>>(),
            expected,
            "version {version}"
        );
    }
}
