//! Runs the steps of a command side by side, so that its time does not grow with the store's latency for each partition.

use std::future::Future;

use futures::{stream::FuturesUnordered, StreamExt};

/// The partitions whose manifests one command holds at once.
pub(super) const PARTITIONS_AT_ONCE: usize = 32;

/// Runs `work` for each item, and gives each result to `take`, in any order.
///
/// After an error no further work begins. The work under way still ends, so that the caller can remove what that has put.
pub(super) async fn run<I, T, E, F: Future<Output = Result<T, E>>>(
    items: Vec<I>,
    at_once: usize,
    work: impl Fn(I) -> F,
    mut take: impl FnMut(T),
) -> Result<(), E> {
    let mut items = items.into_iter();
    let mut running = FuturesUnordered::new();
    let mut outcome = Ok(());
    loop {
        while outcome.is_ok() && running.len() < at_once {
            let Some(item) = items.next() else { break };
            running.push(work(item));
        }
        match running.next().await {
            Some(Ok(result)) => take(result),
            Some(Err(error)) => outcome = outcome.and(Err(error)),
            None => return outcome,
        }
    }
}
