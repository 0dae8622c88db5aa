//! Asks all coordinators for a transaction that a partition has open. Batches name no transactional id, so any may have it.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::join_all;
use norn_core::txn::TRANSACTION_STATE_TOPIC;
use norn_env::clock::Instant;
use norn_protocol::{
    types::{NodeId, PartitionIndex, ProducerId},
    ErrorCode,
};

use crate::{
    controller::Controller,
    rpc::{FindOpen, Question},
};

/// Whether a coordinator will still send a marker of this producer to the partition. The answer is no only if each coordinator has
/// proved that it still led after this call began.
pub(crate) async fn is_open(
    controller: &Controller,
    producer_id: ProducerId,
    topic: Arc<str>,
    partition: PartitionIndex,
    deadline: Instant,
) -> Result<bool, ErrorCode> {
    let image = controller.current_image(deadline).await.map_err(|_| ErrorCode::CoordinatorNotAvailable)?;
    let Some(states) = image.topic_by_name(TRANSACTION_STATE_TOPIC) else { return Ok(false) };
    let mut by_leader: BTreeMap<NodeId, Vec<i32>> = BTreeMap::new();
    for (index, state) in states.partitions() {
        by_leader.entry(state.leader.ok_or(ErrorCode::CoordinatorNotAvailable)?).or_default().push(index.0);
    }
    let mut calls = vec![];
    for (node, coordinators) in by_leader {
        let question = FindOpen {
            producer_id: producer_id.0,
            topic: topic.to_string(),
            partition: partition.0,
            coordinators,
        };
        calls.push(controller.ask_about_transactions(node, Question::FindOpen(question), deadline));
    }
    let mut is_open = false;
    for answer in join_all(calls).await {
        let answer = answer?;
        answer.outcome(0)?;
        is_open |= answer.is_open;
    }
    Ok(is_open)
}
