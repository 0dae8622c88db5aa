//! Runs the tokio runtime for a node, from startup until the process exits.

use std::io;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Runs `main`, and then waits up to `grace` for cancelled tasks to finish, because their destructors may still log.
///
/// The runtime is never shut down. Tokio would not wait for a task that is inside `task::compute`, whose next timer would then
/// panic, and turn a clean shutdown into an abort.
pub fn run<T>(threads: usize, grace: Duration, main: impl Future<Output = T>) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let output = runtime.block_on(main);
    let deadline = Instant::now() + grace;
    while runtime.metrics().num_alive_tasks() > 0 && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
    std::mem::forget(runtime);
    Ok(output)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use norn_env::{clock, task};
    use tokio::sync::oneshot;

    use super::*;

    const SHORT: Duration = Duration::from_millis(100);
    const LONG: Duration = Duration::from_secs(60);

    /// Cancels a task while it runs `computation`, after which it begins `rest`.
    async fn cancel_during(
        computation: impl FnOnce() + Send + 'static,
        rest: impl Future<Output = ()> + Send + 'static,
    ) {
        let (begin, began) = oneshot::channel();
        let _task = task::spawn("computation", async move {
            task::compute(true, || {
                begin.send(()).unwrap();
                computation();
            });
            rest.await;
        });
        began.await.unwrap();
    }

    #[test]
    fn a_computation_that_outlasts_the_node_can_still_set_a_timer() {
        let (finish, finished) = mpsc::sync_channel(1);
        let (report, reported) = mpsc::sync_channel(1);
        let set_timer = async move {
            let is_set = futures::poll!(std::pin::pin!(clock::sleep(LONG))).is_pending();
            report.send(is_set).unwrap();
        };
        run(1, SHORT, cancel_during(move || finished.recv().unwrap(), set_timer)).unwrap();

        finish.send(()).unwrap();
        assert_eq!(reported.recv_timeout(LONG), Ok(true));
    }

    #[test]
    fn cancelled_tasks_are_dropped_before_the_end() {
        let state = Arc::new(());
        let held = state.clone();
        let hold = async move {
            let _held = held;
            std::future::pending().await
        };
        run(1, LONG, cancel_during(|| std::thread::sleep(SHORT), hold)).unwrap();
        assert_eq!(Arc::strong_count(&state), 1);
    }
}
