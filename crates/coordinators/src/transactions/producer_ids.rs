//! Assigns producer ids to clients (Kafka's `RPCProducerIdManager`). The controller allocates them to brokers in blocks.
//!
//! One task owns the block, and requests the next one before it is used up. So a producer gets its id without the controller.

use std::ops::Range;

use norn_core::{
    controller::{Request, Response},
    mirror::definition::PRODUCER_ID_STEP,
};
use norn_env::{
    clock::{self, Duration, Instant},
    stall::{Awaited, Retries},
    task::{self, Handle},
};
use norn_node::{controller::Controller, queue};
use norn_protocol::{ErrorCode, types::ProducerId};
use tokio::sync::{mpsc, oneshot};
use tracing::{debug, warn};

/// The ids in a block, as in Kafka: one metadata change for every thousand producers.
const BLOCK_LEN: i32 = 1000;
/// The next block is requested when a tenth of the current one is left, as in Kafka.
const LEFT_ONE_IN: i64 = 10;
/// How long the controller may take to allocate a block, and the pause before the next attempt.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Callers whose requests the task has not taken yet. Further ones wait for space.
const QUEUE: usize = 256;

/// Assigns each id only once in the cluster.
pub struct ProducerIds {
    callers: mpsc::Sender<oneshot::Sender<ProducerId>>,
    controller: Controller,
    _task: Handle<()>,
}

impl ProducerIds {
    /// Starts the task, which requests the first block at once.
    pub fn start(controller: Controller) -> Self {
        let (callers, queue) = mpsc::channel(QUEUE);
        ProducerIds {
            callers,
            controller: controller.clone(),
            _task: task::spawn("producer ids", run(controller, queue)),
        }
    }

    /// Returns the next id.
    ///
    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS, which clients retry, if this broker has no block by the deadline.
    pub async fn next(&self, deadline: Instant) -> Result<ProducerId, ErrorCode> {
        loop {
            let id = self.take(deadline).await?;
            // Creating the first mirror moves the producer ids beyond those of its source, so the rest of an older block is
            // skipped.
            if id.0 >= PRODUCER_ID_STEP || self.controller.image().next_producer_id().0 < PRODUCER_ID_STEP {
                return Ok(id);
            }
        }
    }

    async fn take(&self, deadline: Instant) -> Result<ProducerId, ErrorCode> {
        let (reply, id) = oneshot::channel();
        let what = || "a block of producer ids".into();
        let assigned = async {
            queue::send(&self.callers, reply, deadline, what).await.ok()?;
            task::wait(what, clock::timeout_at(deadline, id)).await.ok()?.ok()
        };
        assigned.await.ok_or_else(|| {
            warn!(
                "a producer has to wait for its id, because the controller has not allocated a new block \
                 of ids"
            );
            ErrorCode::CoordinatorLoadInProgress
        })
    }
}

async fn run(controller: Controller, mut callers: mpsc::Receiver<oneshot::Sender<ProducerId>>) {
    let mut block = allocate(&controller).await;
    loop {
        let rest = block.end - ((block.end - block.start) / LEFT_ONE_IN).max(1);
        assign(block.start..rest, &mut callers).await;
        (block, ()) = futures::join!(allocate(&controller), assign(rest..block.end, &mut callers));
    }
}

/// Returns when callers have taken all of these ids.
async fn assign(mut ids: Range<i64>, callers: &mut mpsc::Receiver<oneshot::Sender<ProducerId>>) {
    while !ids.is_empty() {
        let caller = task::idle(|| "a producer that needs an id".into(), callers.recv()).await;
        // The task ends together with the sender.
        let Some(caller) = caller else { return std::future::pending().await };
        // The caller may have timed out.
        if caller.send(ProducerId(ids.start)).is_ok() {
            ids.start += 1;
        }
    }
}

/// Requests a block until the controller allocates one.
async fn allocate(controller: &Controller) -> Range<i64> {
    let node = controller.node();
    let broker_epoch = controller.broker_epoch();
    let count = if norn_env::buggify!("a block of one producer id", 0.9) { 1 } else { BLOCK_LEN };
    let mut retries = Retries::begin("allocate producer ids", Awaited::Metadata);
    loop {
        let request = Request::AllocateProducerIds { node, broker_epoch, count };
        match controller.request(request, clock::now() + REQUEST_TIMEOUT).await {
            Ok(Response::ProducerIds { first, count }) => return first.0..first.0 + i64::from(count),
            other => debug!("the controller has allocated no producer ids: {other:?}"),
        }
        task::wait(|| "the next request for producer ids".into(), retries.pause(RETRY_PAUSE)).await;
    }
}
