//! The part of Produce that concerns transactional batches.

use kafka_protocol::messages::ProduceResponse;
use norn_core::txn::Verification;
use norn_partition::partition::{Origin, Partition, TxnMembership};
use norn_protocol::{ErrorCode, batch::BatchHeader, types::PartitionIndex};

use super::rejection::Rejection;

/// Clients before this version do not know TRANSACTION_ABORTABLE.
const ABORTABLE_SINCE: i16 = 11;
/// From this version on, clients leave it to the broker to add a partition to their transaction (KIP-890).
const ADDS_SINCE: i16 = 12;

/// Returns the data that the partition needs to verify a transactional batch from a request of this version.
pub(super) fn origin(
    version: i16,
    transactional_id: Option<&str>,
    partition: &Partition,
    batch: &BatchHeader,
) -> Result<Origin, Rejection> {
    let Some(transactional_id) = transactional_id else {
        let message = "the batch is transactional, but the request has no transactional id";
        return Err(Rejection::explained(ErrorCode::TransactionalIdAuthorizationFailed, message.to_owned()));
    };
    let question = Verification {
        transactional_id: transactional_id.into(),
        producer_id: batch.producer_id,
        producer_epoch: batch.producer_epoch,
        topic: partition.topic().clone(),
        topic_id: partition.topic_id(),
        partition: PartitionIndex(partition.index()),
        adds: version >= ADDS_SINCE,
    };
    Ok(Origin::Transaction(Box::new(TxnMembership { question, verified: None })))
}

/// Replaces the errors that clients of this version do not know.
pub(super) fn with_known_errors(mut response: ProduceResponse, version: i16) -> ProduceResponse {
    for partition in response.responses.iter_mut().flat_map(|topic| &mut topic.partition_responses) {
        if version < ABORTABLE_SINCE && partition.error_code == ErrorCode::TransactionAbortable.code() {
            partition.error_code = ErrorCode::InvalidTxnState.code();
        }
    }
    response
}
