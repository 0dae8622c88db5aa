//! DescribeTransactions (key 65, KIP-664): the state of transactional ids that this broker coordinates.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::messages::{
    describe_transactions_response::{TopicData, TransactionState},
    DescribeTransactionsRequest, DescribeTransactionsResponse, ProducerId, TopicName,
};
use norn_core::{
    acl::{Operation, Resource},
    txn::Transaction,
};
use norn_env::clock::Instant;
use norn_protocol::ErrorCode;

use super::{
    group::COORDINATOR_TIMEOUT,
    strings::{shared_str, str_bytes},
    Access, Call, Yielder,
};
use crate::{
    coordinator::{await_response, TxnCoordinators, TxnMachine},
    server::Reply,
};

pub(super) async fn handle(
    call: Call,
    request: DescribeTransactionsRequest,
    transactions: &Arc<TxnCoordinators>,
) -> Reply {
    let (responder, transactions, deadline) =
        (call.responder(), transactions.clone(), call.received + COORDINATOR_TIMEOUT);
    let access = call.access.clone();
    Reply::Pending(Box::pin(async move {
        let (mut states, mut seen, mut yielder) = (vec![], BTreeSet::new(), Yielder::default());
        for id in request.transactional_ids {
            yielder.tick().await;
            // Repetitions would multiply a long description.
            let name = shared_str(&id);
            if seen.insert(name.clone()) {
                let state = match find(&access, &transactions, name, deadline).await {
                    Ok(txn) => described(&access, &txn),
                    Err(error) => TransactionState::default().with_error_code(error.code()),
                };
                states.push(state.with_transactional_id(id));
            }
        }
        responder.respond(&DescribeTransactionsResponse::default().with_transaction_states(states))
    }))
}

async fn find(
    access: &Access,
    transactions: &TxnCoordinators,
    id: Arc<str>,
    deadline: Instant,
) -> Result<Transaction, ErrorCode> {
    access.check(Operation::Describe, Resource::transactional_id(&id)).await?;
    if id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    let coordinator = transactions.coordinators.of(&id)?;
    let response =
        coordinator.query(deadline, move |state: &TxnMachine| state.core.describe(&id).cloned()).await?;
    await_response(response, deadline).await??.ok_or(ErrorCode::TransactionalIdNotFound)
}

fn described(access: &Access, txn: &Transaction) -> TransactionState {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (topic, index) in txn.partitions.iter() {
        topics.entry(topic).or_default().push(index.0);
    }
    topics.retain(|name, _| access.permits(Operation::Describe, Resource::topic(name)));
    let topic = |(name, indexes)| {
        TopicData::default().with_topic(TopicName(str_bytes(name))).with_partitions(indexes)
    };
    TransactionState::default()
        .with_transaction_state(str_bytes(txn.state.name()))
        .with_transaction_timeout_ms(txn.timeout_ms)
        .with_transaction_start_time_ms(txn.started_at.0)
        .with_producer_id(ProducerId(txn.producer.id.0))
        .with_producer_epoch(txn.producer.epoch.0)
        .with_topics(topics.into_iter().map(topic).collect())
}
