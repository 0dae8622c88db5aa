//! Runs a rare, slow operation on a log. The shard hands the whole partition to a temporary task, so that the
//! operation delays no other partition.
//!
//! A partition has at most one such task. Those for producer snapshots have no further limit. A due snapshot
//! precedes the partition's next message, so waiting for a permit would delay its appends.

use norn_env::clock;

use super::stop::{PartitionExit, stop};
use crate::partition::{
    actor::{Actor, events::serve_during},
    operations::{
        compact::serve_cleaner,
        kind::Operation,
        mirror::follow_source_start,
        orders::execute_orders,
        retention::{delete_expired, delete_records},
        tier::seed_producers,
    },
};

/// Runs this operation and those that follow from it. Returns the partition, unless it has stopped.
pub(in crate::partition) async fn run(
    mut actor: Box<Actor>,
    first: Operation,
) -> Result<Box<Actor>, PartitionExit> {
    let mut next = Some(first);
    while let Some(operation) = next {
        actor = run_one(actor, operation).await?;
        // A caller that the operation has answered expects the result in the view, and the shard's next visit may come too late
        // for that.
        next = actor.after_event();
    }
    // The shard tracks no deadline for an offloaded partition, and the next message may start another offloaded operation.
    actor.check_deadline(clock::now());
    Ok(actor)
}

/// Runs one operation. The futures are boxed, so that the task takes only the memory of its own operation.
async fn run_one(mut actor: Box<Actor>, operation: Operation) -> Result<Box<Actor>, PartitionExit> {
    let Actor { log, state, .. } = &mut *actor;
    match (operation, log.as_deref_mut()) {
        (Operation::Stop(reason), _) => return Err(Box::pin(stop(actor, reason)).await),
        (_, None) => unreachable!("only a shutdown interrupts a write"),
        (Operation::Order(order), Some(log)) => Box::pin(execute_orders(log, state, order)).await,
        (Operation::Retention(permit), Some(log)) => {
            Box::pin(delete_expired(log, state)).await;
            drop(permit);
        }
        (Operation::ProducerSnapshot, Some(log)) => {
            let stored = log.store_producer_snapshot(state.producer_snapshot());
            if let Some(Err(cause)) = Box::pin(serve_during(state, stored)).await {
                state.log_failed(&cause);
            }
        }
        (Operation::Seed(received), Some(log)) => {
            if Box::pin(seed_producers(log, state, &received)).await {
                actor.write_received(*received, vec![]);
            }
        }
        (Operation::Cleaner(request), Some(log)) => Box::pin(serve_cleaner(log, state, *request)).await,
        (Operation::DeleteRecords { before, reply }, Some(log)) => {
            Box::pin(delete_records(log, state, before, reply)).await;
        }
        (Operation::SourceStart { start, reply }, Some(log)) => {
            Box::pin(follow_source_start(log, state, start, reply)).await;
        }
    }
    Ok(actor)
}
