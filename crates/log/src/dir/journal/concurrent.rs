//! Runs the replay's jobs, of which there is one per segment or log, a few at a time.

use futures::stream::{FuturesUnordered, StreamExt};

/// Enough to keep the disk's threads busy. Each job holds one file descriptor.
const JOBS_MAX: usize = 16;

/// Returns the results of the jobs, in any order.
///
/// After an error, no further job begins. Those under way end first, so that none writes once the directory's lock is free.
pub(super) async fn run<T, E, F: Future<Output = Result<T, E>>>(
    mut jobs: impl Iterator<Item = F>,
) -> Result<Vec<T>, E> {
    let mut running: FuturesUnordered<F> = jobs.by_ref().take(JOBS_MAX).collect();
    let mut results = Vec::new();
    while let Some(result) = running.next().await {
        match result {
            Ok(value) => results.push(value),
            Err(error) => {
                running.count().await;
                return Err(error);
            }
        }
        running.extend(jobs.next());
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use norn_env::clock::{self, Duration};

    use super::*;

    #[test]
    fn an_error_starts_no_further_job_and_waits_for_the_running_ones() {
        norn_env::testing::run(|| async {
            let ended = &Cell::new(0);
            let job = |n: usize| async move {
                if n == 0 {
                    return Err("failed");
                }
                clock::sleep(Duration::from_millis(10)).await;
                ended.set(ended.get() + 1);
                Ok(())
            };
            assert_eq!(run((0..100).map(job)).await, Err("failed"));
            assert_eq!(ended.get(), JOBS_MAX - 1);
            assert_eq!(run((1..=40).map(job)).await.unwrap().len(), 40);
        });
    }
}
