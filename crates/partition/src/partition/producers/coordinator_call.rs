//! Asks a coordinator whether a partition is part of a producer's open transaction, or has it added (KIP-890).

use norn_core::{
    group::partition_for,
    txn::{TRANSACTION_STATE_TOPIC, Verification},
};
use norn_env::backoff::Backoff;
use norn_env::{
    clock::{self, Duration, Instant},
    stall::{Awaited, Retries},
    task,
};
use norn_node::{
    controller::Controller,
    rpc::{Question, Verify},
};
use norn_protocol::{ErrorCode, types::LeaderEpoch};

/// The pauses between attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));

/// Returns the epoch of the coordinator that has agreed. Repeats the call until the deadline, after which the error is
/// COORDINATOR_NOT_AVAILABLE. All other errors are final.
pub async fn verify(
    controller: &Controller,
    verification: Verification,
    deadline: Instant,
) -> Result<LeaderEpoch, ErrorCode> {
    let mut backoff = BACKOFF;
    let mut retries = Retries::begin("verify a transaction", Awaited::Anything);
    loop {
        let response = ask(controller, &verification, deadline).await;
        if let Some(delay) = norn_env::fail_point!("verification is late") {
            clock::idle_until(deadline.min(clock::now() + delay)).await;
        }
        match response {
            Err(ErrorCode::ProducerFenced) => return Err(ErrorCode::InvalidProducerEpoch),
            Err(error) if is_transient(error) => {}
            decided => return decided,
        }

        let pause = backoff.next_pause();
        if clock::now() + pause >= deadline {
            return Err(ErrorCode::CoordinatorNotAvailable);
        }
        task::wait(|| "the next attempt to reach a transaction coordinator".into(), retries.pause(pause))
            .await;
    }
}

async fn ask(
    controller: &Controller,
    verification: &Verification,
    deadline: Instant,
) -> Result<LeaderEpoch, ErrorCode> {
    let mut image = controller.image();
    if image.topic_by_name(TRANSACTION_STATE_TOPIC).is_none() {
        image = controller.current_image(deadline).await.map_err(|_| ErrorCode::CoordinatorNotAvailable)?;
    }
    let topic = image.topic_by_name(TRANSACTION_STATE_TOPIC).ok_or(ErrorCode::InvalidProducerIdMapping)?;
    let partition = topic.partition(partition_for(&verification.transactional_id, topic.partition_count()));
    let node = partition.and_then(|partition| partition.leader).ok_or(ErrorCode::CoordinatorNotAvailable)?;
    let response =
        Question::Verify(Verify::new(verification)).ask(controller.calls(), node, deadline).await?;
    response.outcome(0).map(|()| LeaderEpoch(response.coordinator_epoch))
}

fn is_transient(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::ConcurrentTransactions
            | ErrorCode::NetworkException
            // The coordinator's image lacks a new topic.
            | ErrorCode::UnknownTopicId
    )
}
