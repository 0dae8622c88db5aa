//! Runs the attempts of one request, as [`Attempts`] decides.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
};

use futures::FutureExt;
use norn_core::tier::Attempts;
use norn_env::{
    clock::{self, Duration, Instant},
    objects::{ObjectStore, StoreError, StoreErrorKind},
    rand, task,
};
use prometheus_client::metrics::counter::Counter;
use tokio::sync::Semaphore;

use super::StoreClient;

/// Up to this size, the time of a request does not depend on the link's bandwidth.
const SMALL_BYTES_MAX: u64 = 64 << 10;
/// The maximum number of large reads that are hedged, that is, in flight twice. Their callers have reserved memory for only one
/// response, and the link's bandwidth may be the cause of the delay.
const HEDGED_DOWNLOADS_MAX: usize = 2;

/// The size class and direction of a request's data transfer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Transfer {
    Small,
    Download {
        bytes: u64,
    },
    /// Socket buffers hide an upload's progress, so an upload is never treated as stalled.
    Upload,
}

impl Transfer {
    pub fn download(bytes: u64) -> Transfer {
        if bytes <= SMALL_BYTES_MAX { Transfer::Small } else { Transfer::Download { bytes } }
    }

    pub fn upload(bytes: u64) -> Transfer {
        if bytes <= SMALL_BYTES_MAX { Transfer::Small } else { Transfer::Upload }
    }
}

pub(super) struct Repeater {
    client: Arc<StoreClient>,
    hedged_downloads: Semaphore,
    retries: Counter,
}

impl Repeater {
    pub fn new(client: Arc<StoreClient>, retries: Counter) -> Repeater {
        Repeater { client, hedged_downloads: Semaphore::new(HEDGED_DOWNLOADS_MAX), retries }
    }

    /// Calls `send` until the outcome is final. Each of its futures must end by `deadline`, and at most two run at once.
    pub async fn run<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        transfer: Transfer,
        deadline: Instant,
        send: impl Fn(ObjectStore) -> F,
    ) -> Result<T, StoreError> {
        let began = clock::now();
        let mut attempts = self.attempts(transfer, deadline.saturating_duration_since(began));
        let mut running = vec![Box::pin(self.attempt(&send, false, deadline))];
        let mut last_failure: Option<StoreError> = None;
        loop {
            let due = attempts.due().map(|due| began + due);
            if due.is_none() && running.is_empty() {
                return Err(last_failure.expect("if no attempt is in flight, one has failed"));
            }

            let error = match next_outcome(&mut running, due).await {
                Some(Ok(response)) => return Ok(response),
                Some(Err(error)) => error,
                None => {
                    if attempts.sends(clock::now() - began) {
                        // The oldest attempt is kept, because a store that is merely slow answers it first.
                        running.truncate(1);
                        let needs_permit = transfer != Transfer::Small && !running.is_empty();
                        running.push(Box::pin(self.attempt(&send, needs_permit, deadline)));
                        self.retries.inc();
                    }
                    continue;
                }
            };

            let now = clock::now() - began;
            if error.kind() == StoreErrorKind::NotFound && attempts.doubts_miss(now) {
                running.clear();
                running.push(Box::pin(self.attempt(&send, false, deadline)));
            } else if error.is_transient() && attempts.survives_failure(now, rand::u64() as u8) {
                last_failure = Some(error);
            } else if error.kind() == StoreErrorKind::TimedOut && transfer != Transfer::Upload {
                return Err(last_failure.unwrap_or(error));
            } else {
                return Err(error);
            }
        }
    }

    fn attempts(&self, transfer: Transfer, timeout: Duration) -> Attempts {
        // A second request to a file system that hangs would only block another thread.
        if self.client.is_directory() {
            return Attempts::new(timeout);
        }
        match transfer {
            Transfer::Small => Attempts::hedged(timeout, 0),
            Transfer::Download { bytes } => Attempts::hedged(timeout, bytes),
            Transfer::Upload => Attempts::new(timeout),
        }
    }

    async fn attempt<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        send: &impl Fn(ObjectStore) -> F,
        needs_permit: bool,
        deadline: Instant,
    ) -> Result<T, StoreError> {
        // If the deadline comes before the permit, the request below times out at once.
        let _permit = if needs_permit {
            let permit = clock::timeout_at(deadline, self.hedged_downloads.acquire());
            task::wait(|| "other repeated reads of the object store".into(), permit).await.ok()
        } else {
            None
        };
        self.client.attempt(send, deadline).await
    }
}

/// Waits for the first attempt that ends, and removes it. `None` if `due` comes first.
async fn next_outcome<T, F: Future<Output = T> + Unpin>(
    running: &mut Vec<F>,
    due: Option<Instant>,
) -> Option<T> {
    let is_pause = running.is_empty();
    let outcome = poll_fn(|context| poll_any(running, context));
    let Some(due) = due else { return Some(outcome.await) };
    if is_pause {
        task::wait(|| "the next attempt to reach the object store".into(), clock::sleep_until(due)).await;
        return None;
    }
    clock::timeout_at(due, outcome).await.ok()
}

fn poll_any<F: Future + Unpin>(running: &mut Vec<F>, context: &mut Context<'_>) -> Poll<F::Output> {
    for (index, attempt) in running.iter_mut().enumerate() {
        if let Poll::Ready(outcome) = attempt.poll_unpin(context) {
            running.remove(index);
            return Poll::Ready(outcome);
        }
    }
    Poll::Pending
}
