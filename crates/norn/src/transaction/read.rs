//! Reads transactional ids from their coordinators.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{DescribeTransactionsRequest, ListTransactionsRequest, TransactionalId};
use norn_core::acl::Operation;

use crate::client::{
    Brokers, ByCoordinator, Client, ClientError, Coordinated, Grant, call_all, call_in_batches, str_bytes,
    until_complete,
};

/// The states of a transaction that has begun and is not complete.
pub const OPEN_STATES: [&str; 4] = ["Ongoing", "PrepareCommit", "PrepareAbort", "PrepareEpochFence"];
const IDS_PER_REQUEST: usize = 250;

/// A transactional id in a listing.
pub struct Listed {
    pub coordinator: i32,
    pub state: String,
    pub producer: i64,
}

/// A transactional id as its coordinator describes it.
pub struct Described {
    pub coordinator: i32,
    pub state: TransactionState,
}

/// Returns a request for the ids that have an open transaction.
pub fn open_ids() -> ListTransactionsRequest {
    ListTransactionsRequest::default().with_state_filters(OPEN_STATES.into_iter().map(str_bytes).collect())
}

/// Lists the transactional ids of these brokers that match the request's filters.
pub async fn list(
    brokers: &mut impl Brokers,
    ids: &[i32],
    request: ListTransactionsRequest,
    errors: &mut Vec<ClientError>,
) -> BTreeMap<String, Listed> {
    let mut found = BTreeMap::new();
    let responses = call_all(brokers, ids, request, errors).await;
    for (coordinator, response) in responses {
        let what = || format!("could not list the transactions of broker {coordinator}");
        errors.extend(ClientError::check(what, response.error_code, None).err());
        for listed in response.transaction_states {
            let state = listed.transaction_state.to_string();
            let producer = listed.producer_id.0;
            found.insert(listed.transactional_id.0.to_string(), Listed { coordinator, state, producer });
        }
    }
    found
}

/// Describes transactional ids. An id that does not exist or cannot be read is missing, and leaves an error.
pub async fn describe(
    brokers: &mut impl Brokers,
    ids: &ByCoordinator,
    errors: &mut Vec<ClientError>,
) -> BTreeMap<String, Described> {
    let mut found = BTreeMap::new();
    let batches = call_in_batches(brokers, ids, IDS_PER_REQUEST, request_of_batch, errors).await;
    for batch in batches {
        for state in batch.response.transaction_states {
            let id = state.transactional_id.0.to_string();
            let grant = Grant::transactional_id(Operation::Describe, &id);
            match grant.check(|| format!("transactional id {id}"), state.error_code, None) {
                Ok(()) => {
                    found.insert(id, Described { coordinator: batch.coordinator, state });
                }
                Err(error) => errors.push(error),
            }
        }
    }
    found
}

/// Like [`describe`], and finds the coordinators first. A denial names `operation`, which is what the caller is about to do.
pub async fn named(
    client: &mut Client,
    ids: &[String],
    operation: Operation,
) -> Result<(BTreeMap<String, Described>, Vec<ClientError>), ClientError> {
    until_complete(async |errors: &mut Vec<ClientError>| {
        let ids = Coordinated::Transaction.find(client, ids, operation, errors).await?;
        Ok(describe(client, &ids, errors).await)
    })
    .await
}

fn request_of_batch(ids: &[String]) -> DescribeTransactionsRequest {
    let ids = ids.iter().map(|id| TransactionalId(str_bytes(id)));
    DescribeTransactionsRequest::default().with_transactional_ids(ids.collect())
}
