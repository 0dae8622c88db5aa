//! The thread of [`spawn_urgent`](crate::task::spawn_urgent). It has timers and polls sockets by itself.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};

/// Returns the runtime for urgent tasks, or `None` if the system lacks a thread or descriptors for it. They then run on the main
/// runtime.
pub(crate) fn runtime() -> Option<&'static Runtime> {
    static RUNTIME: LazyLock<Option<Runtime>> = LazyLock::new(|| {
        let built =
            Builder::new_multi_thread().worker_threads(1).thread_name("norn-urgent").enable_all().build();
        built
            .inspect_err(|error| {
                tracing::warn!(
                    "cannot start the thread for Raft messages, so under load other nodes may consider \
                     this node unresponsive: {error}"
                )
            })
            .ok()
    });
    RUNTIME.as_ref()
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;
    use crate::{clock, task};

    #[test]
    fn an_urgent_task_and_its_timers_run_while_all_workers_are_blocked() {
        let (sign, signs) = mpsc::sync_channel(1);
        Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let _task = task::spawn_urgent("signs of life", async move {
                clock::sleep(Duration::from_millis(1)).await;
                sign.send(()).unwrap();
            });
            assert_eq!(signs.recv_timeout(Duration::from_secs(60)), Ok(()));
        });
    }
}
