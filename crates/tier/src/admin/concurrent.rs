//! Runs the steps of a command concurrently, so that the command does not pay the store's latency once per partition.

use futures::{StreamExt, stream::FuturesUnordered};

/// The maximum number of partitions whose manifests one command holds in memory at a time.
pub(super) const PARTITIONS_AT_ONCE: usize = 32;

/// Runs `work` for each item, and gives each result to `take`, in any order.
///
/// After an error, no new work starts. Work in progress still completes, so that the caller can delete the objects it uploaded.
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
