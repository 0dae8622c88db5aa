//! DescribeTransactions (key 65, KIP-664): the state of transactional ids that this broker coordinates.

use std::{collections::BTreeMap, sync::Arc};

use kafka_protocol::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ProducerId, TopicName,
    describe_transactions_response::{TopicData, TransactionState},
};
use norn_coordinators::{
    coordinator::await_response,
    transactions::{TxnCoordinators, TxnMachine},
};
use norn_core::{
    acl::{Operation, Resource},
    txn::Transaction,
};
use norn_env::clock::Instant;
use norn_node::budgets::Budgets;
use norn_protocol::ErrorCode;

use super::{
    Access, Call,
    common::{
        coordinators::group::COORDINATOR_TIMEOUT,
        limits::listing::{Listing, RESPONSE_FULL},
        request::strings::{shared_str, str_bytes},
    },
};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: DescribeTransactionsRequest,
    transactions: &Arc<TxnCoordinators>,
    budgets: &Budgets,
) -> Reply {
    let responder = call.responder();
    let transactions = transactions.clone();
    let deadline = call.received + COORDINATOR_TIMEOUT;
    let access = call.access.clone();
    let mut states = Listing::new(responder, budgets);
    Reply::Pending(Box::pin(async move {
        for id in &request.transactional_ids {
            let failed = |error: ErrorCode| {
                TransactionState::default().with_transactional_id(id.clone()).with_error_code(error.code())
            };
            let state = async {
                match find(&access, &transactions, shared_str(id), deadline).await {
                    Ok(txn) => described(&access, &txn).with_transactional_id(id.clone()),
                    Err(error) => failed(error),
                }
            };
            states.add(state, || failed(RESPONSE_FULL)).await;
        }
        states.respond(
            DescribeTransactionsResponse::default(),
            DescribeTransactionsResponse::with_transaction_states,
        )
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
    let coordinator = transactions.coordinators.for_key(&id)?;
    let response =
        coordinator.query(deadline, move |state: &TxnMachine| state.core.describe(&id).cloned()).await?;
    let found = await_response(response, deadline).await?;
    found?.ok_or(ErrorCode::TransactionalIdNotFound)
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
