//! ListTransactions (key 66, KIP-664): the transactional ids of all coordinators on this broker, with filters by state, producer
//! id, duration (KIP-994) and pattern (KIP-1152).

mod pattern;

use std::{collections::BTreeSet, sync::Arc};

use kafka_protocol::messages::{
    ListTransactionsRequest, ListTransactionsResponse, ProducerId, TransactionalId,
    list_transactions_response::TransactionState,
};
use norn_coordinators::{
    coordinator::{CoordinatorHandle, await_response},
    transactions::{TxnCoordinators, TxnMachine},
};
use norn_core::{
    Millis,
    acl::{Operation, Resource},
    txn::{State, Transaction},
};
use norn_env::{
    budget::Budget,
    clock::{self, Instant},
};
use norn_node::budgets::{Budgets, Reservation};
use norn_protocol::ErrorCode;

use self::pattern::Pattern;
use super::{
    Access, Call, Yielder,
    common::{
        coordinators::group::COORDINATOR_TIMEOUT,
        request::strings::{borrowed_str_bytes, str_bytes},
    },
};
use crate::server::Reply;

/// The maximum number of ids that a coordinator lists per query.
const PAGE_IDS_MAX: usize = 1024;

/// The memory for one transaction until the response is encoded, without its id.
const TRANSACTION_BYTES: usize = 192;

pub(super) async fn handle(
    call: Call,
    request: ListTransactionsRequest,
    transactions: &Arc<TxnCoordinators>,
    budgets: &Budgets,
) -> Reply {
    let responder = call.responder();
    let transactions = transactions.clone();
    let deadline = call.received + COORDINATOR_TIMEOUT;
    let access = call.access.clone();
    let threads = budgets.matching().clone();
    let mut memory = budgets.long_responses().reservation();
    Reply::Pending(Box::pin(async move {
        let unknown = request.state_filters.iter().filter(|name| !State::is_name(name)).cloned().collect();
        let response = ListTransactionsResponse::default().with_unknown_state_filters(unknown);
        let listed = list_all(&transactions, &request, access, &threads, deadline, &mut memory).await;
        let response = match listed {
            Ok(listed) => response.with_transaction_states(listed),
            Err(error) => response.with_error_code(error.code()),
        };
        responder.respond(&response).holding(memory)
    }))
}

async fn list_all(
    transactions: &TxnCoordinators,
    request: &ListTransactionsRequest,
    access: Access,
    threads: &Budget,
    deadline: Instant,
    memory: &mut Reservation,
) -> Result<Vec<TransactionState>, ErrorCode> {
    let pattern = request.transactional_id_pattern.as_deref().filter(|pattern| !pattern.is_empty());
    let pattern = pattern.map(Pattern::compile).transpose()?;
    let filter = Filter::new(request, access);
    let mut listed = vec![];
    for coordinator in transactions.coordinators.all() {
        match list(&coordinator, &filter, deadline, memory).await {
            Ok(of_one) => listed.extend(of_one),
            // The coordinator has just ended.
            Err(ErrorCode::NotCoordinator) => {}
            Err(error) => return Err(error),
        }
    }

    // Fail if a local coordinator is not running, so that its ids do not appear expired. Other brokers list the ids of the
    // partitions that they lead.
    if transactions.coordinators.is_any_missing() {
        return Err(ErrorCode::CoordinatorLoadInProgress);
    }

    // The pattern is last, so that it costs nothing for the ids that the client may not see.
    match pattern {
        Some(pattern) => pattern.select(listed, threads, deadline).await,
        None => Ok(listed),
    }
}

/// The matching ids of one coordinator. They are queried in pages, and filtered outside its task.
async fn list(
    coordinator: &CoordinatorHandle<TxnMachine>,
    filter: &Filter,
    deadline: Instant,
    memory: &mut Reservation,
) -> Result<Vec<TransactionState>, ErrorCode> {
    let mut listed = vec![];
    let mut yielder = Yielder::default();
    let mut after: Option<Arc<str>> = None;
    loop {
        let read = move |state: &TxnMachine| -> Vec<(Arc<str>, Transaction)> {
            state.core.list(after).take(PAGE_IDS_MAX).map(|(id, txn)| (id.clone(), txn.clone())).collect()
        };
        let response = coordinator.query(deadline, read).await?;
        let page = await_response(response, deadline).await.flatten()?;
        let mut bytes = 0;
        for (id, txn) in &page {
            yielder.tick().await;
            if filter.admits(id, txn) {
                bytes += TRANSACTION_BYTES + id.len();
                let state = TransactionState::default()
                    .with_transactional_id(TransactionalId(borrowed_str_bytes(id)));
                let state = state.with_producer_id(ProducerId(txn.producer.id.0));
                listed.push(state.with_transaction_state(str_bytes(txn.state.name())));
            }
        }
        if !memory.add(bytes).await {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }

        let is_full = page.len() == PAGE_IDS_MAX;
        match page.last() {
            Some((last, _)) if is_full => after = Some(last.clone()),
            _ => return Ok(listed),
        }
    }
}

struct Filter {
    states: Vec<State>,
    /// The producer ids to list. An empty set selects all.
    producer_ids: BTreeSet<i64>,
    started_before: Option<Millis>,
    access: Access,
}

impl Filter {
    fn new(request: &ListTransactionsRequest, access: Access) -> Filter {
        let names = &request.state_filters;
        let is_wanted =
            |state: &State| names.is_empty() || names.iter().any(|name| name.as_str() == state.name());
        let duration_ms = (request.duration_filter >= 0).then_some(request.duration_filter);
        Filter {
            states: State::ALL.into_iter().filter(is_wanted).collect(),
            producer_ids: request.producer_id_filters.iter().map(|id| id.0).collect(),
            started_before: duration_ms
                .map(|duration_ms| Millis(clock::wall_ms().saturating_sub(duration_ms))),
            access,
        }
    }

    fn admits(&self, id: &str, txn: &Transaction) -> bool {
        self.states.contains(&txn.state)
            && (self.producer_ids.is_empty() || self.producer_ids.contains(&txn.producer.id.0))
            && self.started_before.is_none_or(|limit| txn.started_at < limit)
            && self.access.permits(Operation::Describe, Resource::transactional_id(id))
    }
}
