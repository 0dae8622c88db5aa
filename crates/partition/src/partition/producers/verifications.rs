//! Asks the coordinator before a client's batch opens a transaction in the partition (KIP-890). That producer's batches wait
//! here meanwhile, in their order, and those of all others are appended.

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use norn_core::{
    producer::{ProduceError, ProducerTable, Unverified, Verdict, Verified},
    txn::Verification,
};
use norn_env::clock::{self, Duration, Instant};
use norn_protocol::{
    ErrorCode,
    types::{Offset, ProducerEpoch, ProducerId},
};

use crate::partition::{
    context::PartitionContext,
    mailbox::message::{Origin, Produce},
    verify,
};

/// How long a coordinator may be unavailable before producers are told to send their batches again.
const VERIFICATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a request is retried. A replaced coordinator may give the same outdated answer for a while.
const REPEAT_PAUSE: Duration = Duration::from_millis(10);

/// A request that has finished waiting, with its error if it was rejected.
pub(in crate::partition) type Released = (Produce, Option<ProduceError>);

struct VerificationResult {
    producer_id: ProducerId,
    producer_epoch: ProducerEpoch,
    result: Result<Verified, ProduceError>,
}

/// The batches that wait for their coordinator. They are boxed, since most partitions never have a transaction.
#[derive(Default)]
pub(in crate::partition) struct Verifications(Option<Box<Pending>>);

/// The waiting batches. Each of their producers has either one call in flight or its response.
#[derive(Default)]
struct Pending {
    waiting: Unverified<Produce>,
    calls: FuturesUnordered<BoxFuture<'static, VerificationResult>>,
    responses: Vec<VerificationResult>,
}

impl Verifications {
    /// Keeps the request if it has to wait. `next_offset` is the offset that its batch would get now.
    pub fn hold(
        &mut self,
        context: &PartitionContext,
        producers: &ProducerTable,
        request: Produce,
        next_offset: Offset,
    ) -> Option<Released> {
        let Origin::Transaction(claim) = &request.origin else { return Some((request, None)) };
        let pending = self.0.get_or_insert_default();
        let header = request.batch.header;
        let mut call = None;
        if !pending.waiting.has(header.producer_id) {
            if claim.verified.is_some_and(|verified| producers.overtakes_first(&header, verified)) {
                return Some((request, Some(ProduceError::OutOfOrder)));
            }
            if producers.admits(&header, claim.verified)
                || producers.check(&header, next_offset) != Verdict::New
            {
                return Some((request, None));
            }
            let deadline = request.deadline.min(clock::now() + VERIFICATION_TIMEOUT);
            call =
                Some(ask(context, claim.question.clone(), claim.verified.is_some(), next_offset, deadline));
        }
        if let Err(request) = pending.waiting.push(header.producer_id, request) {
            return Some((request, Some(ProduceError::CoordinatorUnavailable)));
        }
        norn_env::sometimes!("batch waits for its verification");
        pending.calls.extend(call);
        None
    }

    /// The number of waiting batches.
    pub fn count(&self) -> usize {
        self.0.as_ref().map_or(0, |pending| pending.waiting.len())
    }

    pub fn is_asking(&self) -> bool {
        self.0.as_ref().is_some_and(|pending| !pending.calls.is_empty())
    }

    /// Waits for the next response of a coordinator. Pending forever if none is asked. Cancel-safe.
    pub async fn answered(&mut self) {
        let Some(pending) = &mut self.0 else { return std::future::pending().await };
        match pending.calls.next().await {
            Some(response) => pending.responses.push(response),
            None => std::future::pending().await,
        }
    }

    pub fn has_responses(&self) -> bool {
        self.0.as_ref().is_some_and(|pending| !pending.responses.is_empty())
    }

    /// Removes the batches of the producers with a response. The caller appends them before any other request, or holds them again.
    pub fn release(&mut self, context: &PartitionContext) -> Vec<Released> {
        let Some(pending) = &mut self.0 else { return vec![] };
        let mut released = vec![];
        for VerificationResult { producer_id, producer_epoch, result } in pending.responses.drain(..) {
            if result.is_ok() {
                norn_env::sometimes!("transaction verified, before its batch is appended");
            } else {
                norn_env::sometimes!("verification failed");
                context.metrics.transactions.failed_verifications.inc();
            }
            for mut request in pending.waiting.take(producer_id) {
                let is_meant = request.batch.header.producer_epoch == producer_epoch;
                if let (true, Origin::Transaction(claim)) = (is_meant, &mut request.origin) {
                    claim.verified = result.ok();
                }
                let error = if is_meant { result.err() } else { None };
                released.push((request, error));
            }
        }
        released
    }

    /// Ends all calls, and removes all batches. A response is valid only for the leader that asked.
    pub fn cancel(&mut self) -> Vec<Produce> {
        let Some(mut pending) = self.0.take() else { return vec![] };
        pending.waiting.take_all()
    }
}

/// Asks the coordinator, while the log ends at `since`.
fn ask(
    context: &PartitionContext,
    question: Verification,
    is_repeated: bool,
    since: Offset,
    deadline: Instant,
) -> BoxFuture<'static, VerificationResult> {
    let controller = context.controller.clone();
    let producer_id = question.producer_id;
    let producer_epoch = question.producer_epoch;
    let bumps_epoch = question.adds;
    async move {
        if is_repeated {
            norn_env::sometimes!("verification repeated after a marker");
            clock::sleep(REPEAT_PAUSE).await;
        }
        let response = if clock::now() < deadline {
            verify(&controller, question, deadline).await
        } else {
            Err(ErrorCode::CoordinatorNotAvailable)
        };
        let result = match response {
            Ok(coordinator_epoch) => Ok(Verified { since, coordinator_epoch, bumps_epoch }),
            Err(ErrorCode::CoordinatorNotAvailable) => Err(ProduceError::CoordinatorUnavailable),
            Err(code) => Err(ProduceError::Unverified(code)),
        };
        VerificationResult { producer_id, producer_epoch, result }
    }
    .boxed()
}
