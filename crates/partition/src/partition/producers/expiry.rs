//! Tracks the offset below which all producers have expired, so that copying or replaying their batches does not revive them
//! for another `producer.id.expiration.ms`. A follower learns that offset from its leader.

use futures::{FutureExt, future::BoxFuture};
use norn_core::replica::Replica;
use norn_env::clock::{self, Duration, Instant};
use norn_node::rpc::{Question, Target};
use norn_protocol::types::Offset;

use crate::partition::context::PartitionContext;

/// The timeout for the leader's response, and the minimum time between two requests.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks the offset below which all producers of a partition have expired.
#[derive(Default)]
pub(in crate::partition) struct ProducerExpiry {
    active_from: Offset,
    call: Option<BoxFuture<'static, Option<Offset>>>,
    requested_at: Option<Instant>,
}

impl ProducerExpiry {
    /// See [`ProducerTable::active_from`](norn_core::producer::ProducerTable::active_from).
    pub fn active_from(&self) -> Offset {
        self.active_from
    }

    pub fn raise(&mut self, active_from: Offset) {
        self.active_from = self.active_from.max(active_from);
    }

    /// Records a truncation, after which the offsets from `end` onward get different records.
    pub fn truncated(&mut self, end: Offset) {
        self.active_from = self.active_from.min(end);
        self.call = None;
    }

    /// Asks the leader, if this replica follows one and has not just asked.
    pub fn ask(&mut self, context: &PartitionContext, replica: &Replica) {
        let now = clock::now();
        let is_due = self.call.is_none() && self.requested_at.is_none_or(|at| now >= at + ASK_INTERVAL);
        let (true, Some(followed), Some(partition)) = (is_due, replica.followed(), replica.partition())
        else {
            return;
        };
        let question = Question::ActiveFrom(Target {
            topic_id: context.id.topic_id.0.as_bytes().to_vec(),
            partition: context.id.partition,
            leader_epoch: partition.leader_epoch.0,
        });
        let controller = context.controller.clone();
        let call = async move {
            let response = question.ask(controller.calls(), followed.leader, now + ASK_TIMEOUT).await;
            response.ok()?.active_from.map(Offset)
        };
        self.call = Some(call.boxed());
        self.requested_at = Some(now);
    }

    pub fn is_asking(&self) -> bool {
        self.call.is_some()
    }

    /// Waits for the leader's response. Pending forever without a question. Cancel-safe.
    pub async fn answered(&mut self) {
        let response = match &mut self.call {
            Some(call) => call.await,
            None => std::future::pending().await,
        };
        self.call = None;
        self.raise(response.unwrap_or(Offset::ZERO));
    }
}
