//! Asks all coordinators for a transaction that a partition has open. Batches name no transactional id, so any may have it.

use std::{collections::BTreeMap, sync::Arc};

use futures::{StreamExt, stream::FuturesUnordered};
use norn_core::txn::{TRANSACTION_STATE_TOPIC, TxnCoordinatorState};
use norn_env::clock::Instant;
use norn_node::{
    controller::Controller,
    rpc::{FindOpen, Question},
};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, NodeId, PartitionIndex, ProducerEpoch, ProducerId},
};

/// Asks what the producer's coordinator knows of its transactions in the partition. The producer counts as unknown only if each
/// coordinator has proved that it still led after this call began. With `abort_epoch`, the coordinator first aborts an ongoing
/// transaction of that epoch.
pub(super) async fn coordinator_state(
    controller: &Controller,
    producer_id: ProducerId,
    topic: Arc<str>,
    partition: PartitionIndex,
    abort_epoch: Option<ProducerEpoch>,
    deadline: Instant,
) -> Result<TxnCoordinatorState, ErrorCode> {
    let image = controller.current_image(deadline).await.map_err(|_| ErrorCode::CoordinatorNotAvailable)?;
    let Some(states) = image.topic_by_name(TRANSACTION_STATE_TOPIC) else {
        return Ok(TxnCoordinatorState::default());
    };
    let mut by_leader: BTreeMap<NodeId, Vec<i32>> = BTreeMap::new();
    let mut fallback = Ok(TxnCoordinatorState::default());
    for (index, state) in states.partitions() {
        match state.leader {
            Some(leader) => by_leader.entry(leader).or_default().push(index.0),
            None => fallback = Err(ErrorCode::CoordinatorNotAvailable),
        }
    }

    // After an unclean election, a coordinator may have lost records and forgotten an abort.
    let is_complete = states.partitions().all(|(_, state)| state.last_unclean_epoch == LeaderEpoch::NONE);
    let mut calls = FuturesUnordered::new();
    for (node, coordinators) in by_leader {
        let question = FindOpen {
            producer_id: producer_id.0,
            topic: topic.to_string(),
            partition: partition.0,
            coordinators,
            abort_epoch: abort_epoch.map(|epoch| epoch.0.into()),
        };
        calls.push(Question::FindOpen(question).ask(controller.calls(), node, deadline));
    }

    while let Some(response) = calls.next().await {
        match response.and_then(|response| response.coordinator_state()) {
            Ok(found) if found == TxnCoordinatorState::default() => {}
            Ok(found) => {
                let aborted_until = if is_complete { found.aborted_until } else { None };
                return Ok(TxnCoordinatorState { aborted_until, ..found });
            }
            Err(error) => fallback = Err(error),
        }
    }
    fallback
}
